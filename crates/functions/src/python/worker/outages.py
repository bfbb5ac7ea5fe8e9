"""Tells the outage of a service from a fault of a row, without importing any client library."""

from __future__ import annotations

import errno
import random
import re
import socket
from collections.abc import Iterator

# The pause before a call is repeated doubles from the first to the longest, in seconds.
FIRST_PAUSE = 0.1
LONGEST_PAUSE = 10.0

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


def http_status(error: BaseException) -> int | None:
    response = getattr(error, "response", None)
    statuses = [getattr(holder, name, None) for holder in (error, response) for name in ("status", "status_code")]
    if isinstance(response, dict):
        # This is where boto3 has it.
        statuses.append(response.get("ResponseMetadata", {}).get("HTTPStatusCode"))
    return next((status for status in statuses if isinstance(status, int) and 400 <= status < 600), None)
