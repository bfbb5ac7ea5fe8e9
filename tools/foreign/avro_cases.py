"""Makes the cases of Avro with fastavro, and judges derived schemas with Apache Avro's own checker. See cases.py."""

import io
import json
from datetime import UTC, datetime, time
from decimal import Decimal
from typing import Any

import avro.schema
import fastavro
from avro.compatibility import ReaderWriterCompatibilityChecker, SchemaCompatibilityType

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

Schema = Any


def record(name: str, /, **fields: Schema) -> Schema:
    """A record. A field is its type, or a pair of its type and further attributes."""
    pairs = {field: kind if isinstance(kind, tuple) else (kind, {}) for field, kind in fields.items()}
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind, **more} for field, (kind, more) in pairs.items()]}


def logical(kind: str, name: str, /, **more: Any) -> Schema:
    """A logical type."""
    return {"type": kind, "logicalType": name, **more}


def optional(kind: Schema) -> Schema:
    """A field that may be null, which is its default."""
    return (["null", kind], {"default": None})


def encode(schema: Schema, value: Any, schema_id: int | None = None) -> str:
    """A record of a topic, in hex."""
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, value)
    return ("" if schema_id is None else f"00{schema_id:08x}") + out.getvalue().hex()


def bare(name: str, columns: str, schema: Schema, values: list[Any], **more: Any) -> Case:
    """Records without a schema id. They are read as the `values`, unless `more` has other rows."""
    records = [encode(schema, value) for value in values]
    return {"name": name, "columns": columns, "options": {"avro.schema": json.dumps(schema)}, "records": records, "rows": values, **more}


def single(column: str, kind: Schema, values: list[Any], rows: list[Any], **more: Any) -> Case:
    """Records of one field, which are read as `rows` of type `column`."""
    name = f"{json.dumps(kind)[:60]} as {column}"
    return bare(name, f"v {column}", record("R", v=kind), [{"v": v} for v in values], rows=[{"v": v} for v in rows], **more)


def container(path: str, schema: Schema, values: list[Any]) -> str:
    """Writes an object container file."""
    with (FOLDER / path).open("wb") as file:
        fastavro.writer(file, schema, values, codec="deflate", sync_marker=bytes(range(16)))
    return path


PLACE = record("geo.Place", cityName="string", zip=["null", "int"])
PLACES = [{"cityName": "Oslo", "zip": None}, {"cityName": "", "zip": 150}]

# Each column's type in SQL and in Avro, and its values.
TYPES: dict[str, tuple[str, Schema, list[Any]]] = {
    "flag": ("BOOLEAN", "boolean", [True, False]),
    "i8": ("TINYINT", "int", signed(8)),
    "i16": ("SMALLINT", "int", signed(16)),
    "i32": ("INT", "int", signed(32)),
    "i64": ("BIGINT", "long", signed(64)),
    "u32": ("INT UNSIGNED", "long", [0, 2**32 - 1]),
    "f32": ("FLOAT", "float", FLOATS),
    "f64": ("DOUBLE", "double", DOUBLES),
    "words": ("STRING", "string", TEXTS),
    "raw": ("BYTES", "bytes", BYTES),
    "hash": ("BYTES", {"type": "fixed", "name": "Hash", "size": 2}, [b"\0\0", b"\xff\x01"]),
    "state": ("STRING", {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, ["NEW", "PAID"]),
    "uid": ("STRING", logical("string", "uuid"), [str(ID)]),
    "price": ("DECIMAL(10, 2)", logical("fixed", "decimal", name="Price", size=5, precision=10, scale=2), PRICES),
    "wide": ("DECIMAL(38, 10)", logical("bytes", "decimal", precision=38, scale=10), WIDE),
    "born": ("DATE", logical("int", "date"), DAYS),
    "clock3": ("TIME(3)", logical("int", "time-millis"), [time.min, time(23, 59, 59, 999000)]),
    "clock": ("TIME(6)", logical("long", "time-micros"), TIMES),
    "at3": ("TIMESTAMP_LTZ(3)", logical("long", "timestamp-millis"), MOMENTS_MS),
    "at6": ("TIMESTAMP_LTZ(6)", logical("long", "timestamp-micros"), MOMENTS),
    "local6": ("TIMESTAMP(6)", logical("long", "local-timestamp-micros"), [moment.replace(tzinfo=None) for moment in MOMENTS]),
    "home": ("ROW<zip INT, cityName STRING>", PLACE, PLACES),
    "route": ("ARRAY<ROW<cityName STRING, zip INT>>", {"type": "array", "items": ["geo.Place", "null"]}, [[], [*PLACES, None]]),
    "lists": ("MAP<STRING, ARRAY<BIGINT>>", {"type": "map", "values": {"type": "array", "items": "long"}}, [{}, {"": [], "é": [1, -1]}]),
}


def all_types() -> list[Case]:
    """Every type with its edges: required, nullable, and inside an array of nullable records."""
    columns = ", ".join(f"{name} {sql}" for name, (sql, _, _) in TYPES.items())
    required = record("All", **{name: kind for name, (_, kind, _) in TYPES.items()})
    nullable = record("All", **{name: ["null", kind] for name, (_, kind, _) in TYPES.items()})
    values = matrix({name: values for name, (_, _, values) in TYPES.items()})
    with_nulls = matrix({name: [*values, None] for name, (_, _, values) in TYPES.items()})
    nested = record("Outer", parts={"type": "array", "items": ["null", required]})
    copy_with_highwater(columns, container("types.avro", nullable, with_nulls), "approved.avro", ", 'avro.codec' = 'deflate'")
    with (FOLDER / "approved.avro").open("rb") as file:
        assert plain(list(fastavro.reader(file))) == plain(with_nulls)
    return [
        bare("required", columns, required, values, writes=True),
        bare("nullable", columns, nullable, with_nulls, writes=True),
        bare("nested", f"parts ARRAY<ROW<{columns}>>", nested, [{"parts": [None, *values[:3]]}, {"parts": []}], writes=True),
        {"name": "a file", "columns": columns, "path": "types.avro", "rows": with_nulls, "approved": "approved.avro"},
        {"name": "inferred", "path": "types.avro", "rows": with_nulls},
    ]


def conversions() -> list[Case]:
    """Promotions, and values that do not fit."""
    longs = {"type": "array", "items": "long"}
    huge = Decimal("1" + "0" * 45 + ".5")
    return [
        single(
            "DOUBLE",
            "long",
            [2**53, 2**53 + 1, -(2**63)],
            [2.0**53, -(2.0**63)],
            bad=['1: column "v": 9007199254740993 does not fit DOUBLE'],
        ),
        single("FLOAT", "int", [2**24 + 1, 3], [3.0], bad=['0: column "v": 16777217 does not fit FLOAT']),
        single("DOUBLE", "float", [1.5], [1.5]),
        single("STRING", "bytes", [b"a", b"\xff"], ["a"], bad=['1: column "v": ff does not fit STRING']),
        single("STRING", logical("fixed", "uuid", name="Id", size=16), [ID.bytes], [ID], writes=True),
        single("TIMESTAMP", logical("long", "timestamp-nanos"), [-1, 1999], [-1, 1]),
        single(
            "TIMESTAMP", logical("long", "timestamp-millis"), [2**62], [], bad=['0: column "v": 4611686018427387904 does not fit TIMESTAMP']
        ),
        single("BIGINT", {"type": "long", "connect.name": "io.debezium.time.Timestamp"}, [5], [5], writes=True),
        single("DECIMAL(4, 2)", logical("bytes", "decimal", precision=60, scale=1), [Decimal("1.5")], [Decimal("1.50")]),
        single("STRING", logical("bytes", "decimal", precision=60, scale=1), [huge], [huge]),
        single("ARRAY<INT>", longs, [[1], [], [2, 2**31], [3]], [[1], [], [3]], bad=['2: column "v[]": 2147483648 does not fit INT']),
        single("INT", PLACE, [], [], error='column "v" is record geo.Place in the record\'s schema and INT in the table'),
        single("ROW<zip STRING>", PLACE, [], [], error='column "v.zip" is INT in the record\'s schema and STRING in the table'),
    ]


def encodings() -> list[Case]:
    """Bytes that fastavro reads but does not write, and bytes that are no values."""
    longs = record("R", v={"type": "array", "items": "long"})
    blocks = "03040204020600"
    assert fastavro.schemaless_reader(io.BytesIO(bytes.fromhex(blocks)), longs) == {"v": [1, 2, 3]}
    nulls = record("R", v={"type": "array", "items": "null"}, w=["null", "string"])
    bad = ["0: it claims far more values than it has bytes", "1: it has a branch that its union lacks", '2: a string of "w" is not UTF-8']
    return [
        bare("blocks with sizes", "v ARRAY<INT>", longs, [], records=[blocks], rows=[{"v": [1, 2, 3]}]),
        bare("damage", "w STRING", nulls, [], records=["feffffffffff0f0000", "0004", "000202ff", "040000"], rows=[{"w": None}], bad=bad),
    ]


def unions() -> list[Case]:
    """Unions of several types, also at the top, and recursive types."""
    paid = record("shop.Paid", id="int", amount="double")
    sent = record("shop.Sent", id="long", carrier="string")
    events = [("shop.Paid", {"id": 1, "amount": 2.5}), ("shop.Sent", {"id": 2, "carrier": "x"})]
    merged: list[Row] = [{"id": 1, "amount": 2.5, "carrier": None}, {"id": 2, "amount": None, "carrier": "x"}]
    apart = [{"paid": {"amount": 2.5}, "sent": None}, {"paid": None, "sent": {"carrier": "x"}}]
    mixed = ["null", "int", {"type": "array", "items": "string"}]
    by_branch = [{"int": 1, "array": None}, None, {"int": None, "array": ["a"]}]
    node = record("Node", id="int", next=["null", "Node"])
    chain = {"id": 1, "next": {"id": 2, "next": {"id": 3, "next": None}}}
    inferred = record("R", id=["int", "long"], text=["null", "boolean", "string"], mixed=mixed, event=[paid, sent], node=node)
    value = {"id": 2**40, "text": True, "mixed": 1, "event": events[0], "node": chain}
    row = {"id": 2**40, "text": "true", "mixed": by_branch[0], "event": merged[0], "node": {"id": 1}}
    no_number = '1: column "v" is STRING in the record\'s schema and INT in the table'
    return [
        single("BIGINT", ["int", "null", "long"], [5, None, 2**40], [5, None, 2**40]),
        single("STRING", ["null"], [None], [None]),
        single("STRING", ["long", "string", "double"], [5, "a", 0.5], ["5", "a", "0.5"]),
        single("INT", ["int", "string"], [5, "a"], [5], bad=[no_number]),
        single("BOOLEAN", ["int", "string"], [], [], error='column "v" is [int, string] in'),
        single('ROW<"int" INT, "array" ARRAY<STRING>>', mixed, [1, None, ["a"]], by_branch),
        single("ROW<id BIGINT, amount DOUBLE, carrier STRING>", ["null", paid, sent], [*events, None], [*merged, None]),
        bare("records at the top", "id BIGINT NOT NULL, amount DOUBLE, carrier STRING", [paid, sent], events, rows=merged),
        bare("records by name", "Paid ROW<amount DOUBLE>, Sent ROW<carrier STRING>", [paid, sent], events, rows=apart),
        bare("recursive", "id INT, next ROW<id INT>", node, [chain], rows=[{"id": 1, "next": {"id": 2}}]),
        {"name": "inferred unions", "path": container("unions.avro", inferred, [value]), "rows": [row]},
        {"name": "inferred records at the top", "path": container("events.avro", [paid, sent], events), "rows": merged},
    ]


def evolution() -> list[Case]:
    """Fields that are gained, lost, widened and renamed. With a reader schema the rows are those that fastavro resolves."""

    def order(**item: Schema) -> Schema:
        return record("Order", items={"type": "array", "items": ["null", record("Item", **item)]})

    old = order(qty="int", gone="string", cost="float")
    new = order(
        price=("double", {"aliases": ["cost"]}),
        qty="long",
        unit=("string", {"default": "kg"}),
        tags=({"type": "array", "items": "int"}, {"default": [1]}),
    )
    items: list[Row] = [{"qty": 1, "gone": "x", "cost": 0.5}, {"price": 2.5, "qty": 2**40, "unit": "l", "tags": []}]
    records = [encode([old, new][n], {"items": [item, None]}, n) for n, item in enumerate(items)]
    resolved = [fastavro.schemaless_reader(io.BytesIO(bytes.fromhex(own)[5:]), [old, new][n], new) for n, own in enumerate(records)]
    both = {"registered": [old, new], "records": records}
    card = record("Card", number="int")
    growing = [record("R", u=card), record("R", u=["null", card]), record("R", u=["null", "string"]), record("R", u=[card, "string"])]
    values: list[Any] = [{"number": 1}, {"number": 2}, "a", "b"]
    return [
        {
            "name": "a union that grows",
            "columns": 'u ROW<Card ROW<number INT>, "string" STRING>',
            "registered": growing,
            "records": [encode(growing[n], {"u": value}, n) for n, value in enumerate(values)],
            "rows": [{"u": {"card": None, "string": own} if isinstance(own, str) else {"card": own, "string": None}} for own in values],
        },
        {
            **both,
            "name": "a reader schema",
            "columns": "items ARRAY<ROW<price DOUBLE, qty BIGINT, unit STRING, tags ARRAY<INT>>>",
            "options": {"avro.schema": json.dumps(new)},
            "rows": resolved,
        },
        {
            **both,
            "name": "no reader schema",
            "columns": "items ARRAY<ROW<cost DOUBLE, gone STRING, unit STRING>>",
            "rows": [
                {"items": [{"cost": 0.5, "gone": "x", "unit": None}, None]},
                {"items": [{"cost": 2.5, "gone": None, "unit": "l"}, None]},
            ],
        },
        bare(
            "written by an alias",
            "cost INT",
            record("R", price=("int", {"aliases": ["cost"]})),
            [{"price": 1}],
            rows=[{"cost": 1}],
            writes=True,
        ),
    ]


def derived() -> list[Case]:
    """The schemas that follow from columns: today's, Flink's, and that of release f470350."""
    columns = "id INT NOT NULL, paidAt TIMESTAMP(3), clock TIME, place ROW<zip INT>"
    at = datetime(2026, 1, 1, 10, 0, 0, 123000, tzinfo=UTC)
    rows: list[Row] = [
        {"id": 1, "paidAt": at, "clock": time(10, 0, 0, 5000), "place": {"zip": None}},
        {"id": 2, "paidAt": None, "clock": None, "place": None},
    ]
    micros = {"paidAt": logical("long", "local-timestamp-micros"), "clock": logical("long", "time-micros")}
    millis = {"paidAt": logical("long", "timestamp-millis"), "clock": logical("int", "time-millis")}

    def schema(times: Row, place: str, nullable: Any = optional, **more: Schema) -> Schema:
        fields = {**times, "place": record(place, zip=nullable("int")), **more}
        return record("record", id="int", **{name: nullable(kind) for name, kind in fields.items()})

    today = schema(micros, "place")
    flink = schema(millis, "record_place")
    released = schema(micros, "place", lambda kind: ["null", kind])
    for reader, writer in [(today, released), (schema(micros, "place", note="string"), today)]:
        checker = ReaderWriterCompatibilityChecker()
        result = checker.get_compatibility(avro.schema.parse(json.dumps(reader)), avro.schema.parse(json.dumps(writer)))
        assert result.compatibility == SchemaCompatibilityType.compatible

    def case(name: str, writer: Schema, registered: list[Schema] | None, **more: Any) -> Case:
        records = [encode(writer, row, registered.index(writer) if registered else None) for row in rows]
        return {"name": name, "columns": columns, "registered": registered, "records": records, "rows": rows, "writes": True, **more}

    def timestamps(name: str, unit: str, read: list[datetime], refused: list[datetime], **more: Any) -> Case:
        writer = record("record", at=logical("long", f"timestamp-{unit}"))
        records = [encode(writer, {"at": at}, None) for at in read + refused]
        advice = "set 'avro.dialect' to 'flink' for the first, or to 'highwater' for the second"
        reason = f"a timestamp may be in milliseconds, or in microseconds: {advice}"
        bad = [f"{index}: {reason}" for index in range(len(read), len(records))]
        table = {"columns": "at TIMESTAMP(3) NOT NULL", "dialect": "flink"}
        return {"name": name, **table, "records": records, "rows": [{"at": at} for at in read], "bad": bad, **more}

    def years(*numbers: int) -> list[datetime]:
        return [datetime(year, 1, 1, tzinfo=UTC) for year in numbers]

    never = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
    return [
        timestamps("the release's microseconds are not taken for far years", "micros", years(1965, 1970, 1979), years(1969, 1975)),
        timestamps("Flink's far years need the option", "millis", [*years(1, 1900, 1975, 2100), never], years(1800, 3000)),
        timestamps("Flink's far years with the option", "millis", years(1800, 3000), [], options={"avro.dialect": "flink"}),
        case("derived", today, [released, today]),
        case("derived, bare", released, None),
        case("only the released schema is registered", released, [released]),
        case("Flink's", flink, [released, flink], dialect="flink"),
        case("Flink's, bare", flink, None, dialect="flink"),
        case("Flink's dialect with the released schema", released, [released], dialect="flink"),
        case("Flink's dialect reads the release's bare records", released, None, dialect="flink", writes=False),
        case("Flink's dialect with Highwater's units", released, None, dialect="flink", options={"avro.dialect": "highwater"}),
    ]


if __name__ == "__main__":
    save("avro", [*all_types(), *conversions(), *encodings(), *unions(), *evolution(), *derived()])
