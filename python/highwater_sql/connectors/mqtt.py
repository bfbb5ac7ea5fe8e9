"""The source and the sink `mqtt`, for brokers that speak MQTT 5."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from queue import Empty, Queue
from string import Formatter
from typing import Any
from urllib.parse import urlsplit

from paho.mqtt.client import CallbackAPIVersion, Client, MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from .._batch import Batch
from .._errors import RefusedBatchError, RefusedRowsError, TemporaryError
from .._variants import DECODER
from ._login import check_ca_file, check_password
from ._reconnect import CONNECTED, Connection, reconnecting

# The broker sends no more messages while so many wait for a checkpoint.
UNACKNOWLEDGED_MAX = 50_000
ANSWER_SECONDS = 30
# The reason codes for a broker that is unavailable or busy, and for exceeded quotas and rates.
TEMPORARY_CODES = (0x80, 0x88, 0x89, 0x97, 0x9F)
# Those for a message with an invalid topic or payload.
REFUSAL_CODES = (0x90, 0x99)
# Wildcards, and the characters for which a broker may close the connection (MQTT 5, sections 4.7.1 and 1.5.4).
NOT_IN_TOPIC = re.compile("[+#\x00-\x1f\x7f-\x9f\ufdd0-\ufdef\ufffe\uffff]")
TOPIC_BYTES_MAX = 65_535
PACKET_BYTES_MAX = 1 << 28


class Broker:
    def __init__(self, url: str, username: str | None, password: str | None, ca_file: str | None) -> None:
        self.address = urlsplit(url)
        if self.address.scheme not in ("mqtt", "mqtts") or not self.address.hostname or self.address.username:
            raise ValueError("the URL must have the form mqtt://host:port or mqtts://host:port")
        check_ca_file(ca_file, [self.address.geturl()], "mqtts")
        check_password(username, password)
        self.username = username
        self.password = password
        self.ca_file = ca_file
        # The properties of its last CONNACK, and its flag Session Present.
        self.limits: Any = None
        self.has_session = False

    def connect(self, client_id: str = "", **options: Any) -> tuple[Client, Queue[Any]]:
        """Returns a client, and a queue with its messages, the reason codes of its requests, and None at its end."""
        client = Client(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5, reconnect_on_failure=False, manual_ack=True)
        events: Queue[Any] = Queue(2 * UNACKNOWLEDGED_MAX)

        def on_connect(_client: Client, _data: Any, flags: Any, reason: Any, properties: Any) -> None:
            self.limits = properties
            self.has_session = flags.session_present
            events.put([reason])

        client.on_connect = on_connect
        client.on_publish = lambda _client, _data, _id, reason, _properties: events.put([reason])
        client.on_subscribe = lambda _client, _data, _id, reasons, _properties: events.put(reasons)
        client.on_message = lambda _client, _data, message: events.put(message)
        client.on_disconnect = lambda *_: events.put(None)
        client.username_pw_set(self.username, self.password)
        is_secure = self.address.scheme == "mqtts"
        if is_secure:
            client.tls_set(self.ca_file)
        client.connect(self.address.hostname, self.address.port or (8883 if is_secure else 1883), **options)
        client.loop_start()
        try:
            next_event(events, ANSWER_SECONDS)
        except BaseException:
            client.disconnect()
            raise
        return client, events


def next_event(events: Queue[Any], timeout: float | None, refusal: type[Exception] = RuntimeError) -> Any:
    try:
        event = events.get(timeout=timeout)
    except Empty:
        raise TimeoutError("the broker does not answer") from None
    if event is None:
        raise ConnectionError("the connection to the broker is lost")
    for reason in event if isinstance(event, list) else []:
        if reason.is_failure:
            kind = refusal if reason.value in REFUSAL_CODES else RuntimeError
            raise (TemporaryError if reason.value in TEMPORARY_CODES else kind)(f"the broker has answered: {reason}")
    return event


class Subscriber:
    """The broker keeps the messages for `client_id` until they are acknowledged, and its session for `session_expiry` seconds.

    With an empty ID the session ends with its connection. Queries use such a one.
    """

    def __init__(
        self,
        url: str,
        topic: list[str],
        client_id: str,
        topic_field: str | None = None,
        session_expiry: int = 7 * 24 * 3600,
        username: str | None = None,
        password: str | None = None,
        ca_file: str | None = None,
    ) -> None:
        self.broker = Broker(url, username, password, ca_file)
        self.topics = topic
        self.client_id = client_id
        self.topic_field = topic_field
        self.properties = Properties(PacketTypes.CONNECT)
        self.properties.SessionExpiryInterval = session_expiry if client_id else 0
        self.properties.ReceiveMaximum = UNACKNOWLEDGED_MAX
        self.expects_session = False

    def read(self, is_resumed: bool = False) -> Iterator[tuple[Any, Any]]:
        self.expects_session = is_resumed
        return reconnecting(self.connection)

    def connection(self) -> Connection:
        client, events = self.broker.connect(self.client_id, clean_start=False, properties=self.properties)
        try:
            self.check_session()
            # Nothing is sent again after a session has ended, and a query would stall at the limit of unacknowledged messages.
            options = SubscribeOptions(qos=1 if self.client_id else 0, retainHandling=SubscribeOptions.RETAIN_SEND_IF_NEW_SUB)
            client.subscribe([(topic, options) for topic in self.topics])
            while True:
                event = next_event(events, None)
                # A receipt names its client, because a message's number means nothing on a later connection.
                yield CONNECTED if isinstance(event, list) else (self.rows_of(event), (client, event.mid, event.qos))
        finally:
            client.disconnect()

    def check_session(self) -> None:
        """A broker that has lost a session starts a new one without an error (MQTT 5, section 3.2.2.1.1)."""
        if self.client_id and self.expects_session and not self.broker.has_session:
            logging.getLogger("highwater_sql.connectors").warning(
                "the MQTT broker has no session for the client '%s', so the messages since the last connection are lost; "
                "let the broker store its sessions, and keep 'arg.session-expiry' above the longest stop",
                self.client_id,
            )
        self.expects_session = True

    def rows_of(self, message: Any) -> Any:
        if not message.payload or self.topic_field is None:
            return message.payload or []
        text = message.payload.decode(errors="replace")
        try:
            value = DECODER.decode(text)
        except ValueError:
            value = text
        return (value if isinstance(value, dict) else {"value": value}) | {self.topic_field: message.topic}

    def acknowledge(self, receipts: list[tuple[Client, int, int]]) -> None:
        for client, number, qos in receipts:
            if client.is_connected():
                client.ack(number, qos)


class Publisher:
    """Publishes each row with QoS 1. `topic` may contain columns in braces."""

    def __init__(
        self,
        url: str,
        topic: str,
        retain: bool = False,
        username: str | None = None,
        password: str | None = None,
        ca_file: str | None = None,
    ) -> None:
        if not topic or any(NOT_IN_TOPIC.search(text) for text, *_ in Formatter().parse(topic)):
            raise ValueError("a topic to publish to must not be empty, or contain '+', '#' or control characters")
        broker = Broker(url, username, password, ca_file)
        self.client, self.events = broker.connect()
        self.in_flight_max = min(self.client.max_inflight_messages, getattr(broker.limits, "ReceiveMaximum", UNACKNOWLEDGED_MAX))
        self.packet_bytes_max = getattr(broker.limits, "MaximumPacketSize", PACKET_BYTES_MAX)
        self.topic = topic
        self.retain = retain

    def fault_of(self, topic: str, message: bytes) -> str | None:
        """The reason why the broker would close the connection for this message."""
        topic_bytes = len(topic.encode())
        if NOT_IN_TOPIC.search(topic) or not 0 < topic_bytes <= TOPIC_BYTES_MAX:
            return f"the topic {topic[:100]!r} must have 1 to {TOPIC_BYTES_MAX} bytes, and no '+', '#' or control characters"
        # The topic's length, the packet's number and the empty properties take 5 bytes. The header has 7 bits of the length in a byte.
        length = topic_bytes + len(message) + 5
        packet_bytes = 1 + (length.bit_length() + 6) // 7 + length
        if packet_bytes > self.packet_bytes_max:
            return f"the message for {topic[:100]!r} needs {packet_bytes} bytes, but the broker takes at most {self.packet_bytes_max}"
        return None

    def write(self, batch: Batch) -> None:
        messages = list(zip(map(self.topic.format_map, batch.rows), batch.messages))
        if refused := {index: fault for index, message in enumerate(messages) if (fault := self.fault_of(*message))}:
            raise RefusedRowsError(refused)
        waiting = 0
        for topic, message in messages:
            if waiting == self.in_flight_max:
                self.wait_for_acknowledgement()
                waiting -= 1
            self.client.publish(topic, message, qos=1, retain=self.retain)
            waiting += 1
        for _ in range(waiting):
            self.wait_for_acknowledgement()

    def wait_for_acknowledgement(self) -> None:
        # Halving finds the refused message. It repeats others, which delivery at least once allows.
        next_event(self.events, ANSWER_SECONDS, RefusedBatchError)

    def close(self) -> None:
        self.client.disconnect()
