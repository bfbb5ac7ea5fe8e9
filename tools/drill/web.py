"""Web servers on loopback that can be slow, limited, locked or down: a service that takes rows, and a proxy in front of the bucket."""

import http.client
import json
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import urlsplit


class Request(NamedTuple):
    method: str
    path: str
    headers: Mapping[str, str]
    body: bytes


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str] = {}
    body: bytes = b""


@contextmanager
def serve(respond: Callable[[Request], Response]) -> Iterator[str]:
    """Yields the server's URL."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self) -> None:
            # Clients give up on requests that take long.
            with suppress(ConnectionError):
                super().handle()

        def answer(self) -> None:
            length = int(self.headers.get("Content-Length", 0))
            body = self.rfile.read(length)
            if len(body) < length:
                raise ConnectionError
            response = respond(Request(self.command, self.path, {name.lower(): value for name, value in self.headers.items()}, body))
            self.send_response_only(response.status)
            for name, value in {"content-length": str(len(response.body)), **response.headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    class Server(ThreadingHTTPServer):
        request_queue_size = 256

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@dataclass(frozen=True)
class Obstacles:
    """The present state of a server. Without arguments, it is healthy."""

    # The unit is a row for a service, and a byte of a data file for the bucket.
    seconds_per_unit: float = 0
    requests_per_second: float = math.inf
    rows_max: float = math.inf
    is_locked: bool = False
    is_down: bool = False
    requests_by_second: Counter[int] = field(default_factory=Counter)
    lifted: threading.Event = field(default_factory=threading.Event)

    def exceeds_rate(self) -> bool:
        second = int(time.monotonic())
        self.requests_by_second[second] += 1
        return self.requests_by_second[second] > self.requests_per_second


class WebServer:
    def __init__(self) -> None:
        self.obstacles = Obstacles()
        self.refusals = 0

    def set(self, obstacles: Obstacles) -> None:
        former, self.obstacles = self.obstacles, obstacles
        former.lifted.set()

    def refuse(self, response: Response) -> Response:
        self.refusals += 1
        return response


class Service(WebServer):
    """Takes arrays of rows, and ignores a row whose key it has seen: its field `key`, or else its place in a request's `Idempotency-Key`."""

    def __init__(self) -> None:
        super().__init__()
        self.ids_by_key: dict[str, int] = {}

    def respond(self, request: Request) -> Response:
        obstacles = self.obstacles
        parsed = json.loads(request.body)
        rows = parsed if isinstance(parsed, list) else [parsed]
        if obstacles.is_down:
            return self.refuse(Response(HTTPStatus.SERVICE_UNAVAILABLE))
        if obstacles.exceeds_rate():
            return self.refuse(Response(HTTPStatus.TOO_MANY_REQUESTS, {"retry-after": "1"}))
        if len(rows) > obstacles.rows_max:
            return self.refuse(Response(HTTPStatus.REQUEST_ENTITY_TOO_LARGE))

        # As in a real service, the rows are applied even if the client has given up meanwhile.
        obstacles.lifted.wait(None if obstacles.is_locked else obstacles.seconds_per_unit * len(rows))
        for index, row in enumerate(rows):
            self.ids_by_key.setdefault(row.get("key") or f"{request.headers['idempotency-key']}/{index}", row["id"])
        return Response(HTTPStatus.OK)


class BucketProxy(WebServer):
    """Only the lake's sink uses it, so that the checkpoint store stays healthy."""

    def __init__(self, endpoint: str) -> None:
        super().__init__()
        self.address = urlsplit(endpoint).netloc

    def respond(self, request: Request) -> Response:
        obstacles = self.obstacles
        is_upload = request.method == "PUT"
        is_commit = is_upload and "/_delta_log/" in request.path
        if obstacles.is_down:
            return self.refuse(s3_error(HTTPStatus.SERVICE_UNAVAILABLE, "ServiceUnavailable"))
        if is_upload and obstacles.exceeds_rate():
            return self.refuse(s3_error(HTTPStatus.SERVICE_UNAVAILABLE, "SlowDown"))
        if is_commit and obstacles.is_locked:
            return self.refuse(s3_error(HTTPStatus.CONFLICT, "ConditionalRequestConflict"))
        if not is_commit:
            obstacles.lifted.wait(obstacles.seconds_per_unit * len(request.body))

        with closing(http.client.HTTPConnection(self.address, timeout=60)) as connection:
            connection.request(request.method, request.path, request.body or None, request.headers)
            response = connection.getresponse()
            headers = {name.lower(): value for name, value in response.getheaders() if name.lower() != "transfer-encoding"}
            return Response(response.status, headers, response.read())


def s3_error(status: int, code: str) -> Response:
    return Response(status, {"content-type": "application/xml"}, f"<Error><Code>{code}</Code></Error>".encode())
