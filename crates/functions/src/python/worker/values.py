"""Values of Python to Arrow arrays and back, exactly or not at all."""

from __future__ import annotations

import dataclasses
import math
import reprlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import chain
from numbers import Integral
from typing import Any

import pyarrow as pa

from .spelling import Row
from .variants import is_variant, parse_variants, to_json

FLOAT_MAX = 3.4028235e38
NONE = type(None)


def has_map(of: pa.DataType) -> bool:
    return bool(pa.types.is_map(of)) or any(has_map(of.field(index).type) for index in range(of.num_fields))


def values_of(column: pa.Array) -> list[Any]:
    # the option is several times slower
    values: list[Any] = column.to_pylist(maps_as_pydicts="lossy") if has_map(column.type) else column.to_pylist()
    return parse_variants(values, column.type)


class Misfit(Exception):
    """A result that is not of the declared type."""


def is_missing(kind: type) -> bool:
    """True for the types of None, and of pandas' NA and NaT."""
    return kind is NONE or kind.__name__ in ("NAType", "NaTType")


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and math.isnan(value)


def is_null(value: Any) -> bool:
    """True if `value` is NULL in a type other than a float. pandas has NaN for a missing value of any type."""
    return is_missing(type(value)) or is_nan(value)


def copy_variant(value: Any) -> tuple[str] | None:
    try:
        return None if is_missing(type(value)) else (to_json(value),)
    except (TypeError, RecursionError) as error:
        raise Misfit(str(error)) from None


def copier(of: pa.DataType) -> Callable[[Any], Any]:
    """Makes plain lists, dicts and tuples of a result. They are copies, since a function may change what it has returned or yielded."""
    if pa.types.is_floating(of):
        return lambda value: None if is_missing(type(value)) else value
    if not of.num_fields:
        return lambda value: None if is_null(value) else value
    if is_variant(of):
        return copy_variant
    names = [of.field(index).name for index in range(of.num_fields)]
    parts = [copier(of.field(index).type) for index in range(of.num_fields)]

    def copy_list(value: Any) -> list[Any]:
        if isinstance(value, (str, bytes, Mapping)) or not isinstance(value, Iterable):
            raise Misfit(f"{reprlib.repr(value)} is no list")
        is_numpy = getattr(value, "ndim", 0) == 1 and not of.value_type.num_fields
        elements: list[Any] = value.tolist() if is_numpy else list(map(parts[0], value))  # type: ignore[attr-defined]
        return elements

    def copy_map(value: Any) -> list[Any]:
        if not isinstance(value, (Mapping, list)):
            raise Misfit(f"{reprlib.repr(value)} is no dict")
        return list(map(parts[0], dict(value).items()))

    def copy_row(value: Any) -> tuple[Any, ...]:
        if dataclasses.is_dataclass(value):
            value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        if isinstance(value, Mapping):
            if value.keys() - names:
                # SQL has names in lower case, unless they are quoted
                value = {name if name in names else str(name).lower(): part for name, part in value.items()}
                if unknown := value.keys() - names:
                    raise Misfit(f"the ROW has no field {unknown.pop()!r}")
            value = [value.get(name) for name in names]
        if not isinstance(value, (tuple, list)) or len(value) != len(names):
            raise Misfit(f"{reprlib.repr(value)} is no dict, dataclass or tuple of {len(names)}")
        return tuple(copy(part) for copy, part in zip(parts, value))

    copy = copy_map if pa.types.is_map(of) else copy_row if pa.types.is_struct(of) else copy_list
    return lambda value: None if is_null(value) else copy(value)


def check(values: Sequence[Any], of: pa.DataType, kinds: set[type] | None = None) -> None:
    """Refuses what pyarrow would take silently as another value, such as 1.5 as 1. Nested `values` come from the `copier`."""
    kinds = (kinds or set(map(type, values))) - {NONE}
    given = (value for value in values if value is not None)
    if pa.types.is_integer(of) and not all(issubclass(kind, Integral) for kind in kinds):
        if any(value != int(value) for value in given):
            raise Misfit("it is no whole number")
    elif pa.types.is_float32(of):
        if any(FLOAT_MAX < abs(value) < math.inf for value in given):
            raise Misfit("it is too large")
    elif pa.types.is_temporal(of) and any(issubclass(kind, (int, float)) for kind in kinds):
        raise Misfit("it is a number, and no value of the module datetime")
    elif pa.types.is_date(of) and any(issubclass(kind, datetime) for kind in kinds):
        raise Misfit("it has a time of day")
    elif pa.types.is_timestamp(of):
        if any((getattr(value, "tzinfo", None) is None) != (of.tz is None) for value in given):
            raise Misfit("it has a time zone" if of.tz is None else "it has no time zone")
    elif pa.types.is_struct(of):
        for field, column in zip(of, zip(*given)):
            check(column, field.type)
    elif of.num_fields:
        check(list(chain.from_iterable(given)), of.field(0).type)


def array_of(values: Sequence[Any], of: pa.DataType) -> pa.Array:
    kinds = set(map(type, values))
    if any(kind is not NONE and is_missing(kind) for kind in kinds):
        return array_of([None if is_missing(type(value)) else value for value in values], of)
    if not pa.types.is_floating(of) and any(issubclass(kind, float) for kind in kinds) and any(map(is_nan, values)):
        return array_of([None if is_nan(value) else value for value in values], of)
    check(values, of, kinds)
    return pa.array(values, of)


def changed_containers(values: Iterable[Any], of: pa.DataType) -> Iterator[tuple[type, type]]:
    """The types of the containers in `values` that would be others after a way through Arrow, each with that other."""
    if not of.num_fields or is_variant(of):
        return
    given = [value for value in values if value is not None]
    plain = dict if pa.types.is_map(of) or pa.types.is_struct(of) else list
    if others := set(map(type, given)) - {plain, Row}:
        yield others.pop(), plain
    elif pa.types.is_map(of):
        yield from changed_containers(chain.from_iterable(map(dict.values, given)), of.item_type)
    elif pa.types.is_struct(of):
        for field in of:
            yield from changed_containers((row.get(field.name) for row in given), field.type)
    else:
        yield from changed_containers(chain.from_iterable(given), of.value_type)


def first_misfit(values: Sequence[Any], of: pa.DataType) -> tuple[int, Exception] | None:
    """The index of the first of `values` that is not of the type, and the reason."""
    for index, value in enumerate(values):
        try:
            array_of([value], of)
        except Exception as error:
            return index, error
    return None


def is_plain_cast(given: pa.DataType, to: pa.DataType) -> bool:
    """True if Arrow's cast keeps each value or fails. Others round decimals, and make times and booleans of numbers."""
    families = [
        (pa.types.is_integer(given), pa.types.is_integer(to) or pa.types.is_floating(to)),
        (pa.types.is_floating(given), pa.types.is_integer(to) or pa.types.is_float64(to)),
        (pa.types.is_large_string(given) or pa.types.is_string_view(given), pa.types.is_string(to)),
    ]
    return bool(given == to) or any(map(all, families))
