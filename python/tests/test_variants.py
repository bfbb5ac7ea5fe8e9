"""VARIANT as dictionaries and lists."""

from decimal import Decimal

import highwater_sql as hw

VALUES = [{"userId": 1, "tags": ["a", None], "big": 2**70, "exact": Decimal("0.12345678901234567890123")}, [1.5], "text", True, None]


def test_values_pass_through_a_table_a_function_and_a_result():
    sql = """CREATE TABLE events (id INT, v VARIANT, many ARRAY<VARIANT>) WITH ('connector' = 'memory');
    CREATE FUNCTION wrapped(v VARIANT) RETURNS VARIANT LANGUAGE python AS $$
        def wrapped(v):
            return {"kind": type(v).__name__, "value": v}
    $$;
    SELECT v, wrapped(v) AS w, many FROM events ORDER BY id"""
    result = hw.sql(sql, events=[{"id": index, "v": value, "many": [value]} for index, value in enumerate(VALUES)])
    assert result == [{"v": value, "w": {"kind": type(value).__name__, "value": value}, "many": [value]} for value in VALUES]
    assert list(result.to_pandas()["v"]) == VALUES
    assert result.to_arrow()["v"].to_pylist()[1:] == ["[1.5]", '"text"', "true", None]
