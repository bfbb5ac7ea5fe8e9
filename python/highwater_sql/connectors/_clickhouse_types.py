"""Converts Arrow arrays to the types of ClickHouse's columns exactly. ClickHouse itself wraps, rounds and clamps without an error."""

from __future__ import annotations

import ipaddress
import re
import struct
from collections.abc import Callable
from datetime import date
from decimal import Context, Decimal
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from .._variants import is_variant

DAY_SECONDS = 86_400
TICKS_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
# The default context would round to 28 digits.
EXACT = Context(prec=200)


def seconds_at(year: int, month: int = 1, day: int = 1) -> int:
    return (date(year, month, day) - date(1970, 1, 1)).days * DAY_SECONDS


# The first second that each type has, and the first that it lacks.
TIME_RANGES = {
    "Date": (0, 2**16 * DAY_SECONDS),
    "Date32": (seconds_at(1900), seconds_at(2300)),
    "DateTime": (0, 2**32),
    "DateTime64": (seconds_at(1), seconds_at(9999, 12, 31) + DAY_SECONDS),
}


def require(condition: object) -> None:
    if not condition:
        raise ValueError


def require_all(conditions: pa.Array) -> None:
    require(pc.all(conditions, min_count=0).as_py())


def split_list(text: str) -> list[str]:
    """Splits at the commas outside of parentheses and quotes."""
    items, depth = [""], 0
    for token in re.findall(r"'(?:[^'\\]|\\.)*'|`(?:[^`\\]|\\.)*`|.", text, re.DOTALL):
        depth += (token == "(") - (token == ")")
        if token == "," and depth == 0:
            items.append("")
        else:
            items[-1] += token
    return [item.strip() for item in items if item.strip()]


def unquote(text: str) -> str:
    """The name or the string that ClickHouse has printed as `text`."""
    escapes = {"n": "\n", "t": "\t", "r": "\r", "0": "\0", "b": "\b", "f": "\f"}
    return re.sub(r"\\(.)", lambda found: escapes.get(found[1], found[1]), text[1:-1]) if text[0] in "'`" else text


def convert(values: pa.Array, target: str) -> pa.Array | None:
    """`values` in a form that a column of type `target` takes unchanged. None if that type cannot hold one of them."""
    try:
        return convert_or_raise(values, target)
    except (ValueError, ArithmeticError, NotImplementedError):
        return None


def rounded(values: pa.Array, target: str) -> pa.Array:
    """`values` without the digits that `target` lacks, if they are times or fractions for a float. Other databases drop those, too."""
    name, _, rest = target.removeprefix("Nullable(").partition("(")
    name = name.rstrip(")")
    if pa.types.is_timestamp(values.type) and name in ("DateTime", "DateTime64"):
        digits = int(rest[0]) if name == "DateTime64" else 0
        return pc.floor_temporal(values, 10 ** max(6 - digits, 0), "microsecond")
    is_fraction = pa.types.is_floating(values.type) or (pa.types.is_decimal(values.type) and values.type.scale > 0)
    if is_fraction and name in ("Float32", "Float64"):
        wide = values.cast(pa.string()).cast(pa.float64())
        narrow = wide.cast(pa.float32() if name == "Float32" else pa.float64()).cast(pa.float64())
        # A number beyond the range stays, so that it is refused.
        return pc.if_else(pc.is_inf(narrow), wide, narrow)
    return values


def rounds(kind: pa.DataType, precision: int | None, target: str) -> bool:
    """True if `target` has fewer digits than `kind`. `precision` is the number of digits of a second that a time declares."""
    name, _, rest = target.partition("(")
    arguments = split_list(rest[:-1])
    if name in ("Nullable", "LowCardinality"):
        return rounds(kind, precision, arguments[0])
    if pa.types.is_timestamp(kind) and name in ("Date", "Date32"):
        return True
    if name in ("Float32", "Float64", "BFloat16"):
        if pa.types.is_floating(kind):
            return bool(kind.bit_width > int(name[-2:]))
        return pa.types.is_decimal(kind) and bool(kind.precision > {"BFloat16": 2, "Float32": 6, "Float64": 15}[name])
    if name in ("Decimal", "DateTime64", "Time64"):
        kept = int(arguments[1 if name == "Decimal" else 0])
    elif re.fullmatch(r"U?Int\d+|DateTime|Time", name):
        kept = 0
    else:
        return False
    if pa.types.is_timestamp(kind) or pa.types.is_time(kind):
        return min(6 if precision is None else precision, 6) > kept
    return bool(pa.types.is_floating(kind) or (pa.types.is_decimal(kind) and kind.scale > kept))


def convert_or_raise(values: pa.Array, target: str, is_nullable: bool = False) -> pa.Array:
    name, _, rest = target.partition("(")
    arguments = split_list(rest[:-1])
    if name in ("Nullable", "LowCardinality", "SimpleAggregateFunction"):
        return convert_or_raise(values, arguments[-1], is_nullable or name == "Nullable")
    if is_variant(values.type):
        values = values.flatten()[0]
    require(values.null_count == 0 or is_nullable or name in ("Dynamic", "Variant"))
    if values.null_count == len(values):
        return values

    if integer := re.fullmatch(r"(U?)Int(\d+)", name):
        return to_integers(values, int(integer[2]), is_signed=not integer[1])
    if name in ("Float32", "Float64", "BFloat16"):
        return to_floats(values, name)
    if name == "Decimal":
        return to_decimals(values, int(arguments[0]), int(arguments[1]))
    if name == "Bool":
        converted = values.cast(pa.bool_())
        require(is_text(values.type) or converted.cast(values.type).equals(values))
        return converted
    if name in TIME_RANGES:
        return to_times(values, name, int(arguments[0]) if name == "DateTime64" else 0)
    if name in ("Time", "Time64") and pa.types.is_time(values.type):
        require_digits(values.cast(pa.time64("ns")).cast(pa.int64()), 10 ** (9 - int(arguments[0] if arguments else 0)))
    elif name in ("Array", "Map"):
        return to_collections(values, arguments)
    elif name == "Tuple":
        return to_tuples(values, arguments)
    elif name in ("Enum8", "Enum16"):
        labels, _, numbers = zip(*(member.rpartition(" = ") for member in arguments))
        members = pa.array(map(unquote, labels) if is_text(values.type) else numbers, pa.string())
        require_all(pc.is_in(values.drop_null().cast(pa.string()), members))
    elif name == "FixedString":
        # A shorter value would be padded with zero bytes.
        require_all(pc.equal(pc.binary_length(values.cast(pa.binary())), int(arguments[0])))
    elif name == "UUID" and is_text(values.type):
        require_all(pc.match_substring_regex(values.cast(pa.string()), r"^(?i:[\da-f]{32}|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})$"))
    elif name in ("IPv4", "IPv6") and is_text(values.type):
        return map_values(values, lambda text: address_text(text, name), pa.string())
    return values


def is_text(kind: pa.DataType) -> bool:
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def map_values(values: pa.Array, function: Callable[[Any], Any], kind: pa.DataType) -> pa.Array:
    return pa.array([None if value is None else function(value) for value in values.to_pylist()], kind)


def address_text(text: str, name: str) -> str:
    """ClickHouse takes a text of 16 characters for the bytes of an IPv6 address, so such an address is written in full."""
    address = ipaddress.ip_address(text)
    require(name == "IPv6" or address.version == 4)
    return ":".join(re.findall("....", address.packed.hex())) if address.version == 6 else str(address)


def map_numbers(values: pa.Array, function: Callable[[Decimal], Any], kind: pa.DataType) -> pa.Array:
    """Calls `function` with each value as it is printed. As in ClickHouse, a time counts in seconds, and a date in days."""
    divisor = 1
    if pa.types.is_timestamp(values.type) or pa.types.is_time(values.type):
        divisor = TICKS_PER_SECOND[values.type.unit]
    if pa.types.is_temporal(values.type):
        values = values.view(pa.int32() if values.type.bit_width == 32 else pa.int64())
    elif pa.types.is_boolean(values.type):
        values = values.cast(pa.int8())
    return map_values(values.cast(pa.string()), lambda text: function(EXACT.divide(Decimal(text), divisor)), kind)


def to_integers(values: pa.Array, bits: int, is_signed: bool) -> pa.Array:
    # Arrow has no wider integers, and ClickHouse would take a text of 16 or 32 digits for their bytes.
    kind = pa.type_for_alias(f"{'' if is_signed else 'u'}int{bits}") if bits <= 64 else pa.decimal256(76, 0)
    if pa.types.is_integer(values.type) and bits <= 64:
        return values.cast(kind)
    least = -(2 ** (bits - 1)) if is_signed else 0

    def integer(number: Decimal) -> int:
        require(least <= number < least + 2**bits and number == int(number))
        return int(number)

    return map_numbers(values, integer, kind)


def to_decimals(values: pa.Array, precision: int, scale: int) -> pa.Array:
    kind = (pa.decimal128 if precision <= 38 else pa.decimal256)(precision, scale)

    def decimal(number: Decimal) -> Decimal:
        scaled = number.quantize(Decimal(1).scaleb(-scale), context=EXACT)
        require(scaled == number and scaled.copy_abs() < 10 ** (precision - scale))
        return scaled

    return values if values.type == kind else map_numbers(values, decimal, kind)


def to_floats(values: pa.Array, name: str) -> pa.Array:
    """A number fits if the float equals it, or is printed as it. So 0.1 fits a Float32, and 16777217 does not."""
    kind = pa.float64() if name == "Float64" else pa.float32()
    is_float = pa.types.is_floating(values.type)
    if is_float and values.type.bit_width <= kind.bit_width:
        converted = values.cast(kind)
    else:
        converted = map_numbers(values, float, kind)
        texts = map_numbers(values, str, pa.string())
        columns = (values if is_float else texts, texts, converted, converted.cast(pa.string()))
        for value, text, stored, printed in zip(*(column.drop_null().to_pylist() for column in columns)):
            require(value == stored or Decimal(text).is_nan() or Decimal(text) in (Decimal(stored), Decimal(printed)))
    if name == "BFloat16":
        require(all(struct.pack(">f", value).endswith(b"\0\0") for value in converted.drop_null().to_pylist()))
    return converted


def require_digits(ticks: pa.Array, step: int) -> None:
    require_all(pc.equal(pc.multiply(pc.divide(ticks, step), step), ticks))


def to_times(values: pa.Array, name: str, digits: int) -> pa.Array:
    is_date = name in ("Date", "Date32")
    first, end = TIME_RANGES[name]
    if pa.types.is_timestamp(values.type) or pa.types.is_date(values.type) or is_text(values.type):
        times = values.cast(pa.timestamp("us", getattr(values.type, "tz", None)))
    else:

        def micros(number: Decimal) -> int:
            scaled = EXACT.multiply(number, 10**6 * (DAY_SECONDS if is_date else 1))
            require(scaled.copy_abs() < 2**63 and scaled == int(scaled))
            return int(scaled)

        times = map_numbers(values, micros, pa.timestamp("us"))

    ticks = times.cast(pa.int64())
    require_digits(ticks, 10**6 * DAY_SECONDS if is_date else 10 ** max(6 - digits, 0))
    least, most = (bound.as_py() for bound in pc.min_max(ticks).values())
    require(first * 10**6 <= least and most < end * 10**6 and max(-least, most) * 10**digits < 2**63 * 10**6)
    if is_date:
        return ticks.cast(pa.timestamp("us")).cast(pa.date32())
    # ClickHouse reads a date or a text in the time zone of the column.
    if is_text(values.type) or pa.types.is_date(values.type):
        require(TIME_RANGES["Date32"][0] * 10**6 <= least and most < TIME_RANGES["Date32"][1] * 10**6)
        return times.cast(pa.timestamp("us" if digits else "s")).cast(pa.string())
    return times


def to_collections(values: pa.Array, arguments: list[str]) -> pa.Array:
    """Converts the items of arrays, for one argument, or the keys and values of maps, for two."""
    require(pa.types.is_map(values.type) if len(arguments) == 2 else pa.types.is_list(values.type))
    first, end = values.offsets[0].as_py(), values.offsets[-1].as_py()
    offsets = pc.subtract(values.offsets, values.offsets[0])
    items = values.values.slice(first, end - first)
    if len(arguments) == 2:
        return pa.MapArray.from_arrays(offsets, *map(convert_or_raise, items.flatten(), arguments))
    return pa.ListArray.from_arrays(offsets, convert_or_raise(items, arguments[0]))


def to_tuples(values: pa.Array, elements: list[str]) -> pa.Array:
    require(pa.types.is_struct(values.type))
    names = [field.name for field in values.type]
    named = [re.fullmatch(r"(\w+|`(?:[^`\\]|\\.)*`) (.*)", element, re.DOTALL) for element in elements]
    types = {unquote(found[1]): found[2] for found in named if found} or dict(zip(names, elements))
    # ClickHouse would silently drop any other field.
    require(types.keys() >= set(names))
    fields = [convert_or_raise(field, types[name]) for name, field in zip(names, values.flatten())]
    return pa.StructArray.from_arrays(fields, names)
