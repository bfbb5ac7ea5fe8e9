"""The source `http-poll`."""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Iterator
from typing import Any

import httpx

from .._variants import DECODER
from ._http import client_for
from ._reconnect import CONNECTED, Connection, check_status, reconnecting

MISSING = object()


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
    path = RecordsPath(records, was_found=bool(last))

    def connection() -> Connection:
        nonlocal last
        with client_for(url, header, httpx.Timeout(30)) as client:
            while True:
                is_resumed = cursor and "cursor" in last
                response = client.get(httpx.URL(url).copy_set_param(cursor_parameter or cursor, last["cursor"]) if is_resumed else url)
                if (wait := response.headers.get("Retry-After", "")).isdigit():
                    time.sleep(int(wait))
                check_status(response.status_code)
                yield CONNECTED
                found: Any = response.content
                if found and (records or cursor):
                    found = path.records_in(DECODER.decode(response.text))
                if found and (reached := position_after(found, cursor)) != last:
                    last = reached
                    yield found, last
                    if cursor:
                        # There may be more pages.
                        continue
                time.sleep(interval)

    return reconnecting(connection, httpx.NetworkError, httpx.TimeoutException, httpx.RemoteProtocolError)


class RecordsPath:
    """Tells a page without records from a misspelt path. JSON that is made from Protocol Buffers leaves an empty list out."""

    def __init__(self, path: str, was_found: bool) -> None:
        self.path = path
        self.was_found = was_found
        self.has_warned = False

    def records_in(self, page: Any) -> Any:
        found = field_at(page, self.path)
        if found is not MISSING:
            self.was_found = True
            return found
        problem = f"the response has no field '{self.path}'"
        may_have_records = has_list(page)
        if may_have_records and not self.was_found:
            raise ValueError(f"{problem}, but a list elsewhere; correct 'arg.records'")
        if (may_have_records or not self.was_found) and not self.has_warned:
            self.has_warned = True
            logging.getLogger("highwater_sql.connectors").warning("%s, so it counts as empty; if it is not, correct 'arg.records'", problem)
        return None


def has_list(value: Any) -> bool:
    """True if `value` has a list with elements at any depth."""
    return any(map(has_list, value.values())) if isinstance(value, dict) else isinstance(value, list) and bool(value)


def position_after(found: Any, cursor: str) -> dict[str, str]:
    if not cursor:
        return {"digest": hashlib.sha256(repr(found).encode()).hexdigest()}
    value = field_at(found[-1] if isinstance(found, list) else found, cursor)
    if value is MISSING:
        raise ValueError(f"the last record has no field '{cursor}'; correct 'arg.cursor'")
    return {"cursor": str(value)}


def field_at(value: Any, path: str) -> Any:
    for name in filter(None, path.split(".")):
        value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value
