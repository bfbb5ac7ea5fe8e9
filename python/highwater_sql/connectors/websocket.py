"""The source `websocket`."""

from __future__ import annotations

from collections.abc import Iterator

from websockets.exceptions import ConnectionClosed, InvalidMessage, InvalidStatus
from websockets.sync.client import connect

from ._reconnect import CONNECTED, Connection, check_status, reconnecting

MESSAGE_BYTES_MAX = 64 << 20


def messages(url: str, send: str | None = None, header: dict[str, str] | None = None) -> Iterator[str | bytes]:
    """Yields each message. `send` is sent first on each connection, usually to subscribe."""

    def connection() -> Connection:
        try:
            with connect(url, additional_headers=header, max_size=MESSAGE_BYTES_MAX) as socket:
                if send is not None:
                    socket.send(send)
                yield CONNECTED
                yield from socket
        except InvalidStatus as error:
            check_status(error.response.status_code)
            raise

    return reconnecting(connection, ConnectionClosed, InvalidMessage)
