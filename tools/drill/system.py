"""Commands, ports, threads and waiting, which all parts of the drill need."""

import random
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_SECONDS = 300
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class DrillError(Exception):
    """The drill cannot continue."""


def run(*command: object, cwd: Path | None = None, env: dict[str, str] | None = None) -> str:
    words = [str(word) for word in command]
    result = subprocess.run(words, cwd=cwd, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise DrillError(f"`{' '.join(words)}` exited with code {result.returncode}:\n{result.stderr}")
    return result.stdout


def becomes_true(condition: Callable[[], object], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(1)
    return True


def wait_until(description: str, condition: Callable[[], object]) -> None:
    if not becomes_true(condition, TIMEOUT_SECONDS):
        raise DrillError(f"timed out after {TIMEOUT_SECONDS} s of waiting until {description}")


@contextmanager
def repeating(action: Callable[[], None], interval_seconds: float) -> Iterator[Future[None]]:
    """Calls `action` repeatedly on a thread. The future completes early only if `action` raises an exception."""
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(interval_seconds):
            action()

    with ThreadPoolExecutor(1) as executor:
        try:
            yield executor.submit(repeat)
        finally:
            stopped.set()


def find_free_ports(count: int) -> int:
    """Returns the first of `count` free ports. They are below the ephemeral range, so no connection takes that of a stopped server."""
    for first in random.sample(range(10000, 32000, count), 100):
        try:
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return first
    raise DrillError(f"found no {count} consecutive free ports")
