"""An HTTP server on loopback, whose answers come from a function."""

import json
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit


class RefusedError(Exception):
    """A service refuses credentials, with this text."""


@dataclass
class Request:
    method: str
    path: str
    query: dict[str, str]
    # The names are in lower case.
    headers: dict[str, str]
    body: bytes

    def form(self) -> dict[str, str]:
        return self.query | dict(parse_qsl(self.body.decode()))

    def bearer(self) -> str:
        return self.headers.get("authorization", "").removeprefix("Bearer ")


# A status, and a text or something that is sent as JSON.
Response = tuple[int, Any]


def serve(answer: Callable[[Request], Response], tls: ssl.SSLContext | None = None) -> str:
    """Starts a server that lives as long as the process, and returns its URL."""

    class Handler(BaseHTTPRequestHandler):
        def log_message(self, *_: Any) -> None:
            pass

        def respond(self) -> None:
            url = urlsplit(self.path)
            headers = {name.lower(): value for name, value in self.headers.items()}
            body = self.rfile.read(int(headers.get("content-length", "0")))
            try:
                status, content = answer(Request(self.command, url.path, dict(parse_qsl(url.query, True)), headers, body))
            except RefusedError as refusal:
                status, content = 403, str(refusal)
            encoded = (content if isinstance(content, str) else json.dumps(content)).encode()
            self.send_response(status)
            self.send_header("content-length", str(len(encoded)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(encoded)

        do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = do_CONNECT = respond

    class Server(ThreadingHTTPServer):
        def handle_error(self, *_: Any) -> None:
            """Clients hang up at any time."""

    server = Server(("127.0.0.1", 0), Handler)
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
