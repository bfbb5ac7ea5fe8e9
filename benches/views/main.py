"""The queries of a dashboard over one materialized view, through the PostgreSQL port: Highwater beside PostgreSQL."""

import argparse
import random
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
from arguments import positive
from processes import Failure

from servers import Server, highwater, postgres

Rows = list[tuple[Any, ...]]


@dataclass(frozen=True)
class Query:
    """Each execution gets another key: as a literal for `{key}`, and as a parameter of a prepared statement for `%s`."""

    name: str
    sql: str
    executions: int = 1


@dataclass(frozen=True)
class Measurement:
    """The mean times of an execution, and the answer of each."""

    cpu_ms: float
    latency_ms: float
    answers: list[Rows]


ANY_TEN = Query("limit 10", "SELECT * FROM accounts LIMIT 10", 200)
QUERIES = [
    ANY_TEN,
    Query("key, literal", "SELECT * FROM accounts WHERE id = {key}", 200),
    Query("key, parameter", "SELECT * FROM accounts WHERE id = %s", 200),
    Query("keys, new plan", "SELECT * FROM accounts WHERE id IN (1, {key}) ORDER BY id", 200),
    Query("count", "SELECT count(*) FROM accounts"),
    Query("filtered count", "SELECT count(*) FROM accounts WHERE cents > 50000 AND id <> {key}"),
    Query("20 groups", "SELECT region, count(*), sum(cents) FROM accounts GROUP BY region ORDER BY region"),
    Query("many groups", "SELECT cents, sum(id) FROM accounts GROUP BY cents ORDER BY 2 DESC, 1 LIMIT 10"),
    Query("top ten", "SELECT * FROM accounts ORDER BY cents DESC, id LIMIT 10"),
    Query("top ten, ties", "SELECT * FROM accounts ORDER BY region, id DESC LIMIT 10"),
]

HEADER = f"""{"":16}{" CPU ms ":-^30}  {" latency ms ":-^22}
{"query":<16}{"Highwater":>10}{"PostgreSQL":>12}{"ratio":>8}{"Highwater":>12}{"PostgreSQL":>12}"""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="benches/views/run.sh", description=__doc__)
    parser.add_argument("program", type=Path, help="an optimized build of highwater")
    parser.add_argument("--rows", type=positive, default=5_000_000, help="rows in the view (default %(default)s)")
    parser.add_argument("--runs", type=positive, default=3, help="runs of each query, after one to warm up (default %(default)s)")
    parser.add_argument("--timeout", type=positive, default=300, help="seconds to load the view (default %(default)s)")
    return parser.parse_args()


def measure(server: Server, query: Query, keys: list[int]) -> Measurement:
    def execute(key: int) -> Rows:
        if "%s" in query.sql:
            return list(server.connection.execute(query.sql, [key], prepare=True))
        return list(server.connection.execute(query.sql.format(key=key), prepare=False))

    # The first execution may build an index.
    execute(1)
    cpu_before = server.cpu_seconds()
    start = time.monotonic()
    answers = [execute(key) for key in keys]
    seconds = time.monotonic() - start
    return Measurement((server.cpu_seconds() - cpu_before) * 1000 / len(keys), seconds * 1000 / len(keys), answers)


def compare(query: Query, ours: Measurement, theirs: Measurement, oracle: Server) -> None:
    for answer, expected in zip(ours.answers, theirs.answers, strict=True):
        if query is ANY_TEN and len(answer) == len(expected):
            ids = [row[0] for row in answer]
            expected = list(oracle.connection.execute("SELECT * FROM accounts WHERE id = ANY(%s) ORDER BY id", [ids]))
        if answer != expected:
            raise Failure(f"{query.name}: Highwater answers {answer}, and PostgreSQL {expected}")


def main() -> None:
    given = parse_arguments()
    if not given.program.is_file():
        raise Failure(f"there is no program at {given.program}: cargo build --release")
    generator = random.Random(1)
    with (
        tempfile.TemporaryDirectory() as folder,
        highwater(given.program.resolve(), given.rows, Path(folder), given.timeout) as server,
        postgres(given.rows, Path(folder)) as oracle,
    ):
        server.wait_until_idle()
        print(HEADER)
        for query in QUERIES:
            keys = [generator.randint(1, given.rows) for _ in range(query.executions * given.runs)]
            ours = measure(server, query, keys)
            theirs = measure(oracle, query, keys)
            compare(query, ours, theirs, oracle)
            cpu = f"{ours.cpu_ms:10.2f}{theirs.cpu_ms:12.2f}{ours.cpu_ms / theirs.cpu_ms:8.2f}"
            print(f"{query.name:<16}{cpu}{ours.latency_ms:12.2f}{theirs.latency_ms:12.2f}")
    print(f"All answers over {given.rows:,} rows agree. Highwater's CPU time is that of its server and of the running pipeline.")


if __name__ == "__main__":
    try:
        main()
    except (Failure, psycopg.Error) as failure:
        sys.exit(f"error: {failure}")
