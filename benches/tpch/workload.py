"""The tables, queries and reference answers, all of which come from DuckDB's TPC-H extension."""

import json
import math
import re
from dataclasses import dataclass
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

from processes import Failure, ask_duckdb
from tables import quoted

PRIMARY_KEYS = {
    "region": "r_regionkey",
    "nation": "n_nationkey",
    "supplier": "s_suppkey",
    "customer": "c_custkey",
    "part": "p_partkey",
    "partsupp": "ps_partkey, ps_suppkey",
    "orders": "o_orderkey",
    "lineitem": "l_orderkey, l_linenumber",
}


@dataclass(frozen=True)
class Table:
    name: str
    columns: str
    rows: int
    file: Path


@dataclass(frozen=True)
class Query:
    sql: str
    tables: list[Table]

    def duckdb_script(self, workers: int, folder: Path | None = None) -> str:
        """Writes the answer to `expected`. The tables are read from `folder`, if it is given."""
        files = {table.name: folder / table.file.name if folder else table.file for table in self.tables}
        views = "".join(f"CREATE VIEW {name} AS FROM {quoted(file)};" for name, file in files.items())
        return f"SET threads = {workers}; {views} COPY ({self.sql}) TO 'expected' (FORMAT json)"


def generate(data: Path, scale: float) -> dict[int, Query]:
    """The queries by their numbers. Their tables are written to `data` once."""
    package = Path(str(distribution("duckdb-extension-tpch").locate_file("duckdb_extension_tpch")))
    load = f"LOAD {quoted(next(package.rglob('tpch.duckdb_extension')))};"
    catalog = data / "catalog.json"
    if not catalog.exists():
        data.mkdir(parents=True, exist_ok=True)
        copies = "".join(f"COPY {name} TO '{name}.parquet';" for name in PRIMARY_KEYS)
        describe = """SELECT table_name, string_agg(column_name || ' ' || data_type, ', ' ORDER BY column_index), estimated_size
          FROM duckdb_tables() JOIN duckdb_columns() USING (table_name) GROUP BY ALL ORDER BY estimated_size"""
        catalog.write_text(json.dumps(ask_duckdb(f"{load} CALL dbgen(sf = {scale}); {copies} {describe}", data)))
    tables = [Table(name, columns, rows, data / f"{name}.parquet") for name, columns, rows in json.loads(catalog.read_text())]
    return {
        number: Query(sql.strip().removesuffix(";"), [table for table in tables if re.search(rf"\b{table.name}\b", sql)])
        for number, sql in ask_duckdb(f"{load} FROM tpch_queries()", data)
    }


def parse_rows(lines: list[str]) -> list[list[Any]]:
    return [list(json.loads(line, parse_int=float).values()) for line in lines]


def is_equal(ours: Any, theirs: Any) -> bool:
    if isinstance(ours, float) and isinstance(theirs, float):
        # a quotient is a DECIMAL with six places in Highwater, and a DOUBLE in DuckDB
        return math.isclose(ours, theirs, rel_tol=1e-14, abs_tol=1e-6)
    return bool(ours == theirs)


def check_answer(lines: list[str], folder: Path) -> None:
    """Compares JSON lines with DuckDB's last answer in `folder`, in any order."""
    found = sorted(parse_rows(lines))
    expected = sorted(parse_rows((folder / "expected").read_text().splitlines()))
    if len(found) != len(expected):
        raise Failure(f"wrong answer: {len(found)} rows, and DuckDB has {len(expected)}")
    for ours, theirs in zip(found, expected):
        if len(ours) != len(theirs) or not all(map(is_equal, ours, theirs)):
            raise Failure(f"wrong answer: {ours}, and DuckDB has {theirs}")
