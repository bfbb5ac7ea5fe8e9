"""Spark, which maintains the Iceberg and Delta copies while they are written, and reads them."""

import json
import random
import subprocess
import threading
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from rows import read_rows

FORMATS = ("iceberg", "delta")


class SparkError(Exception):
    pass


class Spark:
    """One JVM, which ends with this process."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.log = (folder / "spark.log").open("a")
        command = [Path(__file__).resolve().parent.parent / "spark/run.sh", folder / "iceberg"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, text=True)
        self.succeeded: Counter[str] = Counter()
        self.run("SELECT 1")

    def run(self, sql: str) -> list[list[Any]]:
        assert self.process.stdin and self.process.stdout
        print(sql, file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError(f"Spark has ended. See {self.log.name}")
        print(sql, line.strip()[:500], file=self.log, flush=True)
        answer = json.loads(line)
        if "error" in answer:
            raise SparkError(answer["error"])
        rows: list[list[Any]] = answer["rows"]
        return rows

    def name(self, kind: str, table: str) -> str:
        return f"lake.site.{table}" if kind == "iceberg" else f"delta.`{self.folder}/delta/{table}`"

    def maintain(self, table: str, retention_seconds: int) -> None:
        """Compacts and expires both copies of a table. Any statement may lose against a commit of the mirror."""
        cutoff = datetime.now(UTC) - timedelta(seconds=retention_seconds)
        procedures = {
            "rewrite_data_files": ", options => map('rewrite-all', 'true')",
            "rewrite_manifests": "",
            "expire_snapshots": f", older_than => TIMESTAMP '{cutoff}', retain_last => 10",
        }
        statements = {name: f"CALL lake.system.{name}(table => 'site.{table}'{more})" for name, more in procedures.items()}
        statements |= {name: f"{name} {self.name('delta', table)}" for name in ("OPTIMIZE", "VACUUM")}
        for name, sql in statements.items():
            self.succeeded[name] += 0
            with suppress(SparkError):
                self.run(sql)
                self.succeeded[name] += 1

    def maintain_until(self, stop: threading.Event, tables: list[str], retention_seconds: int, chance: random.Random) -> None:
        while not stop.wait(5):
            if tables:
                self.maintain(chance.choice(tables), retention_seconds)

    def equals_source(self, kind: str, table: str) -> bool:
        columns, rows = read_rows("default", table)
        expected = json.loads(json.dumps(list(rows.elements()), default=str))
        with suppress(SparkError):
            found = self.run(f"SELECT `{'`, `'.join(columns)}` FROM {self.name(kind, table)}")
            return Counter(map(tuple, found)) == Counter(map(tuple, expected))
        return False
