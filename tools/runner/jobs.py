"""Runs test processes side by side, and measures the CPU time of each."""

import os
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tiers import Tier


@dataclass(frozen=True)
class Job:
    """One process, which runs one test or several that share a server."""

    name: str
    command: list[str]
    folder: Path
    tier: Tier
    tests: list[str]


@dataclass(frozen=True)
class Outcome:
    job: Job
    passed: bool
    output: str
    seconds: float
    # That of the process and of the children that it waited for, so without servers.
    cpu_seconds: float


def run_job(job: Job, timeout_seconds: float) -> Outcome:
    start = time.monotonic()
    # A pipe would stay open for as long as a server outlives its test.
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(job.command, cwd=job.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        timer = threading.Timer(timeout_seconds, process.kill)
        timer.start()
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        timer.cancel()
        log.seek(0)
        output = log.read().decode(errors="replace")
    seconds = time.monotonic() - start
    if process.returncode < 0:
        output += f"\nkilled by signal {-process.returncode} after {seconds:.0f} s; the time limit is {timeout_seconds:.0f} s"
    return Outcome(job, process.returncode == 0, output, seconds, usage.ru_utime + usage.ru_stime)


def run_all(jobs: list[Job], slots: int, timeout_seconds: float, report: Callable[[Outcome], None]) -> list[Outcome]:
    """Starts the jobs in their order, `slots` of them at a time."""

    def run(job: Job) -> Outcome:
        outcome = run_job(job, timeout_seconds)
        report(outcome)
        return outcome

    with ThreadPoolExecutor(slots) as pool:
        futures = [pool.submit(run, job) for job in jobs]
        try:
            return [future.result() for future in futures]
        finally:
            for future in futures:
                future.cancel()
