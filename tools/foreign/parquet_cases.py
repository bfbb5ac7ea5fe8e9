"""Makes the cases of Parquet with pyarrow. See cases.py."""

from datetime import time
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from cases import (
    BYTES,
    DAYS,
    DOUBLES,
    FLOATS,
    FOLDER,
    ID,
    MOMENTS,
    MOMENTS_MS,
    PRICES,
    TEXTS,
    TIMES,
    WIDE,
    Case,
    Row,
    copy_with_highwater,
    matrix,
    plain,
    save,
    signed,
)

PLACE = pa.struct({"cityName": pa.string(), "zip": pa.int32()})
PLACES = [{"cityName": "Oslo", "zip": None}, {"cityName": None, "zip": 150}]
INTEGERS = {8: "TINYINT", 16: "SMALLINT", 32: "INT", 64: "BIGINT"}

# Each column's type in SQL and in Arrow, and its values.
TYPES: dict[str, tuple[str, Any, list[Any]]] = {
    "flag": ("BOOLEAN", pa.bool_(), [True, False]),
    **{f"i{bits}": (sql, pa.type_for_alias(f"int{bits}"), signed(bits)) for bits, sql in INTEGERS.items()},
    **{f"u{bits}": (f"{sql} UNSIGNED", pa.type_for_alias(f"uint{bits}"), [0, 2**bits - 1]) for bits, sql in INTEGERS.items()},
    "f16": ("FLOAT", pa.float16(), [0.5, 65504.0]),
    "f32": ("FLOAT", pa.float32(), FLOATS),
    "f64": ("DOUBLE", pa.float64(), DOUBLES),
    "words": ("STRING", pa.string(), TEXTS),
    "raw": ("BYTES", pa.binary(), BYTES),
    "hash": ("BYTES", pa.binary(2), [b"\0\0", b"\xff\x01"]),
    "price": ("DECIMAL(10, 2)", pa.decimal128(10, 2), PRICES),
    "wide": ("DECIMAL(38, 10)", pa.decimal128(38, 10), WIDE),
    "born": ("DATE", pa.date32(), DAYS),
    "clock3": ("TIME(3)", pa.time32("ms"), [time.min, time(23, 59, 59, 999000)]),
    "clock9": ("TIME", pa.time64("ns"), TIMES),
    "at3": ("TIMESTAMP_LTZ(3)", pa.timestamp("ms", "UTC"), MOMENTS_MS),
    "at6": ("TIMESTAMP", pa.timestamp("us"), MOMENTS),
    "at9": ("TIMESTAMP", pa.timestamp("ns"), MOMENTS[1:3]),
    "home": ("ROW<zip INT, cityName STRING>", PLACE, PLACES),
    "route": ("ARRAY<ROW<cityName STRING, zip INT>>", pa.list_(PLACE), [[], [*PLACES, None]]),
    "lists": ("MAP<INT, ARRAY<BIGINT>>", pa.map_(pa.int32(), pa.list_(pa.int64())), [{}, {0: [], 1: None, 2: [1, None]}]),
}


def write(path: str, schema: dict[str, Any], rows: list[Row], **options: Any) -> str:
    """Writes a file without Arrow's own schema."""
    table = pa.Table.from_pylist(rows, pa.schema(schema))
    pq.write_table(table, FOLDER / path, store_schema=False, write_statistics=False, **options)
    return path


def all_types() -> list[Case]:
    """Every type with its edges and NULL, also inside an array of rows."""
    flat = matrix({name: [*values, None] for name, (_, _, values) in TYPES.items()})
    rows = [{"id": n, **row, "parts": [row, None]} for n, row in enumerate(flat)]
    fields = ", ".join(f"{name} {sql}" for name, (sql, _, _) in TYPES.items())
    columns = f"id INT, {fields}, parts ARRAY<ROW<{fields}>>"
    schema = {name: kind for name, (_, kind, _) in TYPES.items()}
    path = write("types.parquet", {"id": pa.int32(), **schema, "parts": pa.list_(pa.struct(schema))}, rows)
    copy_with_highwater(columns, path, "approved.parquet")
    assert plain(pq.read_table(FOLDER / "approved.parquet").to_pylist(maps_as_pydicts="strict")) == plain(rows)
    return [
        {"name": "all types", "columns": columns, "path": path, "rows": rows, "approved": "approved.parquet"},
        {"name": "inferred", "path": path, "rows": rows},
    ]


def special_types() -> list[Case]:
    """Types that a table has no equal of."""
    huge = Decimal("1" + "0" * 45 + ".5")
    ids = pa.array([ID.bytes], pa.binary(16)).cast(pa.uuid())
    columns = {"uid": ids, "inner": pa.StructArray.from_arrays([ids], ["uid"]), "huge": pa.array([huge], pa.decimal256(60, 1))}
    pq.write_table(pa.table(columns), FOLDER / "special.parquet", store_schema=False)
    old = write("int96.parquet", {"v": pa.list_(pa.timestamp("us"))}, [{"v": MOMENTS}], use_deprecated_int96_timestamps=True)
    uncounted = FOLDER / write("uncounted.parquet", {"id": pa.int32()}, [{"id": 7}])
    # in Thrift, the file's row count stands before the list of its one row group
    uncounted.write_bytes(uncounted.read_bytes().replace(b"\x16\x02\x19\x1c\x19", b"\x16\x00\x19\x1c\x19"))
    assert pq.read_metadata(uncounted).num_rows == 0
    return [
        {"name": "a row count of 0", "path": uncounted.name, "rows": pq.read_table(uncounted).to_pylist()},
        {
            "name": "UUID",
            "columns": 'uid STRING, "inner" ROW<uid STRING>',
            "path": "special.parquet",
            "rows": [{"uid": ID, "inner": {"uid": ID}}],
        },
        {
            "name": "inferred special types",
            "path": "special.parquet",
            "rows": [{"uid": ID.bytes, "inner": {"uid": ID.bytes}, "huge": huge}],
        },
        {"name": "INT96", "path": old, "rows": [{"v": MOMENTS}]},
    ]


def evolution() -> list[Case]:
    """Files whose fields are gained, lost and widened, and values that do not fit."""
    old = {"id": pa.int32(), "n": pa.int64(), "items": pa.list_(pa.struct({"qty": pa.int32(), "gone": pa.string()}))}
    new = {"id": pa.int64(), "n": pa.float64(), "items": pa.list_(pa.struct({"unit": pa.string(), "qty": pa.int64()}))}
    write("version1.parquet", old, [{"id": 1, "n": 2, "items": [{"qty": 1, "gone": "x"}]}])
    values = [{"id": 2 + n, "n": 0.5, "items": [{"unit": "kg", "qty": qty}]} for n, qty in enumerate([2**40, 3])]
    write("version2.parquet", new, values)
    rows = [{"id": 1, "n": 2.0, "items": [{"qty": 1, "unit": None}]}, *values]

    def case(name: str, qty: str, options: dict[str, str], **more: Any) -> Case:
        columns = f"id BIGINT, n DOUBLE, items ARRAY<ROW<qty {qty}, unit STRING>>"
        return {"name": name, "columns": columns, "path": "version*.parquet", "options": options, **more}

    lenient = {"scan.missing-columns": "null"}
    nulled = rows[1] | {"items": [{"unit": "kg", "qty": None}]}
    return [
        case("versions", "BIGINT", lenient, rows=rows),
        case("a missing field", "BIGINT", {}, error='it has no column "items[].unit"'),
        case("too large", "INT", lenient, error='row group 0, row 1: column "items[].qty": 1099511627776 does not fit INT'),
        case("skipped", "INT", lenient | {"on_error": "skip"}, rows=[rows[0], rows[2]]),
        case("NULL instead", "INT", lenient | {"on_error": "null"}, rows=[rows[0], nulled, rows[2]]),
    ]


if __name__ == "__main__":
    save("parquet", [*all_types(), *special_types(), *evolution()])
