"""Type hints as types of SQL."""

from __future__ import annotations

import collections.abc
import dataclasses
import datetime
import types
import typing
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
}
LISTS = (list, collections.abc.Sequence)
MAPS = (dict, collections.abc.Mapping)
TABLES = (collections.abc.Iterator, collections.abc.Iterable, collections.abc.Generator)


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def without_none(hint: Any) -> Any:
    if typing.get_origin(hint) in (Union, types.UnionType):
        others = [part for part in typing.get_args(hint) if part is not type(None)]
        return others[0] if len(others) == 1 else hint
    return hint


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
    hint = without_none(hint)
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin is Annotated:
        return next((part for part in parts[1:] if isinstance(part, str)), None) or sql_type(parts[0], subject)
    if origin in LISTS and parts:
        return f"ARRAY<{sql_type(parts[0], subject)}>"
    if origin in MAPS and parts:
        return f"MAP<{sql_type(parts[0], subject)}, {sql_type(parts[1], subject)}>"
    if fields := fields_of(hint):
        return f"ROW<{', '.join(f'{quoted(name)} {sql_type(field, subject)}' for name, field in fields.items())}>"
    if hint in SCALARS:
        return SCALARS[hint]
    raise TypeError(f'{subject} has the hint {hint!r}, which is no type of SQL: name one, as in Annotated[Decimal, "DECIMAL(10, 2)"]')
