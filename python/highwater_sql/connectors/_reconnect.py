"""Feeds drop their connections routinely, which should not restart a pipeline."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import Any

from .._errors import TemporaryError

# A longer outage is reported to the engine, so that it shows in the pipeline's status.
OUTAGE_SECONDS = 60
FIRST_PAUSE = 0.25
LONGEST_PAUSE = 10.0

# A connection yields this as soon as it is established.
CONNECTED = object()

Connection = Generator[Any, None, None]


def reconnecting(connect: Callable[[], Connection], *temporary: type[Exception]) -> Iterator[Any]:
    """Yields the items of one connection after the other. The next one is made after an end or a `temporary` exception."""
    pause = FIRST_PAUSE
    failing_since = None
    errors: tuple[type[Exception], ...] = (TemporaryError, OSError, *temporary)
    while True:
        reason = "the server has closed the connection"
        try:
            with closing(connect()) as items:
                for item in items:
                    failing_since = None
                    if item is not CONNECTED:
                        pause = FIRST_PAUSE
                        yield item
        except errors as error:
            reason = f"{type(error).__name__}: {error}"
        failing_since = failing_since or time.monotonic()
        if time.monotonic() - failing_since > OUTAGE_SECONDS:
            raise TemporaryError(f"no connection for {OUTAGE_SECONDS} s: {reason}")
        logging.getLogger("highwater_sql.connectors").warning("connecting again in %g s after %s", pause, reason)
        time.sleep(pause)
        pause = min(pause * 2, LONGEST_PAUSE)


def is_temporary_status(status: int) -> bool:
    return status in (408, 429) or status >= 500


def check_status(status: int) -> None:
    """Unlike those of the clients, these errors do not show the URL, which may contain a key."""
    if status >= 400:
        raise (TemporaryError if is_temporary_status(status) else RuntimeError)(f"the server has answered with HTTP status {status}")
