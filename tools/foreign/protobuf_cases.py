"""Makes the cases of Protocol Buffers with Google's compiler and library. See cases.py."""

import importlib
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from google.protobuf import json_format, struct_pb2
from google.type import date_pb2

from cases import BYTES, DAYS, DOUBLES, FLOATS, FOLDER, MOMENTS, TEXTS, TIMES, Case, Row, matrix, save, signed

FILES = {"All": "types", "Outer": "types", "Payment": "types", "Reading": "edition", "Key": "required"}

NAME = "ROW<lastName STRING, age INT, firstName STRING>"
NAMES = [{"firstName": "F", "lastName": "L", "age": None}, {"firstName": "", "lastName": "", "age": 0}]

# Each column's type and its values. A map has at most one entry, because their order is free.
OPTIONAL: dict[str, tuple[str, list[Any]]] = {
    "flag": ("BOOLEAN", [True, False]),
    **{name: ("INT", signed(32)) for name in ["i32", "s32", "x32"]},
    **{name: ("BIGINT", signed(64)) for name in ["i64", "s64", "x64", "wrapped"]},
    **{name: ("INT UNSIGNED", [0, 2**32 - 1]) for name in ["u32", "y32"]},
    **{name: ("BIGINT UNSIGNED", [0, 2**64 - 1]) for name in ["u64", "y64"]},
    "f32": ("FLOAT", FLOATS),
    "f64": ("DOUBLE", DOUBLES),
    "words": ("STRING", TEXTS),
    "raw": ("BYTES", BYTES),
    "state": ("STRING", ["NEW", "PAID"]),
    "paidAt": ("TIMESTAMP", MOMENTS),
    "born": ("DATE", DAYS),
    "clock": ("TIME", TIMES),
    "name": (NAME, NAMES),
    "details": ("STRING", ["{}", '{"a":[1,0.5,null,true,{"b":"é"}]}']),
    "anything": ("STRING", ["null", '"text"', "[]"]),
}
REPEATED: dict[str, tuple[str, list[Any]]] = {
    "numbers": ("ARRAY<INT>", [[], signed(32)]),
    "names": (f"ARRAY<{NAME}>", [NAMES, []]),
    "ranks": (f"MAP<INT, {NAME}>", [{}, {-1: NAMES[0]}]),
}


def compile_messages() -> dict[str, Any]:
    """The classes of the messages in FILES."""
    with tempfile.TemporaryDirectory() as out:
        common = Path(date_pb2.__file__).parents[2]
        files = [f"{name}.proto" for name in set(FILES.values())]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{FOLDER}", f"-I{common}", f"--python_out={out}", *files], check=True)
        sys.path.append(out)
        return {message: getattr(importlib.import_module(f"{file}_pb2"), message) for message, file in FILES.items()}


def to_field(name: str, value: Any) -> Any:
    """A column's value as the library takes it."""
    match name:
        case "wrapped":
            return {"value": value}
        case "born":
            return {"year": value.year, "month": value.month, "day": value.day}
        case "clock":
            return {"hours": value.hour, "minutes": value.minute, "seconds": value.second, "nanos": value.microsecond * 1000}
        case "details":
            return json.loads(value)
        case "anything":
            return json_format.Parse(value, struct_pb2.Value())
        case "parts":
            return [to_fields(part) for part in value]
    return value


def to_fields(row: Row) -> Row:
    """The arguments of a message's constructor."""
    return {name: to_field(name, value) for name, value in row.items() if value is not None}


def make_cases() -> list[Case]:
    """All types, versions that gain and lose fields, values that are converted or refused, and an edition."""
    classes = compile_messages()

    def case(columns: str, values: list[Row], message: str = "All", **more: Any) -> Case:
        options = {"protobuf.descriptor": f"FOLDER/{FILES[message]}.proto", "protobuf.message": message}
        records = [classes[message](**to_fields(value)).SerializeToString().hex() for value in values]
        rows = {} if "given" in more else {"rows": values}
        return {"name": f"{message} as {columns[:60]}", "columns": columns, "options": options, "records": records, **rows, **more}

    def refused(columns: str, row: Row, error: str, message: str = "All") -> Case:
        return case(columns, [], message, given=[row], error=error)

    columns = ", ".join(f"{name} {sql}" for name, (sql, _) in (OPTIONAL | REPEATED).items())
    rows = matrix({name: [*values, None] for name, (_, values) in OPTIONAL.items()} | {name: own for name, (_, own) in REPEATED.items()})
    readings: list[Row] = [
        {"explicit": None, "implicit": 0, "numbers": [], "counts": {}, "unit": None},
        {"explicit": 0, "implicit": 1, "numbers": [1, 2], "counts": {"a": 1}, "unit": "NONE"},
    ]
    converted = {"i32": 2, "f32": 0.1, "f64": 1.25, "words": "7", "i64": 12, "numbers": [3]}
    return [
        case(columns, rows, writes=True),
        case(f"parts ARRAY<ROW<{columns}>>", [{"parts": rows[:3]}, {"parts": []}], "Outer", writes=True),
        case("explicit INT, implicit INT, numbers ARRAY<INT>, counts MAP<STRING, INT>, unit STRING", readings, "Reading", writes=True),
        case("name ROW<age DOUBLE, title STRING>", [{"name": NAMES[1]}], rows=[{"name": {"age": 0.0, "title": None}}]),
        case(
            "u64 BIGINT", [{"u64": 2**63}, {"u64": 1}], rows=[{"u64": 1}], bad=['0: column "u64": 9223372036854775808 does not fit BIGINT']
        ),
        case(
            "i32 DOUBLE, f32 DOUBLE, f64 DECIMAL(4, 2), words INT, i64 STRING, numbers INT",
            [converted],
            given=[converted | {"words": 7, "i64": "12", "numbers": 3}],
        ),
        refused("i32 DOUBLE", {"i32": 2.75}, 'column "i32": 2.75 does not fit INT'),
        refused("i64 DECIMAL(4, 2)", {"i64": 2.75}, 'column "i64": 2.75 does not fit BIGINT'),
        refused("f32 DOUBLE", {"f32": 1e300}, 'column "f32": 1e300 does not fit FLOAT'),
        refused("f64 BIGINT", {"f64": 2**53 + 1}, 'column "f64": 9007199254740993 does not fit DOUBLE'),
        refused("flag INT", {"flag": 2}, 'column "flag": 2 does not fit BOOLEAN'),
        refused("names ARRAY<ROW<age BIGINT>>", {"names": [{"age": 2**31}]}, 'column "names[].age": 2147483648 does not fit INT'),
        refused("name ROW<surname STRING>", {}, 'column "name.surname" has no field'),
        refused("details STRING", {"details": "[]"}, "'[]' cannot be written as google.protobuf.Struct"),
        refused("anything STRING", {"anything": "9007199254740993"}, "9007199254740993 is no double"),
        refused("card STRING, iban STRING", {"card": "a", "iban": "b"}, '"card" and "iban" both have a value in oneof', "Payment"),
        refused("id INT", {}, "field Key.id is required, and is NULL", "Key"),
    ]


if __name__ == "__main__":
    save("protobuf", make_cases())
