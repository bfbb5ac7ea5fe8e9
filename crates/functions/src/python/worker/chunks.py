"""Turns what a generator yields into the tables that connector/chunk.rs reads.

A dict means what its JSON means, so the engine's decoder converts values and reports bad records. As a shortcut, dicts and frames whose
values already have the types of the columns are sent as columns.
"""

from __future__ import annotations

import dataclasses
import json
import reprlib
import struct
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from itertools import accumulate, chain, repeat
from operator import itemgetter
from typing import Any
from uuid import UUID, uuid4

import pyarrow as pa

from .link import BAD_ROW, Failure
from .values import NONE, Misfit, check, is_missing, is_nan, is_plain_cast, values_of
from .variants import to_json

BATCH_ROWS = 8192
# The size that is assumed for a dict in a list.
DICT_BYTES = 256
ITEMS_HELP = "yield a dict, a message as str or bytes, a list of these, or an Arrow table; a pair needs the option 'recovery'"

INTEGER_CODES = {pa.int32().id: "i", pa.int64().id: "q"}
EXACT_TYPES: list[tuple[Any, set[type]]] = [
    (pa.types.is_integer, {int}),
    (pa.types.is_floating, {float, int}),
    (pa.types.is_string, {str}),
    (pa.types.is_boolean, {bool}),
    (pa.types.is_binary, {bytes}),
    (pa.types.is_decimal, {Decimal}),
    (pa.types.is_timestamp, {datetime}),
    (pa.types.is_date, {date}),
]


@dataclasses.dataclass(slots=True)
class Records:
    """An item other than a single dict."""

    # "dicts", "json" and "messages" have a list, and "columns" has a table or a record batch.
    form: str
    records: Any
    size: int


def form_of(item: Any) -> str:
    return item.form if type(item) is Records else "dicts"


def exact_array(values: list[Any], column: pa.Field, exact_types: set[type]) -> pa.Array:
    """Packing integers or joining strings checks them several times faster than a look at each type."""
    with suppress(TypeError, struct.error):
        if code := INTEGER_CODES.get(column.type.id):
            packed = struct.Struct(f"{len(values)}{code}").pack(*values)
            return pa.Array.from_buffers(column.type, len(values), [None, pa.py_buffer(packed)])
        if pa.types.is_string(column.type):
            "".join(values)
            return pa.array(values, column.type)
    kinds = set(map(type, values))
    if not kinds <= exact_types or (NONE in kinds and not column.nullable):
        raise Misfit
    check(values, column.type, kinds)
    return pa.array(values, column.type)


def plain(value: Any) -> Any:
    """`value` without the types that JSON lacks, except for Decimal."""
    if is_missing(type(value)):
        return None
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return {key: plain(part) for key, part in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return list(map(plain, value))
    if isinstance(value, (bytes, bytearray)):
        return value.hex()
    if isinstance(value, (date, time)):
        return value.isoformat()
    return str(value) if isinstance(value, UUID) else value


ENCODER = json.JSONEncoder(allow_nan=False, separators=(",", ":"), default=plain)
# A random string, which no row contains.
DIVIDER = uuid4().hex


def nan_as_null(value: Any, of: pa.DataType) -> Any:
    """A `plain` value with None for each NaN that is not of a float type. pandas has NaN for a missing value of any type."""
    if is_nan(value):
        return value if pa.types.is_floating(of) else None
    if isinstance(value, list) and pa.types.is_list(of):
        return [nan_as_null(element, of.value_type) for element in value]
    if isinstance(value, dict) and pa.types.is_map(of):
        return {key: nan_as_null(item, of.item_type) for key, item in value.items()}
    if isinstance(value, dict) and pa.types.is_struct(of):
        types = {field.name.lower(): field.type for field in of} | {field.name: field.type for field in of}
        found = {key: types.get(key, types.get(str(key).lower())) for key in value}
        return {key: part if found[key] is None else nan_as_null(part, found[key]) for key, part in value.items()}
    return value


def json_of(row: dict[str, Any], of: pa.DataType) -> str:
    try:
        return ENCODER.encode(row)
    except (TypeError, ValueError):
        return to_json(nan_as_null(plain(row), of))


def json_of_each(rows: list[dict[str, Any]], of: pa.DataType) -> list[str]:
    """A call of the encoder costs more than a small row, so all rows are encoded as one list, which is then cut at dividers."""
    divided: list[Any] = [DIVIDER] * (2 * len(rows) - 1)
    divided[::2] = rows
    try:
        return ENCODER.encode(divided)[1:-1].split(f',"{DIVIDER}",') if rows else []
    except (TypeError, ValueError):
        return [json_of(row, of) for row in rows]


class Converter:
    def __init__(self, source: str, columns: pa.Schema, names: Sequence[str]) -> None:
        self.source = source
        self.columns = columns
        # The keys of a dict literal are interned, and are then found without a comparison of strings.
        self.names = list(map(sys.intern, names))
        self.row_type = pa.struct(zip(names, columns.types))
        self.integer_names = [name for name, column in zip(names, self.columns) if pa.types.is_integer(column.type)]
        self.exact_types = [next((kinds for fits, kinds in EXACT_TYPES if fits(column.type)), set()) | {NONE} for column in columns]
        # A generator may change what it has yielded. A flat dict is copied, and a nested one is encoded at once.
        self.is_flat = not any(column.type.num_fields for column in columns)

    def item_of(self, value: Any) -> Records:
        if isinstance(value, (str, bytes)):
            return Records("messages", [value], len(value))
        if hasattr(value, "__arrow_c_stream__"):
            return self.item_of_frame(value)
        values = value if isinstance(value, list) else [value]
        if values and all(isinstance(each, (str, bytes)) for each in values):
            return Records("messages", list(values), sum(map(len, values)))
        rows = [each.copy() if type(each) is dict else self.dict_of(each) for each in values]
        if self.is_flat:
            return Records("dicts", rows, len(rows) * DICT_BYTES)
        texts = self.encode(rows)
        return Records("json", texts, sum(map(len, texts)))

    def dict_of(self, value: Any) -> dict[str, Any]:
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        if isinstance(value, Mapping):
            return dict(value)
        # These are the methods of named tuples and of pydantic's models.
        if as_dict := getattr(value, "_asdict", None) or getattr(value, "model_dump", None):
            return dict(as_dict())
        raise Failure(BAD_ROW, f"{self.source} has yielded {reprlib.repr(value)}, which is not a row", ITEMS_HELP)

    def encode(self, rows: list[dict[str, Any]]) -> list[str]:
        # In Python a bool is an integer, but not in JSON.
        for name in self.integer_names:
            for row in rows:
                if type(row.get(name)) is bool:
                    row[name] = int(row[name])
        try:
            return json_of_each(rows, self.row_type)
        except TypeError:
            # A key that no query reads may have any value, as it may in the shortcut.
            names = {name.lower() for name in self.names}
            rows = [{key: value for key, value in row.items() if str(key).lower() in names} for row in rows]
        try:
            return json_of_each(rows, self.row_type)
        except TypeError as error:
            raise Failure(BAD_ROW, f"{self.source} has yielded a value that no column takes: {error}", "convert it first") from None

    def item_of_frame(self, frame: Any) -> Records:
        if isinstance(frame, pa.RecordBatch) and len(frame) <= BATCH_ROWS and frame.schema == self.columns:
            return Records("columns", frame, frame.nbytes)
        is_arrow = isinstance(frame, (pa.RecordBatch, pa.Table))
        table = pa.Table.from_batches([frame]) if isinstance(frame, pa.RecordBatch) else pa.table(frame)
        try:
            arrays = [self.cast(table[name], column) for name, column in zip(self.names, self.columns)]
        except (KeyError, Misfit, pa.ArrowException):
            return self.item_of([dict(zip(table.column_names, row)) for row in zip(*map(values_of, table.columns))])
        if not is_arrow:
            # The arrays may share their memory with a frame that can be changed.
            arrays = [pa.concat_arrays(array.chunks) if len(array) else array for array in arrays]
        table = pa.Table.from_arrays(arrays, schema=self.columns) if arrays else table.select([])
        return Records("columns", table, max(table.nbytes, len(table)))

    def cast(self, array: pa.ChunkedArray, column: pa.Field) -> pa.ChunkedArray:
        given = array.type.value_type if pa.types.is_dictionary(array.type) else array.type
        are_times = all(map(pa.types.is_timestamp, (given, column.type))) and (given.tz is None) == (column.type.tz is None)
        if (array.null_count and not column.nullable) or not (given == column.type or are_times or is_plain_cast(given, column.type)):
            raise Misfit
        return array if array.type == column.type else array.cast(column.type)

    def columns_of(self, rows: list[dict[str, Any]]) -> pa.Table:
        try:
            values = [list(map(itemgetter(name), rows)) for name in self.names]
        except KeyError:
            # The decoder also finds a key in another case, and warns of a column that no row has.
            names = {name.lower() for name in self.names}
            if {key for key in set().union(*rows) if str(key).lower() in names} != set(self.names):
                raise
            values = [list(map(dict.get, rows, repeat(name))) for name in self.names]
        arrays = list(map(exact_array, values, self.columns, self.exact_types))
        return pa.Table.from_arrays(arrays, schema=self.columns) if arrays else pa.table({"row": pa.nulls(len(rows))}).select([])

    def records_of(self, form: str, parts: list[Any]) -> tuple[str, pa.Table]:
        if form == "columns":
            batches = chain.from_iterable(part.to_batches(BATCH_ROWS) if isinstance(part, pa.Table) else [part] for part in parts)
            return form, pa.Table.from_batches(batches, self.columns)
        records = parts[0] if len(parts) == 1 else list(chain.from_iterable(parts))
        if form == "dicts":
            try:
                return "columns", self.columns_of(records)
            except (KeyError, ValueError, TypeError, OverflowError, Misfit):
                form, records = "json", self.encode(records)
        return form, pa.table({"record": pa.array(records, pa.binary())})

    def chunk_of(self, items: list[Any], are_dicts: bool, positions: list[str | None]) -> list[Any]:
        """The tables for `items` of one form. Without `positions`, the engine may divide items."""
        parts = [items] if are_dicts else [item.records if type(item) is Records else [item] for item in items]
        form, records = self.records_of(form_of(items[0]), parts)
        ends = range(1, len(items) + 1) if are_dicts else accumulate(map(len, parts))
        columns = [pa.array(list(ends) if positions else [], pa.int64()), pa.array(positions, pa.string())]
        return [pa.RecordBatch.from_arrays(columns, ["end", "position"], metadata={"form": form}), records]
