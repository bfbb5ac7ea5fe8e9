"""Runs a process, and reads the CPU time of its threads from Linux's scheduler while it runs."""

import os
import re
import statistics
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from processes import Failure

SAMPLE_SECONDS = 0.03


@dataclass(frozen=True)
class Thread:
    name: str
    cpu_seconds: float

    @property
    def kind(self) -> str:
        """Its name without the number of its worker."""
        return re.sub(r"\d+", "", self.name)


@dataclass(frozen=True)
class Profile:
    """A run without its main thread, which only plans the query and prints results."""

    cpu_seconds: float
    threads: list[Thread]
    most_threads: int

    def bottleneck(self, workers: int) -> Thread:
        """The thread whose work exceeds that of its peers by most, with that excess. A thread has peers if most workers have one."""
        by_kind: dict[str, list[float]] = {}
        for thread in self.threads:
            by_kind.setdefault(thread.kind, []).append(thread.cpu_seconds)
        usual = {kind: statistics.median(sorted(times + [0.0] * workers, reverse=True)[:workers]) for kind, times in by_kind.items()}
        excesses = [Thread(thread.name, thread.cpu_seconds - usual[thread.kind]) for thread in self.threads]
        return max(excesses, key=lambda thread: thread.cpu_seconds)


def sample(pid: int, threads: dict[int, Thread]) -> int:
    """Updates `threads`, and returns the number of those that exist now."""
    tasks = list(Path(f"/proc/{pid}/task").glob("*"))
    for task in tasks:
        # The thread may have ended meanwhile.
        with suppress(OSError, IndexError):
            nanoseconds = int((task / "schedstat").read_text().split()[0])
            threads[int(task.name)] = Thread((task / "comm").read_text().strip(), nanoseconds / 1e9)
    return len(tasks)


def profile(command: list[str], folder: Path, timeout_seconds: int) -> Profile:
    """Runs `command` with the files `in`, `out` and `log` of `folder` as its standard streams."""
    threads: dict[int, Thread] = {}
    most_threads = 0
    deadline = time.monotonic() + timeout_seconds
    with (folder / "in").open() as stdin, (folder / "out").open("w") as stdout, (folder / "log").open("w") as stderr:
        process = subprocess.Popen(command, cwd=folder, stdin=stdin, stdout=stdout, stderr=stderr)
    while True:
        most_threads = max(most_threads, sample(process.pid, threads))
        ended, status, usage = os.wait4(process.pid, os.WNOHANG)
        if ended:
            break
        if time.monotonic() > deadline:
            process.kill()
            raise Failure(f"no end in {timeout_seconds} s: raise --timeout")
        time.sleep(SAMPLE_SECONDS)

    if status:
        raise Failure((folder / "log").read_text().strip() or f"exit code {os.waitstatus_to_exitcode(status)}")
    main = threads.pop(process.pid)
    return Profile(usage.ru_utime + usage.ru_stime - main.cpu_seconds, list(threads.values()), most_threads)
