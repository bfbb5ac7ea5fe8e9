"""Times a job in Highwater and in DuckDB, and compares their answers.

A job is a file in jobs/: Highwater's query, a line `-- duckdb`, and the same question in DuckDB's SQL, unless the
text is the same. Both write their result as Parquet. Comments at the top choose otherwise:

    -- jsonl      the result is written as JSON lines
    -- updating   the result changes: it is timed with its changes thrown away, and checked by adding them up
    -- flink      the query is in Flink's dialect
"""

import shutil
from dataclasses import dataclass
from pathlib import Path

import tables
from processes import Failure, Usage, ask_duckdb, highwater, measure, measure_duckdb, median


@dataclass(frozen=True)
class Setup:
    program: Path
    data: Path
    workers: int
    runs: int
    timeout_seconds: int
    live: bool


@dataclass(frozen=True)
class Outcome:
    highwater: Usage
    duckdb: Usage

    @property
    def ratio(self) -> float:
        return self.duckdb.cpu_seconds / self.highwater.cpu_seconds


class Job:
    def __init__(self, file: Path) -> None:
        text = file.read_text()
        ours, _, theirs = text.partition("\n-- duckdb\n")
        self.query = ours.strip()
        self.duckdb_query = theirs.strip() or self.query
        self.is_updating = "-- updating" in text
        self.format = "json" if "-- jsonl" in text else "parquet"
        self.dialect = "flink" if "-- flink" in text else "highwater"

    def pipeline(self, setup: Setup, sink: str) -> str:
        text = f"SET 'unbounded_state' = 'true'; SET 'dialect' = '{self.dialect}';\n"
        if setup.live:
            text += "SET 'tick' = '1000 rows'; SET 'pipeline.name' = 'everyday'; SET 'checkpoint_store' = 'store';\n"
        text += "".join(table.in_highwater(setup.data, one_split=setup.live) for table in tables.read_by(self.query))
        return f"{text}CREATE TABLE result WITH ({sink}) AS\n{self.query}\n;"

    def duckdb_script(self, setup: Setup) -> str:
        views = "".join(table.in_duckdb(setup.data) for table in tables.read_by(self.duckdb_query))
        settings = f"SET threads = {setup.workers}; SET preserve_insertion_order = false;"
        return f"{settings} {views} COPY ({self.duckdb_query}\n) TO 'expected' (FORMAT {self.format})"


def files(output_format: str) -> str:
    return f"'connector' = 'file', 'path' = 'out/', 'format' = '{output_format}'"


def run_highwater(job: Job, setup: Setup, sink: str, folder: Path) -> Usage:
    for earlier in ["store", "out"]:
        shutil.rmtree(folder / earlier, ignore_errors=True)
    (folder / "job.sql").write_text(job.pipeline(setup, sink))
    return measure(highwater(setup.program, "job.sql", setup.workers), folder, setup.timeout_seconds)


def run_duckdb(job: Job, setup: Setup, folder: Path) -> Usage:
    return measure_duckdb(job.duckdb_script(setup), folder, setup.timeout_seconds)


def check_answer(job: Job, setup: Setup, folder: Path) -> None:
    read = "read_parquet" if job.format == "parquet" else "read_ndjson"
    found, expected = f"FROM {read}('out/*')", f"FROM {read}('expected')"
    if job.is_updating:
        run_highwater(job, setup, files("debezium-json"), folder)
        columns = ", ".join(f'"{name}" {kind}' for name, kind, *_ in ask_duckdb(f"DESCRIBE {expected}", folder))
        found = tables.added_up("'out/*'", columns)
    different = f"({found} EXCEPT ALL {expected}) UNION ALL ({expected} EXCEPT ALL {found})"
    [[rows, wrong]] = ask_duckdb(f"SELECT (SELECT count(*) {expected}), (SELECT count(*) FROM ({different}))", folder)
    if wrong or not rows:
        raise Failure(f"wrong answer: {wrong} rows differ, and DuckDB has {rows}")


def race(job: Job, setup: Setup, folder: Path) -> Outcome:
    sink = "'connector' = 'blackhole'" if job.is_updating else files(job.format)
    # in turns, so that both see the same load on the machine
    pairs = [(run_highwater(job, setup, sink, folder), run_duckdb(job, setup, folder)) for _ in range(setup.runs)]
    check_answer(job, setup, folder)
    return Outcome(median([ours for ours, _ in pairs]), median([theirs for _, theirs in pairs]))
