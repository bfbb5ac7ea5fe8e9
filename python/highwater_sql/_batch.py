"""The argument of a sink."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol

import pyarrow as pa


class Batch(Protocol):
    """Rows that a sink writes together. With a PRIMARY KEY, each key is in `rows` or in `deletes`, and only once."""

    id: str
    """A batch that is repeated after a failure has the same ID and the same rows. A part of a refused batch has an ID of its own."""
    rows: list[dict[str, Any]]
    """The new rows, each of which replaces the row with its key."""
    deletes: list[dict[str, Any]]
    """The key columns of the deleted rows."""
    key: list[str]
    """The names of the columns of the PRIMARY KEY."""
    arrow: pa.Table
    """The new rows as a table."""
    messages: list[bytes]
    """The new rows in the table's format."""
    row_ids: list[str]
    """An ID for each new row, which is as stable as that of the batch."""
    precisions: dict[str, int]
    """The digits of a second in the columns that declare them, such as a TIMESTAMP(3)."""
    is_at_least_once: bool
    """True if the table has `'delivery' = 'at-least-once'`, and so accepts that rows are repeated."""

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """Iterates over `rows`."""
