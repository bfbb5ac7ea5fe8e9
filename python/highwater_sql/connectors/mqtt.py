"""The source and the sink `mqtt`, for brokers that speak MQTT 5."""

from __future__ import annotations

from collections.abc import Iterator
from queue import Empty, Queue
from typing import Any
from urllib.parse import urlsplit

from paho.mqtt.client import CallbackAPIVersion, Client, MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from .._batch import Batch
from .._errors import TemporaryError
from .._variants import DECODER
from ._reconnect import CONNECTED, Connection, reconnecting

# The broker sends no more messages while so many wait for a checkpoint.
UNACKNOWLEDGED_MAX = 50_000
ANSWER_SECONDS = 30
# The reason codes for a broker that is unavailable or busy, and for exceeded quotas and rates.
TEMPORARY_CODES = (0x80, 0x88, 0x89, 0x97, 0x9F)


class Broker:
    def __init__(self, url: str, username: str | None, password: str | None, ca_file: str | None) -> None:
        self.address = urlsplit(url)
        if self.address.scheme not in ("mqtt", "mqtts") or not self.address.hostname or self.address.username:
            raise ValueError("the URL must have the form mqtt://host:port or mqtts://host:port")
        self.username = username
        self.password = password
        self.ca_file = ca_file

    def connect(self, client_id: str = "", **options: Any) -> tuple[Client, Queue[Any]]:
        """Returns a client, and a queue with its messages, the reason codes of its requests, and None at its end."""
        client = Client(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5, reconnect_on_failure=False, manual_ack=True)
        events: Queue[Any] = Queue(2 * UNACKNOWLEDGED_MAX)
        client.on_connect = client.on_publish = lambda _client, _data, _id, reason, _properties: events.put([reason])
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


def next_event(events: Queue[Any], timeout: float | None) -> Any:
    try:
        event = events.get(timeout=timeout)
    except Empty:
        raise TimeoutError("the broker does not answer") from None
    if event is None:
        raise ConnectionError("the connection to the broker is lost")
    for reason in event if isinstance(event, list) else []:
        if reason.is_failure:
            raise (TemporaryError if reason.value in TEMPORARY_CODES else RuntimeError)(f"the broker has answered: {reason}")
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

    def read(self) -> Iterator[tuple[Any, Any]]:
        return reconnecting(self.connection)

    def connection(self) -> Connection:
        client, events = self.broker.connect(self.client_id, clean_start=False, properties=self.properties)
        try:
            # Nothing is sent again after a session has ended, and a query would stall at the limit of unacknowledged messages.
            options = SubscribeOptions(qos=1 if self.client_id else 0, retainHandling=SubscribeOptions.RETAIN_SEND_IF_NEW_SUB)
            client.subscribe([(topic, options) for topic in self.topics])
            while True:
                event = next_event(events, None)
                # A receipt names its client, because a message's number means nothing on a later connection.
                yield CONNECTED if isinstance(event, list) else (self.rows_of(event), (client, event.mid, event.qos))
        finally:
            client.disconnect()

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
        self.client, self.events = Broker(url, username, password, ca_file).connect()
        self.topic = topic
        self.retain = retain

    def write(self, batch: Batch) -> None:
        waiting = 0
        for row, message in zip(batch.rows, batch.messages):
            if waiting == self.client.max_inflight_messages:
                next_event(self.events, ANSWER_SECONDS)
                waiting -= 1
            self.client.publish(self.topic.format_map(row), message, qos=1, retain=self.retain)
            waiting += 1
        for _ in range(waiting):
            next_event(self.events, ANSWER_SECONDS)

    def close(self) -> None:
        self.client.disconnect()
