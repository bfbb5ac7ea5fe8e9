"""The size of a table's log after a month of scattered upserts: 100 random keys a minute, over 365 partitions, from two workers.

    python3 benches/lake/scattered.py PROGRAM [--commits N] [--rows-per-partition N] [--formats NAME...]

Each commit stands for a minute. Rates are measured over the second half of the commits, and extrapolated by the default retentions:

- Delta keeps 30 days of commits. A checkpoint grows by its tombstones for 7 days, and is counted at that size throughout. The log has
  a checkpoint for each earlier day, and one for every 100 versions of the last day.
- Iceberg keeps a day of manifests and manifest lists, and 11 versions of its metadata file, which grows by its snapshots for a day.
"""

import argparse
import json
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from main import CHECKPOINTS, COLUMNS, DELTA, ICEBERG

FORMATS = {"delta": DELTA, "iceberg2": ICEBERG, "iceberg3": f"{ICEBERG}, 'format-version' = '3'"}
PARTITIONS = 365
DAY = 24 * 60


@dataclass
class Sizes:
    """A table's files at one moment. Its state is Delta's newest checkpoint or Iceberg's newest metadata file."""

    versions: int
    commit_bytes: int
    data_files: int
    state_version: int
    state_bytes: int


def version_of(path: Path) -> int:
    return int(path.name.lstrip("v").split(".")[0])


def measure(table: Path) -> Sizes:
    delta_commits = list(table.glob("_delta_log/*.json"))
    state = max([*table.glob("_delta_log/*.checkpoint.parquet"), *table.rglob("v*.metadata.json")], key=version_of)
    commit_bytes = sum(path.stat().st_size for path in delta_commits or table.rglob("*.avro"))
    data_files = sum("highwater-" in str(path.relative_to(table)) and path.suffix != ".avro" for path in table.rglob("*.*"))
    return Sizes(len(delta_commits) or version_of(state), commit_bytes, data_files, version_of(state), state.stat().st_size)


def count_commits(table: Path) -> int:
    """The number of commits that have changed rows."""
    if versions := list(table.glob("default_database/t/metadata/v*.metadata.json")):
        summaries = [snapshot["summary"] for snapshot in json.loads(max(versions, key=version_of).read_text()).get("snapshots", [])]
        return sum(summary["operation"] != "replace" and "added-records" in summary for summary in summaries)
    return sum(b'"dataChange":true' in path.read_bytes() for path in table.glob("_delta_log/*.json"))


def run_commits(program: Path, folder: Path, options: str, keys: int, commits: int) -> tuple[Sizes, Sizes]:
    """Loads the keys and updates them. Returns the sizes after half of the commits, and after all."""
    chance = random.Random(1)

    def feed(ids: Iterable[int]) -> None:
        rows = (
            f"{key},{key % PARTITIONS},{chance.randrange(100_000)},2025-01-01 12:{chance.randrange(60):02}:00,{chance.randbytes(6).hex()}\n"
            for key in ids
        )
        with (folder / "input.csv").open("a") as file:
            file.write("".join(rows))

    def start(settings: str, follow: str, interval: str) -> subprocess.Popen[bytes]:
        (folder / "pipeline.sql").write_text(
            f"""{settings}
            CREATE TABLE i ({COLUMNS}) WITH ('connector' = 'file', 'path' = 'input.csv', 'format' = 'csv', 'scan.follow' = '{follow}');
            CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id) NOT ENFORCED) PARTITIONED BY (shop)
            WITH ({options}, 'sink.rolling.interval' = '{interval}');
            INSERT INTO t SELECT * FROM i;"""
        )
        return subprocess.Popen([str(program), "run", "pipeline.sql", "--workers", "2", "--log", "warn", "--no-progress"], cwd=folder)

    feed(range(keys))
    if start("", follow="false", interval="off").wait() != 0:
        sys.exit("the load failed")
    (folder / "input.csv").write_text("")
    process = start(f"{CHECKPOINTS} SET 'checkpoint_interval' = '100 ms';", follow="true", interval="100 ms")
    table = folder / "table"
    sizes = []
    try:
        for _ in range(2):
            for _ in range(commits // 2):
                before = count_commits(table)
                feed(chance.sample(range(keys), 100))
                while count_commits(table) == before:
                    if process.poll() is not None:
                        sys.exit("the run failed")
                    time.sleep(0.2)
            # The commit's checkpoint and compaction follow it.
            time.sleep(3)
            sizes.append(measure(table))
    finally:
        process.send_signal(signal.SIGINT)
        process.wait()
    return sizes[0], sizes[1]


def report(name: str, first: Sizes, last: Sizes, minutes: int) -> None:
    versions = (last.versions - first.versions) / minutes
    commit_bytes = (last.commit_bytes - first.commit_bytes) / minutes
    growth = (last.state_bytes - first.state_bytes) / (last.state_version - first.state_version) * versions
    commit_days, growth_days, states = (30, 7, 30 + versions * DAY / 100) if name == "delta" else (1, 1, 11)
    state_bytes = last.state_bytes + growth * growth_days * DAY
    commits_gb = commit_bytes * commit_days * DAY / 1e9
    print(
        f"{name}: {(last.data_files - first.data_files) / minutes:.0f} files and {commit_bytes / 1e3:.0f} kB of log a minute; "
        f"after a month {commits_gb:.2f} GB of commits + {states:.0f} states of {state_bytes / 1e6:.1f} MB "
        f"= {commits_gb + states * state_bytes / 1e9:.2f} GB",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--commits", type=int, default=120, help="at least 20, so that each half has a checkpoint")
    parser.add_argument("--rows-per-partition", type=int, default=100)
    parser.add_argument("--formats", nargs="+", choices=FORMATS, default=list(FORMATS))
    arguments = parser.parse_args()
    keys = PARTITIONS * arguments.rows_per_partition
    for name in arguments.formats:
        with tempfile.TemporaryDirectory() as folder:
            first, last = run_commits(arguments.program.resolve(), Path(folder), FORMATS[name], keys, arguments.commits)
        report(name, first, last, arguments.commits // 2)


if __name__ == "__main__":
    main()
