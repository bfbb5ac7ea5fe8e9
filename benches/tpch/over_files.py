"""Times one computation of a query over Parquet files."""

import shutil
from pathlib import Path

from beside_duckdb import Outcome, Setup, files
from processes import highwater, measure, measure_duckdb, median
from tables import Table

from workload import Query, check_answer


def race(query: Query, setup: Setup, folder: Path) -> Outcome:
    tables = [Table(table.name, table.file.name, "parquet", table.columns) for table in query.tables]
    sources = "".join(table.in_highwater(setup.data, one_split=False) for table in tables)
    (folder / "job.sql").write_text(f"{sources}CREATE TABLE result WITH ({files('json')}) AS {query.sql} EMIT FINAL;")
    ours, theirs = [], []
    for _ in range(setup.runs):
        shutil.rmtree(folder / "out", ignore_errors=True)
        ours.append(measure(highwater(setup.program, "job.sql", setup.workers), folder, setup.timeout_seconds))
        theirs.append(measure_duckdb(query.duckdb_script(setup.workers), folder, setup.timeout_seconds))
        check_answer([line for file in folder.glob("out/*") for line in file.read_text().splitlines()], folder)
    return Outcome(median(ours), median(theirs))
