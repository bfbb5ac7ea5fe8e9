"""A front that gives the development broker the logins, policies and limits of a managed Kafka. Each connection has a thread."""

import math
import socket
import ssl
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum

from web import RefusedError


class Api(IntEnum):
    PRODUCE = 0
    FETCH = 1
    METADATA = 3
    OFFSET_COMMIT = 8
    FIND_COORDINATOR = 10
    JOIN_GROUP = 11
    SASL_HANDSHAKE = 17
    API_VERSIONS = 18
    CREATE_TOPICS = 19
    INIT_PRODUCER_ID = 22
    ADD_PARTITIONS_TO_TXN = 24
    ADD_OFFSETS_TO_TXN = 25
    END_TXN = 26
    TXN_OFFSET_COMMIT = 28
    SASL_AUTHENTICATE = 36


TRANSACTIONS = {Api.ADD_PARTITIONS_TO_TXN, Api.ADD_OFFSETS_TO_TXN, Api.END_TXN, Api.TXN_OFFSET_COMMIT}
UNSUPPORTED_SASL_MECHANISM, UNSUPPORTED_VERSION, INVALID_REQUEST, SASL_AUTHENTICATION_FAILED = 33, 35, 42, 58


@dataclass
class Login:
    """A login that has succeeded. Two of them have the same `credential` unless it was renewed in between."""

    principal: str
    credential: str
    expiry: float
    reply: bytes = b""


@dataclass
class NewTopic:
    name: str
    # -1 for the cluster's default
    replicas: int
    settings: dict[str, str]


@dataclass
class Rules:
    mechanism: str
    # Gets the messages of a login so far, of both sides in turn. Returns the login or the next challenge, or raises RefusedError.
    authenticate: Callable[[list[bytes]], Login | bytes]
    # Returns the code and the text of a refusal.
    topic_policy: Callable[[NewTopic], tuple[int, str] | None] = lambda _: None
    has_transactions: bool = True
    newest_versions: dict[int, int] = field(default_factory=dict)
    connections_per_second: float = math.inf
    request_bytes_max: float = math.inf
    idle_seconds: float | None = None


class Reader:
    def __init__(self, data: bytes) -> None:
        self.rest = data

    def take(self, size: int) -> bytes:
        taken, self.rest = self.rest[:size], self.rest[size:]
        return taken

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big", signed=True)

    def text(self) -> str:
        return self.take(max(self.number(2), 0)).decode()


def text(value: str) -> bytes:
    return struct.pack(">h", len(value.encode())) + value.encode()


def receive_exactly(line: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        data += (more := line.recv(size - len(data)))
        if not more:
            raise ConnectionError
    return bytes(data)


def receive(line: socket.socket) -> bytes:
    return receive_exactly(line, Reader(receive_exactly(line, 4)).number(4))


def send(line: socket.socket, message: bytes) -> None:
    line.sendall(struct.pack(">i", len(message)) + message)


def listen(talk: Callable[[socket.socket], None]) -> int:
    """Runs `talk` on each connection to a new port, which it returns."""
    listener = socket.create_server(("127.0.0.1", 0), backlog=256)

    def serve(line: socket.socket) -> None:
        try:
            line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            talk(line)
        except OSError:
            # Either side may hang up.
            pass
        finally:
            line.close()

    def accept() -> None:
        while True:
            threading.Thread(target=serve, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return int(listener.getsockname()[1])


class Front:
    """It takes only TLS with a server name, and only requests of a connection whose login has not expired."""

    def __init__(self, rules: Rules, broker_port: int, tls: ssl.SSLContext) -> None:
        self.rules, self.broker_port, self.tls = rules, broker_port, tls
        self.lock = threading.Lock()
        self.requests: Counter[int] = Counter()
        self.refusals: list[str] = []
        self.first_logins: list[float] = []
        # The credentials with which records were fetched, and those with which they were produced.
        self.credentials: dict[int, set[str]] = {Api.FETCH: set(), Api.PRODUCE: set()}
        self.port = listen(self.talk)
        self.address = f"localhost:{self.port}"

    def talk(self, plain: socket.socket) -> None:
        with self.tls.wrap_socket(plain, server_side=True) as client, socket.create_connection(("127.0.0.1", self.broker_port)) as broker:
            client.settimeout(self.rules.idle_seconds)
            connection = Connection(self, broker)
            while connection.is_open:
                request = receive(client)
                send(client, request[4:8] + connection.answer(request))

    def refuse(self, reason: str) -> None:
        with self.lock:
            self.refusals.append(reason)

    def admit(self) -> None:
        """Counts the first login of a connection against the rate limit."""
        with self.lock:
            self.first_logins = [moment for moment in self.first_logins if moment > time.monotonic() - 1]
            if len(self.first_logins) >= self.rules.connections_per_second:
                raise RefusedError("[3f2a]: Too many connects")
            self.first_logins.append(time.monotonic())


class Connection:
    def __init__(self, front: Front, broker: socket.socket) -> None:
        self.front, self.rules, self.broker = front, front.rules, broker
        self.is_open = True
        self.login: Login | None = None
        self.messages: list[bytes] = []

    def answer(self, request: bytes) -> bytes:
        fields = Reader(request)
        api, version, _, _ = fields.number(2), fields.number(2), fields.number(4), fields.text()
        with self.front.lock:
            self.front.requests[api] += 1
        match api:
            case Api.API_VERSIONS:
                return self.list_requests(version)
            case Api.SASL_HANDSHAKE:
                self.messages, self.is_open = [], fields.text() == self.rules.mechanism
                return struct.pack(">hi", 0 if self.is_open else UNSUPPORTED_SASL_MECHANISM, 1) + text(self.rules.mechanism)
            case Api.SASL_AUTHENTICATE:
                return self.authenticate(fields.take(fields.number(4)))
        if self.login is None or self.login.expiry < time.time():
            raise ConnectionError
        if len(request) > self.rules.request_bytes_max:
            self.front.refuse("the request is too large")
            raise ConnectionError
        self.front.credentials.get(api, set()).add(self.login.credential)

        if api == Api.CREATE_TOPICS and (refusal := self.check_topic(fields)):
            return refusal
        is_for_transaction = api == Api.FIND_COORDINATOR and version > 0 and request[-1] == 1
        if is_for_transaction and not self.rules.has_transactions:
            return (
                struct.pack(">ih", 0, INVALID_REQUEST) + text("no transactions") + struct.pack(">i", -1) + text("") + struct.pack(">i", -1)
            )
        response = self.forward(request)
        if api in (Api.METADATA, Api.FIND_COORDINATOR):
            # both host names have the same length
            return response.replace(
                b"127.0.0.1" + struct.pack(">i", self.front.broker_port), b"localhost" + struct.pack(">i", self.front.port)
            )
        return response

    def forward(self, request: bytes) -> bytes:
        send(self.broker, request)
        return receive(self.broker)[4:]

    def list_requests(self, version: int) -> bytes:
        listed = self.forward(struct.pack(">hhi", Api.API_VERSIONS, 0, 0) + text(""))[6:]
        apis = [*struct.iter_unpack(">hhh", listed), (Api.SASL_HANDSHAKE, 0, 1), (Api.SASL_AUTHENTICATE, 0, 1)]
        entries = [
            struct.pack(">hhh", api, oldest, self.rules.newest_versions.get(api, newest))
            for api, oldest, newest in apis
            if self.rules.has_transactions or api not in TRANSACTIONS
        ]
        # a client that is told the broker's newest version asks again with that
        error, throttle = (UNSUPPORTED_VERSION, b"") if version > 2 else (0, bytes(4 if version else 0))
        return struct.pack(">hi", error, len(entries)) + b"".join(entries) + throttle

    def authenticate(self, message: bytes) -> bytes:
        self.messages.append(message)
        try:
            outcome = self.rules.authenticate(self.messages)
            if isinstance(outcome, bytes):
                self.messages.append(outcome)
                return struct.pack(">hhi", 0, -1, len(outcome)) + outcome + struct.pack(">q", 0)
            if self.login is None:
                self.front.admit()
            elif self.login.principal != outcome.principal:
                # Kafka's own rule, KIP-368
                raise RefusedError(f"Cannot change principals during re-authentication from {self.login.principal}: {outcome.principal}")
        except RefusedError as refusal:
            self.front.refuse(str(refusal))
            self.is_open = False
            return struct.pack(">h", SASL_AUTHENTICATION_FAILED) + text(str(refusal)) + struct.pack(">iq", 0, 0)
        self.login = outcome
        millis = max(1, int(1000 * (outcome.expiry - time.time())))
        return struct.pack(">hhi", 0, -1, len(outcome.reply)) + outcome.reply + struct.pack(">q", millis)

    def check_topic(self, fields: Reader) -> bytes | None:
        """The response that refuses the only topic of a request, if the policy does."""
        _count, name, _partitions, replicas, _assignments = fields.take(4), fields.text(), fields.take(4), fields.number(2), fields.take(4)
        settings = {fields.text(): fields.text() for _ in range(fields.number(4))}
        refusal = self.rules.topic_policy(NewTopic(name, replicas, settings))
        if refusal is None:
            return None
        code, reason = refusal
        self.front.refuse(reason)
        return struct.pack(">ii", 0, 1) + text(name) + struct.pack(">h", code) + text(reason)
