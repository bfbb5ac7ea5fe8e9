"""Results of queries."""

from __future__ import annotations

import importlib
import json
import re
import sys
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any

import pyarrow as pa

from ._spelling import as_rows
from ._variants import has_variant, is_variant, parse_variants

ROWS_SHOWN = 20

# The metadata key under which the engine sends the declared names within a column.
DECLARED = b"highwater.declared"


class Rows:
    """A result. It compares equal to the list of its rows as dictionaries, and any library that takes Arrow takes it."""

    def __init__(self, table: pa.Table, sql: str = "") -> None:
        """Views have lower-case names, so for their rows the spelling is taken from `sql`."""
        self._table = table.rename_columns(distinct(table.column_names))
        self._metadata = [field.metadata or {} for field in table.schema]
        self._sql = sql

    def to_arrow(self) -> pa.Table:
        """A VARIANT column is JSON text here, and for the libraries that take Arrow."""
        table = self._table
        for place, field in enumerate(table.schema):
            if is_variant(field.type):
                table = table.set_column(place, field.name, table.column(place).flatten()[0])
        return table

    def to_pandas(self, **options: Any) -> Any:
        """The options are those of `pyarrow.Table.to_pandas`. Integers with NULL among them stay exact, in pandas' nullable types."""
        frame = self._table.to_pandas(**{"integer_object_nulls": True, **options})
        for place, column in enumerate(self._table.columns):
            if pa.types.is_integer(column.type) and column.null_count and "types_mapper" not in options:
                exact = sys.modules["pandas"].api.types.pandas_dtype(str(column.type).replace("u", "U").replace("int", "Int"))
                frame.isetitem(place, exact.__from_arrow__(column))
            elif has_variant(column.type):
                values = parse_variants(column.to_pylist(maps_as_pydicts="lossy"), column.type)
                frame.isetitem(place, sys.modules["pandas"].Series(values, frame.index, object))
        return frame

    def to_polars(self) -> Any:
        return importlib.import_module("polars").from_arrow(self.to_arrow())

    def to_pylist(self) -> list[dict[str, Any]]:
        rows = list(self._table.to_pylist(maps_as_pydicts="lossy"))
        for field in self._table.schema:
            if has_variant(field.type):
                for row, value in zip(rows, parse_variants([row[field.name] for row in rows], field.type)):
                    row[field.name] = value
        return as_rows(rows, pa.struct(self._table.schema), self._declared())

    def _declared(self) -> dict[str, Any]:
        if self._sql:
            words = {word.lower(): word for word in re.findall(r"\w+", self._sql) if not word.islower() and not word.isupper()}
            return {"parts": [spelled_as(words, field) for field in self._table.schema]}
        parts: list[Any] = [json.loads(metadata[DECLARED])["parts"] if DECLARED in metadata else [] for metadata in self._metadata]
        return {"parts": [{"name": name, "parts": inner} for name, inner in zip(self._table.column_names, parts)]}

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.to_arrow().__arrow_c_stream__(requested_schema)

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


def spelled_as(words: dict[str, str], field: pa.Field) -> dict[str, Any]:
    """The names within `field`, each replaced by its entry in `words`."""
    of = field.type.field(0).type if pa.types.is_map(field.type) else field.type
    parts = [] if is_variant(of) else [spelled_as(words, of.field(index)) for index in range(of.num_fields)]
    return {"name": words.get(field.name, field.name), "parts": parts}


def changes_of(table: pa.Table, sql: str) -> Rows:
    """Changes whose last column is their weight: that becomes `diff`, and retractions come first."""
    *names, _ = table.column_names
    diff = "diff"
    while diff in names:
        diff = f"_{diff}"
    return Rows(table.rename_columns([*names, diff]).sort_by(diff), sql)


def distinct(names: Sequence[str]) -> list[str]:
    """`names`, numbered as in a view: the second `a` becomes `a0`."""
    found: list[str] = []
    for name in names:
        numbered = (f"{name}{number}" for number in count())
        found.append(next(other for other in numbered if other not in (*names, *found)) if name in found else name)
    return found
