"""VARIANT as the values of the module json. In Arrow it is a struct with one field of JSON text.

The package highwater_sql and the process for functions each have this file, because neither can import the other.
"""

from __future__ import annotations

import dataclasses
import json
import math
from collections.abc import Callable, Mapping
from datetime import date, time
from decimal import Decimal
from typing import Any

import pyarrow as pa

FIELD = "$variant"


def is_variant(of: pa.DataType) -> bool:
    return bool(pa.types.is_struct(of) and of.num_fields == 1 and of.field(0).name == FIELD)


def has_variant(of: pa.DataType) -> bool:
    return is_variant(of) or any(has_variant(of.field(index).type) for index in range(of.num_fields))


def parse_fraction(text: str) -> float | Decimal:
    """A float, unless that would change the number."""
    number = float(text)
    return number if repr(number) == text or Decimal(repr(number)) == Decimal(text) else Decimal(text)


DECODER = json.JSONDecoder(parse_float=parse_fraction)


def to_json(value: Any) -> str:
    """Unlike `json.dumps`, this keeps the digits of a Decimal, and writes only valid JSON."""
    if isinstance(value, Decimal):
        return str(value) if value.is_finite() else f'"{value}"'
    if isinstance(value, float) and not math.isfinite(value):
        return f'"{json.dumps(value)}"'
    if isinstance(value, (date, time)):
        return f'"{value.isoformat()}"'
    if isinstance(value, Mapping):
        # the names of a ROW become data here
        value = value.declared() if hasattr(type(value), "declared") else value  # type: ignore[attr-defined]
        return "{" + ",".join(f"{to_json(str(key))}:{to_json(part)}" for key, part in value.items()) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ",".join(map(to_json, value)) + "]"
    if dataclasses.is_dataclass(value):
        return to_json({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    # numpy has its own arrays and numbers
    return to_json(value.tolist()) if hasattr(value, "tolist") else json.dumps(value, ensure_ascii=False)


def replace_variants(value: Any, of: pa.DataType, replace: Callable[[Any], Any]) -> Any:
    """Calls `replace` for each part of `value` that is a VARIANT in the type `of`."""
    if value is None or not has_variant(of):
        return value
    if is_variant(of):
        return replace(value)
    if pa.types.is_map(of):
        return {key: replace_variants(item, of.item_type, replace) for key, item in dict(value).items()}
    if pa.types.is_struct(of):
        types = {field.name.lower(): field.type for field in of} | {field.name: field.type for field in of}
        return {
            name: replace_variants(part, types.get(name, types.get(name.lower(), pa.null())), replace) for name, part in dict(value).items()
        }
    return [replace_variants(element, of.value_type, replace) for element in value]


def parse_variants(values: list[Any], of: pa.DataType) -> list[Any]:
    """The `values` that pyarrow has made of a column, with the JSON of its variants parsed."""
    if not has_variant(of):
        return values
    return [replace_variants(value, of, lambda variant: DECODER.decode(variant[FIELD])) for value in values]
