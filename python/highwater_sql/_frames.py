"""Frames as Arrow tables, with the types that their values have. The program converts these, and refuses what would change."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from itertools import chain
from numbers import Real
from typing import Any

import pyarrow as pa

from ._errors import DataError
from ._variants import has_variant, replace_variants, to_json

FORMS = "a frame of pandas, polars or Arrow, a list of dictionaries, or a dictionary of lists"


def table_of(frame: Any, schema: pa.Schema | None = None) -> pa.Table:
    """`schema` has the columns that `frame` is meant for, if they are known."""
    try:
        if (columns := columns_of(frame)) is None:
            table = pa.table(frame)
        else:
            arrays = [column_of(name, values, type_of(name, schema or [])) for name, values in columns]
            table = pa.Table.from_arrays(arrays, [str(name) for name, _ in columns])
    except pa.ArrowException as error:
        raise DataError(f"the {type(frame).__name__} is no table of Arrow: {error}") from None
    for field in table.schema:
        if table.column_names.count(field.name) > 1:
            raise DataError(f'the frame has two columns that are called "{field.name}"')
        if (extension := getattr(field.type, "extension_name", "")).startswith(("pandas.", "polars.")):
            raise DataError(f'column "{field.name}" is a {extension}, which SQL has no type for: convert it')
    return table


def columns_of(frame: Any) -> list[tuple[Any, Any]] | None:
    """The names and values of the columns. None if Arrow takes `frame` as it is."""
    pandas, polars = sys.modules.get("pandas"), sys.modules.get("polars")
    if pandas and isinstance(frame, pandas.DataFrame):
        named = [name for name in frame.index.names if name is not None and name not in frame.columns]
        return list((frame.reset_index(named) if named else frame).items())
    if polars and isinstance(frame, polars.LazyFrame):
        raise TypeError("a LazyFrame has no rows yet: call its collect()")
    if polars and isinstance(frame, polars.DataFrame) and polars.Object in frame.dtypes:
        raise DataError(f'column "{frame.columns[frame.dtypes.index(polars.Object)]}" has objects, which SQL has no type for: convert them')
    if hasattr(frame, "__arrow_c_stream__") or hasattr(frame, "__arrow_c_array__"):
        return None
    if isinstance(frame, Sequence) and not isinstance(frame, str) and all(isinstance(row, Mapping) for row in frame):
        if frame and not any(frame):
            raise DataError("the rows have no columns")
        return [(name, [row.get(name) for row in frame]) for name in dict.fromkeys(chain(*frame))]
    if isinstance(frame, Mapping) and all(map(is_column, frame.values())):
        return list(frame.items())
    raise TypeError(f"rows are {FORMS}, but this is a {type(frame).__name__}")


def is_column(values: Any) -> bool:
    return hasattr(values, "__len__") and not isinstance(values, (str, bytes, Mapping))


def type_of(name: Any, fields: Iterable[pa.Field]) -> pa.DataType | None:
    return next((field.type for field in fields if field.name.lower() == str(name).lower()), None)


def column_of(name: str, values: Any, wanted: pa.DataType | None) -> pa.Array:
    if hasattr(getattr(values, "dtype", None), "pyarrow_dtype"):
        values = pa.array(values)
    elif isinstance(values, (list, tuple)):
        values = with_nulls(values, wanted)
    try:
        is_arrow = isinstance(values, (pa.Array, pa.ChunkedArray))
        if wanted is not None and has_variant(wanted) and not is_arrow:
            # pandas has NaN for a missing object
            values = [None if is_nan(value) else replace_variants(value, wanted, to_json) for value in values]
        column = values if is_arrow else pa.array(values, with_maps(values, wanted) if has_map(wanted) else None)
    except (pa.ArrowException, OverflowError, TypeError, ValueError) as error:
        raise DataError(f'column "{name}": {error}') from None
    if pa.types.is_date(column.type) and not is_arrow and any(isinstance(value, datetime) for value in values):
        raise DataError(f'column "{name}" has both dates and datetimes')
    return column


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and math.isnan(value)


def with_nulls(values: Sequence[Any], wanted: pa.DataType | None) -> list[Any]:
    """`values` with None for the missing values of pandas. Those include NaN, unless the column has floats."""
    values = [None if type(value).__name__ in ("NAType", "NaTType") else value for value in values]
    if not any(map(is_nan, values)):
        return values
    are_floats = all(value is None or isinstance(value, Real) for value in values) if wanted is None else pa.types.is_floating(wanted)
    return values if are_floats else [None if is_nan(value) else value for value in values]


def has_map(of: pa.DataType | None) -> bool:
    return of is not None and (pa.types.is_map(of) or any(has_map(of.field(index).type) for index in range(of.num_fields)))


def with_maps(values: Iterable[Any], wanted: Any) -> pa.DataType:
    """The type of `values`. Only the `wanted` one tells which dictionaries are a MAP, and which a ROW."""
    # pandas has NaN for a missing object
    given = [value for value in values if value is not None and not (has_map(wanted) and isinstance(value, float))]
    if not given and wanted is not None:
        return wanted
    if not has_map(wanted):
        return pa.array(given).type
    if pa.types.is_map(wanted):
        pairs = [pair for value in given for pair in dict(value).items()]
        return pa.map_(with_maps([key for key, _ in pairs], wanted.key_type), with_maps([value for _, value in pairs], wanted.item_type))
    if pa.types.is_struct(wanted):
        names = dict.fromkeys(chain(*given))
        return pa.struct({name: with_maps([dict(row).get(name) for row in given], type_of(name, wanted)) for name in names})
    return pa.list_(with_maps(chain(*given), wanted.value_type))
