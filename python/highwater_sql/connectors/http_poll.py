"""The source `http-poll`."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator
from typing import Any

import httpx

from .._variants import DECODER
from ._reconnect import CONNECTED, Connection, check_status, reconnecting


def responses(
    position: dict[str, Any] | None,
    url: str,
    interval: float = 10,
    records: str = "",
    cursor: str = "",
    cursor_parameter: str = "",
    header: dict[str, str] | None = None,
) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Requests `url` every `interval` seconds, and yields each response that differs from the one before.

    `records` is the path of the records in a JSON response. The field `cursor` of the last record is sent in the next request, as the
    query parameter `cursor_parameter`.
    """
    last = position or {}

    def connection() -> Connection:
        nonlocal last
        with httpx.Client(headers=header, timeout=30, follow_redirects=True) as client:
            while True:
                is_resumed = cursor and "cursor" in last
                response = client.get(httpx.URL(url).copy_set_param(cursor_parameter or cursor, last["cursor"]) if is_resumed else url)
                if (wait := response.headers.get("Retry-After", "")).isdigit():
                    time.sleep(int(wait))
                check_status(response.status_code)
                yield CONNECTED
                found: Any = response.content
                if found and (records or cursor):
                    found = field_at(DECODER.decode(response.text), records)
                if found and (reached := position_after(found, cursor)) != last:
                    last = reached
                    yield found, last
                    if cursor:
                        # There may be more pages.
                        continue
                time.sleep(interval)

    return reconnecting(connection, httpx.NetworkError, httpx.TimeoutException, httpx.RemoteProtocolError)


def position_after(found: Any, cursor: str) -> dict[str, str]:
    if cursor:
        return {"cursor": str(field_at(found[-1] if isinstance(found, list) else found, cursor))}
    return {"digest": hashlib.sha256(repr(found).encode()).hexdigest()}


def field_at(value: Any, path: str) -> Any:
    for name in filter(None, path.split(".")):
        if not isinstance(value, dict) or name not in value:
            raise ValueError(f"the response has no field '{path}'")
        value = value[name]
    return value
