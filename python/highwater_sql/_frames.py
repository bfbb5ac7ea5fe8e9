"""Frames on their way in, and results on their way out."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa

from ._errors import DataError

ROWS_SHOWN = 20


class Rows:
    """A result. It compares equal to the list of its rows as dictionaries, and any library that takes Arrow takes it."""

    def __init__(self, table: pa.Table) -> None:
        self._table = table

    def to_arrow(self) -> pa.Table:
        return self._table

    def to_pandas(self, **options: Any) -> Any:
        """The options are those of `pyarrow.Table.to_pandas`. Integers with NULL among them stay exact, in pandas' nullable types."""
        frame = self._table.to_pandas(**options)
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


def table_of(frame: Any, schema: pa.Schema | None = None) -> pa.Table:
    """`frame` in Arrow. `schema` has the columns that it is meant for, if they are known."""
    pandas = sys.modules.get("pandas")
    if pandas and isinstance(frame, pandas.DataFrame):
        named = [name for name in frame.index.names if name is not None and name not in frame.columns]
        frame = frame.reset_index(named) if named else frame
        if frame.columns.has_duplicates:
            raise DataError(f"the frame has two columns that are called '{frame.columns[frame.columns.duplicated()][0]}'")
        frame = dict(frame.items())
    elif hasattr(frame, "__arrow_c_stream__") or hasattr(frame, "__arrow_c_array__"):
        return pa.table(frame)
    elif isinstance(frame, Sequence) and not isinstance(frame, str) and all(isinstance(row, Mapping) for row in frame):
        names = dict.fromkeys(name for row in frame for name in row)
        if frame and not names:
            raise DataError("the rows have no columns")
        frame = {name: [row.get(name) for row in frame] for name in names}
    if not isinstance(frame, Mapping) or not all(is_column(values) for values in frame.values()):
        forms = "a frame of pandas, polars or Arrow, a list of dictionaries, or a dictionary of lists"
        raise TypeError(f"rows are {forms}, but this is a {type(frame).__name__}")
    types = {field.name.lower(): field.type for field in schema or []}
    return pa.table({str(name): column_of(name, values, types.get(str(name).lower())) for name, values in frame.items()})


def is_column(values: Any) -> bool:
    return hasattr(values, "__len__") and not isinstance(values, (str, bytes, Mapping))


def column_of(name: str, values: Any, wanted: pa.DataType | None) -> pa.Array:
    try:
        # only its type tells a MAP from a ROW; all else is converted by the program, which refuses what would change
        return pa.array(values, wanted if wanted is not None and has_map(wanted) else None)
    except (pa.ArrowException, OverflowError) as error:
        raise DataError(f'column "{name}": {error}') from None


def has_map(of: pa.DataType) -> bool:
    return pa.types.is_map(of) or any(has_map(of.field(index).type) for index in range(of.num_fields))
