"""Type hints as types of SQL."""

from __future__ import annotations

import collections.abc
import dataclasses
import datetime
import types
import typing
from collections.abc import Callable
from typing import Annotated, Any, Union

SCALARS: dict[Any, str] = {
    bool: "BOOLEAN",
    int: "BIGINT",
    float: "DOUBLE",
    str: "STRING",
    bytes: "BYTES",
    datetime.date: "DATE",
    datetime.time: "TIME(6)",
    datetime.datetime: "TIMESTAMP(6)",
    Any: "VARIANT",
}
LISTS = (list, collections.abc.Sequence)
MAPS = (dict, collections.abc.Mapping)
TABLES = (collections.abc.Iterator, collections.abc.Iterable, collections.abc.Generator)


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def name_in_sql(name: str) -> str:
    """A name with capitals is not quoted, so that it is found in any case of letters. Others may be keywords."""
    return name if name != name.lower() and name.isascii() and name.isidentifier() else quoted(name)


def without_none(hint: Any) -> Any:
    if typing.get_origin(hint) in (Union, types.UnionType):
        others = [part for part in typing.get_args(hint) if part is not type(None)]
        return others[0] if len(others) == 1 else hint
    return hint


def bare(hint: Any) -> Any:
    """`hint` without what only tells whether there is a value."""
    is_marked = getattr(typing.get_origin(hint), "_name", None) in ("Required", "NotRequired")
    return without_none(typing.get_args(hint)[0] if is_marked else hint)


def without_annotation(hint: Any) -> Any:
    return typing.get_args(hint)[0] if typing.get_origin(hint) is Annotated else hint


def is_optional(hint: Any) -> bool:
    return without_none(without_annotation(hint)) is not without_annotation(hint)


def fields_of(hint: Any) -> dict[str, Any] | None:
    """The fields of a dataclass, a NamedTuple or a TypedDict."""
    hint = without_none(hint)
    if dataclasses.is_dataclass(hint) or typing.is_typeddict(hint) or hasattr(hint, "_fields"):
        return typing.get_type_hints(hint, include_extras=True)
    return None


def row_of_table(hint: Any) -> Any:
    """The type of the rows, if `hint` is that of a generator."""
    hint = without_none(hint)
    return typing.get_args(hint)[0] if typing.get_origin(hint) in TABLES and typing.get_args(hint) else None


def sql_type(hint: Any, subject: str) -> str:
    """`subject` names what has the `hint`, for the error."""
    hint = bare(hint)
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin is Annotated:
        return next((part for part in parts[1:] if isinstance(part, str)), None) or sql_type(parts[0], subject)
    if origin in LISTS and parts:
        return f"ARRAY<{sql_type(parts[0], subject)}>"
    if origin in MAPS and parts:
        return f"MAP<{sql_type(parts[0], subject)}, {sql_type(parts[1], subject)}>"
    if fields := fields_of(hint):
        return f"ROW<{', '.join(f'{name_in_sql(name)} {sql_type(field, subject)}' for name, field in fields.items())}>"
    if hint in SCALARS:
        return SCALARS[hint]
    raise TypeError(f"{subject} has the hint {hint!r}, which is no type of SQL: {advice_for(origin or hint)}")


def advice_for(kind: Any) -> str:
    """What to write in place of a hint of this `kind`."""
    name = getattr(kind, "__name__", "")
    if name in ("Series", "ndarray", "Array", "ChunkedArray", "DataFrame"):
        return 'for a column at a time write Annotated[pyarrow.Array, "DOUBLE"] and call its to_pandas(); for a vector write list[float]'
    if kind in MAPS:
        return "write dict[str, int] for a MAP, a TypedDict for a ROW, or Any for any JSON value"
    if kind in (*LISTS, set, frozenset, tuple):
        return "write list[str] or the like for an ARRAY, or a NamedTuple for a ROW, and convert the value in the function"
    if hasattr(kind, "model_validate"):
        return f"write a TypedDict or Any, and convert with {name}.model_validate(value) and model_dump()"
    if kind in (Union, types.UnionType):
        return "write one type, or Any for any JSON value"
    return 'name one, as in Annotated[Decimal, "DECIMAL(10, 2)"], or use a dataclass for a ROW'


def builder_of(hint: Any) -> Callable[[Any], Any] | None:
    """What turns a value from SQL into the one that `hint` names. None if that has no record, and so is the same."""
    hint = bare(without_annotation(bare(hint)))
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin in LISTS and parts and (element := builder_of(parts[0])):
        return lambda values: values and list(map(element, values))
    if origin in MAPS and parts and (entry := builder_of(parts[1])):
        return lambda values: values and {key: entry(value) for key, value in values.items()}
    if not (fields := fields_of(hint)):
        return None
    builders = [(name, builder_of(field) or (lambda value: value)) for name, field in fields.items()]
    make = dict if typing.is_typeddict(hint) else hint
    return lambda row: row and make(**{name: build(value) for (name, build), value in zip(builders, row.values())})


def is_plain(hint: Any) -> bool:
    """True if values of `hint` come back from a state as they went: as scalars, lists and dictionaries."""
    hint = bare(without_annotation(bare(hint)))
    if fields := fields_of(hint):
        return typing.is_typeddict(hint) and all(name == name.lower() and is_plain(field) for name, field in fields.items())
    return all(map(is_plain, typing.get_args(hint)))
