"""The source `websocket`."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlsplit

from websockets.exceptions import ConnectionClosed, InvalidMessage, InvalidStatus
from websockets.sync.client import reconnect

from ._reconnect import CONNECTED, Connection, check_status, reconnecting

MESSAGE_BYTES_MAX = 64 << 20


class ConnectWithinOrigin(reconnect):
    """Follows no redirect to another origin. The library itself would drop only `Authorization` and cookies on the way there."""

    def process_redirect(self, exc: Exception) -> Exception | str:
        target: Exception | str = super().process_redirect(exc)
        if isinstance(target, str) and urlsplit(target)[:2] != urlsplit(self.uri)[:2]:
            host = urlsplit(target).hostname
            return ValueError(f"the server redirects to another origin at {host}, which must not get the headers; write that in 'arg.url'")
        return target


def messages(url: str, send: str | None = None, header: dict[str, str] | None = None) -> Iterator[str | bytes]:
    """Yields each message. `send` is sent first on each connection, usually to subscribe."""

    def connection() -> Connection:
        try:
            with (ConnectWithinOrigin if header else reconnect)(url, additional_headers=header, max_size=MESSAGE_BYTES_MAX) as socket:
                if send is not None:
                    socket.send(send)
                yield CONNECTED
                yield from socket
        except InvalidStatus as error:
            check_status(error.response.status_code)
            raise

    return reconnecting(connection, ConnectionClosed, InvalidMessage)
