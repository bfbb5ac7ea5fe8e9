"""Tells the outage of a service from a fault of a row, without importing any client library."""

from __future__ import annotations

import errno
import random
import re
import socket
import time
from collections.abc import Iterator
from contextlib import suppress

# The pause before a call is repeated doubles from the first to the longest, in seconds.
FIRST_PAUSE = 0.1
LONGEST_PAUSE = 10.0
# The longest Retry-After that is honoured, as in `connector/pause.rs`.
RETRY_AFTER_MAX = 300.0

# Client libraries rarely derive from Python's ConnectionError and TimeoutError, but they name their classes alike.
CLASS_NAMES = re.compile(
    r"Connect(ion)?(Error|Closed|Failure)|Timeout|NetworkError|RemoteProtocolError|IncompleteRead|ChunkedEncodingError"
    r"|ClientPayloadError|^psycopg2?\.OperationalError$"
)
UNREACHABLE = (errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH)
GRPC_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED")
CAUSES_MAX = 20


def is_marked(error: BaseException) -> bool:
    """True for a `highwater_sql.TemporaryError`."""
    return any("highwater_sql._errors.TemporaryError" in class_names(cause) for cause in causes(error))


def is_temporary(error: BaseException) -> bool:
    """True for a marked exception, a connection error, a timeout, and the HTTP statuses 408, 429 and 5xx."""
    return is_marked(error) or any(map(is_outage, causes(error)))


def is_timeout(error: BaseException) -> bool:
    """True if the service may have been too slow for the size of the request."""
    return any(http_status(cause) == 504 or any("Timeout" in name for name in class_names(cause)) for cause in causes(error))


def retry_after(error: BaseException) -> float:
    """The seconds of the pause that the response in `error` asks for, or 0."""
    for headers in filter(None, map(http_headers, causes(error))):
        if text := headers.get("retry-after", "").strip():
            # A date is one by the service's clock.
            date, now = seconds_of(text), seconds_of(headers.get("date", "")) or time.time()
            seconds = float(text) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) else (date or now) - now
            return min(max(seconds, 0), RETRY_AFTER_MAX)
    return 0


def seconds_of(date: str) -> float | None:
    # Few processes need this package, and each would pay for importing it.
    from email.utils import mktime_tz, parsedate_tz

    with suppress(ValueError, OverflowError):
        if parsed := parsedate_tz(date):
            return mktime_tz(parsed)
    return None


def pauses() -> Iterator[float]:
    """The seconds to wait before each repetition. They vary, so that calls that failed together do not return together."""
    pause = FIRST_PAUSE
    while True:
        yield pause * random.uniform(0.5, 1)
        pause = min(pause * 2, LONGEST_PAUSE)


def causes(error: BaseException) -> list[BaseException]:
    """`error` and those that it wraps: by `raise … from`, as urllib's reason, or as a group."""
    found = [error]
    for wrapper in found:
        group = getattr(wrapper, "exceptions", None)
        wrapped = [wrapper.__cause__, getattr(wrapper, "reason", None), *(group if isinstance(group, tuple) else ())]
        found += [cause for cause in wrapped if isinstance(cause, BaseException)][: CAUSES_MAX - len(found)]
    return found


def class_names(error: BaseException) -> list[str]:
    return [f"{kind.__module__}.{kind.__name__}" for kind in type(error).__mro__]


def is_outage(error: BaseException) -> bool:
    if status := http_status(error):
        return status in (408, 429) or status >= 500
    if isinstance(error, socket.gaierror) or (isinstance(error, OSError) and error.errno in UNREACHABLE):
        return True
    names = class_names(error)
    if "grpc.RpcError" in names and callable(code := getattr(error, "code", None)):
        return code().name in GRPC_CODES
    return any(map(CLASS_NAMES.search, names))


def http_headers(error: BaseException) -> dict[str, str]:
    """The headers of the response, with names in lower case. Elasticsearch's client has them in `meta`."""
    with suppress(Exception):
        response = getattr(error, "response", None)
        found = [getattr(holder, "headers", None) for holder in (error, response, getattr(error, "meta", None))]
        if isinstance(response, dict):
            found.append(response.get("ResponseMetadata", {}).get("HTTPHeaders"))
        return {str(name).lower(): str(value) for headers in filter(None, found) for name, value in headers.items()}
    return {}


def http_status(error: BaseException) -> int | None:
    response = getattr(error, "response", None)
    statuses = [getattr(holder, name, None) for holder in (error, response) for name in ("status", "status_code")]
    if isinstance(response, dict):
        # This is where boto3 has it.
        statuses.append(response.get("ResponseMetadata", {}).get("HTTPStatusCode"))
    return next((status for status in statuses if isinstance(status, int) and 400 <= status < 600), None)
