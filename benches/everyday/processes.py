"""Runs the contestants, each as a process of its own, and measures what they use."""

import json
import os
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any


class Failure(Exception):
    """A job has failed or given a wrong answer."""


@dataclass(frozen=True)
class Usage:
    """What a process and its children have used."""

    cpu_seconds: float
    peak_mib: float
    seconds: float


def median(runs: list[Usage]) -> Usage:
    return Usage(
        statistics.median(run.cpu_seconds for run in runs),
        statistics.median(run.peak_mib for run in runs),
        statistics.median(run.seconds for run in runs),
    )


def measure(command: list[str], folder: Path, timeout_seconds: int) -> Usage:
    log, start = folder / "log", time.monotonic()
    with log.open("w") as output:
        limited = ["timeout", "--foreground", "-k", "5", str(timeout_seconds), *command]
        process = subprocess.Popen(limited, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        _, status, usage = os.wait4(process.pid, 0)
    if os.waitstatus_to_exitcode(status) == 124:
        raise Failure(f"no end in {timeout_seconds} s: raise --timeout")
    if status:
        raise Failure(log.read_text().strip() or f"exit code {os.waitstatus_to_exitcode(status)}")
    return Usage(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, time.monotonic() - start)


def duckdb(sql: str) -> list[str]:
    """The command that prints the rows of the last statement as JSON.

    DuckDB is never imported here: the peak memory of a child begins at that of its parent.
    """
    program = "import duckdb, json, sys; print(json.dumps(duckdb.execute(sys.argv[1]).fetchall()))"
    return [sys.executable, "-c", program, f"SET enable_progress_bar = false; {sql}"]


def measure_duckdb(sql: str, folder: Path, timeout_seconds: int) -> Usage:
    """What DuckDB uses, without the time that Python takes to load it."""
    whole = measure(duckdb(sql), folder, timeout_seconds)
    start = measure(duckdb("SELECT 1"), folder, timeout_seconds)
    cpu_seconds = max(whole.cpu_seconds - start.cpu_seconds, 0.01)
    return Usage(cpu_seconds, whole.peak_mib, whole.seconds - start.seconds)


def ask_duckdb(sql: str, folder: Path) -> list[list[Any]]:
    done = subprocess.run(duckdb(sql), cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(f"DuckDB: {done.stderr.strip()}")
    rows: list[list[Any]] = json.loads(done.stdout.splitlines()[-1])
    return rows


def highwater(program: Path, file: str, workers: int) -> list[str]:
    return [str(program), "run", file, "--workers", str(workers), "--no-progress", "--log", "warn"]
