"""Tables of a lake: appending beside writing the same Parquet files alone, and upserts into a large table.

    python3 benches/lake/main.py PROGRAM [--rows N] [--keys N] [--runs N]

Each figure is of a whole process with one worker, by its CPU time. Tables are in a temporary directory, and their rows are counted after each run.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

COLUMNS = "id BIGINT, shop INT, amount BIGINT, placed TIMESTAMP(6), note STRING"
CHECKPOINTS = "SET 'pipeline.name' = 'lake'; SET 'checkpoint_store' = 'checkpoints';"
PARQUET = "'connector' = 'file', 'format' = 'parquet', 'path' = 'table/'"
ICEBERG = "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'table', 'catalog-table' = 't'"
DELTA = "'connector' = 'delta', 'path' = 'table'"


@dataclass
class Usage:
    cpu_seconds: float
    peak_mib: float


@dataclass
class Bench:
    program: Path
    folder: Path

    def run(self, sql: str) -> Usage:
        shutil.rmtree(self.folder / "checkpoints", ignore_errors=True)
        (self.folder / "pipeline.sql").write_text(sql)
        alone = ["--no-restart"] if CHECKPOINTS in sql else []
        command = [str(self.program), "run", "pipeline.sql", "--workers", "1", "--log", "warn", "--no-progress", *alone]
        _, status, usage = os.wait4(subprocess.Popen(command, cwd=self.folder).pid, 0)
        if status != 0:
            sys.exit(f"the run failed: {sql}")
        return Usage(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)

    def make_input(self, rows: int, ids: str) -> None:
        """Writes `rows` rows to input/, whose ids have the generator's options `ids`."""
        shutil.rmtree(self.folder / "input", ignore_errors=True)
        ranges = "'fields.shop.min' = '1', 'fields.shop.max' = '1000', 'fields.amount.min' = '1', 'fields.amount.max' = '100000'"
        self.run(
            f"CREATE TABLE g ({COLUMNS}) WITH ('connector' = 'datagen', 'number-of-rows' = '{rows}', 'fields.note.length' = '12', {ranges}, {ids});"
            f"CREATE TABLE i WITH ({PARQUET.replace('table/', 'input/')}) AS SELECT * FROM g;"
        )

    def copy_input(self, table: str, settings: str, key: str = "") -> Usage:
        source = f"CREATE TABLE i ({COLUMNS}) WITH ({PARQUET.replace('table/', 'input/')});"
        return self.run(f"{settings} {source} CREATE TABLE t ({COLUMNS}{key}) WITH ({table}); INSERT INTO t SELECT * FROM i;")

    def check_and_drop(self, table: str, rows: int) -> None:
        count = self.folder / "count"
        output = "CREATE TABLE c WITH ('connector' = 'file', 'path' = 'count', 'format' = 'csv')"
        self.run(f"CREATE TABLE t ({COLUMNS}) WITH ({table}); {output} AS SELECT count(id) AS n FROM t EMIT FINAL;")
        if int(count.read_text()) != rows:
            sys.exit(f"{table} has {count.read_text().strip()} rows instead of {rows}")
        count.unlink()
        shutil.rmtree(self.folder / "table")


def appends(bench: Bench, rows: int, runs: int) -> None:
    bench.make_input(rows, "'fields.id.kind' = 'sequence'")
    for delivery, settings in [("without checkpoints", ""), ("exactly once", CHECKPOINTS)]:
        seconds: dict[str, list[float]] = {PARQUET: [], ICEBERG: [], DELTA: []}
        for _ in range(runs):
            for table, measured in seconds.items():
                measured.append(bench.copy_input(table, settings).cpu_seconds)
                bench.check_and_drop(table, rows)
        for name, table in [("Iceberg", ICEBERG), ("Delta", DELTA)]:
            ratio = statistics.median(alone / own for alone, own in zip(seconds[PARQUET], seconds[table], strict=True))
            print(f"append to {name}, {delivery}: {rows / statistics.median(seconds[table]):,.0f} rows/CPU s, {ratio:.2f} of Parquet alone")


def upserts(bench: Bench, keys: int) -> None:
    """Loads the keys, and then replaces a fifth as many random ones in a new run. That first reads all keys again, as a run of one row does."""
    key = ", PRIMARY KEY (id) NOT ENFORCED"
    for name, table in [("Iceberg 2", ICEBERG), ("Iceberg 3", f"{ICEBERG}, 'format-version' = '3'"), ("Delta", DELTA)]:
        written = f"{table}, 'sink.rolling.interval' = '1 s'"
        random_ids = f"'fields.id.min' = '1', 'fields.id.max' = '{keys}'"
        new_ids = f"'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{keys}'"
        usages = []
        for rows, ids in [(keys, new_ids), (1, random_ids), (keys // 5, random_ids)]:
            bench.make_input(rows, ids)
            usages.append(bench.copy_input(written, CHECKPOINTS, key))
        new, start, replaced = usages
        print(f"{name}, new keys: {keys / new.cpu_seconds:,.0f} rows/CPU s, {new.peak_mib:,.0f} MiB")
        print(f"{name}, start of a run: {start.cpu_seconds:.1f} CPU s, {start.peak_mib:,.0f} MiB")
        rate = keys / 5 / (replaced.cpu_seconds - start.cpu_seconds)
        print(f"{name}, random keys after the start: {rate:,.0f} rows/CPU s, {replaced.peak_mib:,.0f} MiB", flush=True)
        bench.check_and_drop(table, keys)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--rows", type=int, default=10_000_000, help="rows to append")
    parser.add_argument("--keys", type=int, default=50_000_000, help="keys of the table that gets upserts")
    parser.add_argument("--runs", type=int, default=3, help="runs of each append")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(arguments.program.resolve(), Path(folder))
        appends(bench, arguments.rows, arguments.runs)
        upserts(bench, arguments.keys)


if __name__ == "__main__":
    main()
