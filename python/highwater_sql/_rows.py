"""Results of queries."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any

import pyarrow as pa

ROWS_SHOWN = 20


class Rows:
    """A result. It compares equal to the list of its rows as dictionaries, and any library that takes Arrow takes it."""

    def __init__(self, table: pa.Table) -> None:
        self._table = table.rename_columns(distinct(table.column_names))

    def to_arrow(self) -> pa.Table:
        return self._table

    def to_pandas(self, **options: Any) -> Any:
        """The options are those of `pyarrow.Table.to_pandas`. Integers with NULL among them stay exact, in pandas' nullable types."""
        frame = self._table.to_pandas(**{"integer_object_nulls": True, **options})
        for place, column in enumerate(self._table.columns):
            if pa.types.is_integer(column.type) and column.null_count and "types_mapper" not in options:
                exact = sys.modules["pandas"].api.types.pandas_dtype(str(column.type).replace("u", "U").replace("int", "Int"))
                frame.isetitem(place, exact.__from_arrow__(column))
        return frame

    def to_polars(self) -> Any:
        return importlib.import_module("polars").from_arrow(self._table)

    def to_pylist(self) -> list[dict[str, Any]]:
        return list(self._table.to_pylist(maps_as_pydicts="lossy"))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._table.__arrow_c_stream__(requested_schema)

    def __len__(self) -> int:
        return len(self._table)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return iter(self.to_pylist())

    def __eq__(self, other: object) -> bool:
        return self.to_pylist() == list(other) if isinstance(other, (Rows, list)) else NotImplemented

    def __repr__(self) -> str:
        shown = [repr(row) for row in Rows(self._table.slice(0, ROWS_SHOWN))]
        rest = [f"… {len(self) - ROWS_SHOWN} more"] if len(self) > ROWS_SHOWN else []
        return "[" + ",\n ".join(shown + rest) + "]"


def changes_of(table: pa.Table) -> Rows:
    """Changes whose last column is their weight: that becomes `diff`, and retractions come first."""
    *names, _ = table.column_names
    diff = "diff"
    while diff in names:
        diff = f"_{diff}"
    return Rows(table.rename_columns([*names, diff]).sort_by(diff))


def distinct(names: Sequence[str]) -> list[str]:
    """`names`, numbered as in a view: the second `a` becomes `a0`."""
    found: list[str] = []
    for name in names:
        numbered = (f"{name}{number}" for number in count())
        found.append(next(other for other in numbered if other not in (*names, *found)) if name in found else name)
    return found
