"""The values that ClickHouse's types hold exactly. tools/feeds compares the fitting ones with what ClickHouse stores."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pyarrow as pa
from highwater_sql.connectors._clickhouse_types import convert, rounded, rounds

NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)
ENUM = r"Enum8('a' = 1, 'it\'s, (b)' = 2)"


def map_of(key: str, value: int) -> pa.Array:
    return pa.array([[(key, value)]], pa.map_(pa.string(), pa.int64()))


# A type, a value, and the text that ClickHouse prints for it.
FITTING: list[tuple[str, Any, str]] = [
    ("Int32", -(2**31), "-2147483648"),
    ("UInt64", Decimal(2**64 - 1), "18446744073709551615"),
    ("Int128", "1234567890123456", "1234567890123456"),
    ("UInt8", True, "1"),
    ("Int64", 3.0, "3"),
    ("Int64", NOON, "1767355200"),
    ("Bool", 1, "true"),
    ("Decimal(9, 2)", 0.29, "0.29"),
    ("Decimal(9, 2)", Decimal("9999999.9900"), "9999999.99"),
    ("Decimal(50, 1)", Decimal("1" * 37 + ".5"), "1" * 37 + ".5"),
    ("Float32", 0.1, "0.1"),
    ("Float32", 0.10000000149011612, "0.1"),
    ("Float64", Decimal("19.99"), "19.99"),
    ("Nullable(Float32)", float("nan"), "nan"),
    ("Date", date(2149, 6, 6), "2149-06-06"),
    ("Date32", datetime(1900, 1, 1, tzinfo=UTC), "1900-01-01"),
    ("DateTime('UTC')", NOON, "2026-01-02 12:00:00"),
    ("DateTime('UTC')", 1767355200, "2026-01-02 12:00:00"),
    ("DateTime('Asia/Tokyo')", "2026-01-02T12:00:00.000", "2026-01-02 12:00:00"),
    ("DateTime64(3, 'Asia/Tokyo')", date(2026, 1, 2), "2026-01-02 00:00:00.000"),
    ("DateTime64(3, 'UTC')", NOON.replace(year=1969, microsecond=5000), "1969-01-02 12:00:00.005"),
    ("Time64(3)", time(1, 2, 3, 4000), "01:02:03.004"),
    ("FixedString(2)", "ä", "ä"),
    (ENUM, "it's, (b)", "it's, (b)"),
    (ENUM, 1, "a"),
    ("UUID", "0123abcd-0000-0000-0000-000000000000", "0123abcd-0000-0000-0000-000000000000"),
    ("IPv6", "2001:db8::1:2345", "2001:db8::1:2345"),
    ("LowCardinality(String)", "a", "a"),
    ("Nullable(Int8)", pa.array([None], pa.int64()), r"\N"),
    ("Array(Nullable(Int8))", [1, None], "[1,NULL]"),
    ("Array(Int8)", pa.array([[]], pa.list_(pa.int64())), "[]"),
    ("Map(String, Int8)", map_of("a", 1), "{'a':1}"),
    ("Tuple(\n    `b c` Int8,\n    a Decimal(9, 2))", {"a": 0.29, "b c": 2}, "(2,0.29)"),
]

MISFITS: list[tuple[str, list[Any]]] = [
    ("Int32", [5_000_000_000, None, 1.5, Decimal("0.1"), "5000000000", "many", float("nan"), NOON.replace(microsecond=1)]),
    ("LowCardinality(Nullable(UInt32))", [-1]),
    ("UInt128", [-1]),
    ("Bool", [2]),
    ("Decimal(9, 2)", [Decimal("0.001"), 10**7, 0.125, float("inf")]),
    ("Float32", [2**24 + 1, 0.123456789, 1e300, 1e-300]),
    ("Float64", [2**53 + 1, Decimal("0.12345678901234567891")]),
    ("BFloat16", [1.001]),
    ("Date", [date(1969, 12, 31), date(2149, 6, 7), NOON, 2**16, "2026-02-30"]),
    ("Date32", [date(1899, 12, 31), date(2300, 1, 1)]),
    ("DateTime", [NOON.replace(microsecond=1000), NOON.replace(year=1969), NOON.replace(year=2107), 1767355200000]),
    ("DateTime64(3)", [NOON.replace(microsecond=1), "2026-01-02 12:00:00.0001", 1767355200000]),
    ("DateTime64(9)", [NOON.replace(year=2263)]),
    ("Time", [time(1, 2, 3, 4)]),
    ("FixedString(2)", ["a", "abc"]),
    (ENUM, ["c", 257]),
    ("Nullable(UUID)", ["c"]),
    ("Nullable(IPv4)", ["::1", "1.2.3"]),
    ("Array(Int8)", [[300], [1, None], pa.array([None], pa.list_(pa.int8())), "[300]"]),
    ("Map(String, Int8)", [map_of("a", 300)]),
    ("Tuple(a Int8)", [{"a": 300}, {"b": 1}]),
    ("Tuple(Int8)", [{"a": 1, "b": 2}]),
]


def array_of(value: Any) -> pa.Array:
    return value if isinstance(value, pa.Array) else pa.array([value])


def test_a_value_is_accepted_only_if_its_column_holds_it_exactly() -> None:
    assert [(kind, value) for kind, value, _ in FITTING if convert(array_of(value), kind) is None] == []
    assert [(kind, value) for kind, values in MISFITS for value in values if convert(array_of(value), kind) is not None] == []


def test_a_row_is_judged_without_its_neighbours() -> None:
    lists = pa.array([[1], [300], [2, 3]])
    converted = [convert(lists.slice(index, 1), "Array(Int8)") for index in range(3)]
    assert [None if one is None else one.to_pylist() for one in converted] == [[[1]], None, [[2, 3]]]


def test_only_times_and_fractions_for_floats_are_rounded() -> None:
    late = NOON.replace(microsecond=999_999)
    for kind, value, expected in [
        ("DateTime", late, NOON),
        ("Nullable(DateTime64(3, 'UTC'))", late, NOON.replace(microsecond=999_000)),
        ("Nullable(Float32)", 0.123456789, 0.12345679104328156),
        ("Float64", Decimal("0.12345678901234567891"), 0.12345678901234568),
    ]:
        assert convert(rounded(array_of(value), kind), kind).to_pylist() == [expected], kind
    for kind, value in [("Float32", 1e300), ("Float32", 2**24 + 1), ("Date", late), ("Decimal(9, 2)", 0.125)]:
        assert convert(rounded(array_of(value), kind), kind) is None, kind


def test_a_type_rounds_if_it_has_fewer_digits_than_are_declared() -> None:
    time_type, cents = pa.timestamp("us"), pa.decimal128(12, 2)
    for kind, precision, exact, coarse in [
        (time_type, None, "DateTime64(6, 'UTC')", "DateTime64(3)"),
        (time_type, 3, "Nullable(DateTime64(3))", "LowCardinality(Nullable(DateTime('UTC')))"),
        (time_type, 0, "DateTime", "Date"),
        (cents, None, "Decimal(18, 2)", "Decimal(18, 1)"),
        (cents, None, "Float64", "Float32"),
        (cents, None, "String", "Int64"),
        (pa.float64(), None, "Float64", "Float32"),
    ]:
        assert not rounds(kind, precision, exact) and rounds(kind, precision, coarse), (exact, coarse)
