"""The source `sse`, for server-sent events."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import httpx
from httpx_sse import connect_sse

from ._http import client_for
from ._reconnect import CONNECTED, Connection, check_status, reconnecting


def events(
    position: str | None, url: str, types: list[str] | None = None, header: dict[str, str] | None = None, silence: float = 300
) -> Iterator[tuple[Any, str | None]]:
    """Yields the data of the events of these `types`, with the last event ID. It connects again after `silence` seconds without a byte."""

    def connection() -> Connection:
        nonlocal position
        resume = {"Last-Event-ID": position.encode()} if position else {}
        with (
            client_for(url, header, httpx.Timeout(10, read=silence)) as client,
            connect_sse(client, "GET", url, headers=resume) as stream,
        ):
            check_status(stream.response.status_code)
            yield CONNECTED
            for event in stream.iter_sse():
                position = event.id or position
                is_wanted = event.data and (not types or event.event in types)
                yield event.data if is_wanted else [], position

    return reconnecting(connection, httpx.NetworkError, httpx.TimeoutException, httpx.RemoteProtocolError)
