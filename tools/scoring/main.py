"""Tests, submits, retrains, rolls back and kills the example in FOLDER/project, and checks the model of each row. check.sh runs this."""

import contextlib
import itertools
import math
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import highwater_sql as hw
import httpx
import joblib

FOLDER = Path(sys.argv[1])
PROJECT = FOLDER / "project"
DEFINITION = PROJECT / "scoring.sql"
BALLAST_BYTES = 200_000_000
ROWS_PER_STEP = 30
TIMEOUT_SECONDS = 600


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


def wait_for(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(httpx.HTTPError, hw.UnavailableError):
            if holds():
                return
        time.sleep(1)
    raise TimeoutError("".join(log.read_text()[-3000:] for log in FOLDER.glob("*.log")))


def children_of(pid: int) -> list[int]:
    return [int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]


class Trial:
    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self.cleanup = cleanup
        self.ports = {name: free_port() for name in ["feed", "search", "a", "b"]}
        self.pids: dict[str, int] = {}
        self.models: dict[str, Any] = {}
        self.client = hw.Client(self.url("a"))

    def url(self, service: str) -> str:
        return f"http://127.0.0.1:{self.ports[service]}"

    def start(self, name: str, *command: object) -> None:
        with (FOLDER / f"{name}.log").open("a") as log:
            process = self.cleanup.enter_context(subprocess.Popen(list(map(str, command)), stdout=log, stderr=log))
        self.cleanup.callback(process.terminate)
        self.pids[name] = process.pid

    def start_services(self) -> None:
        self.start("search", "tools/feeds/opensearch.sh", self.ports["search"], FOLDER / "search")
        self.start("feed", sys.executable, PROJECT / "feed.py", "--port", self.ports["feed"])
        for node in "ab":
            places = ["--dir", FOLDER / node, "--store", FOLDER / "store", "--python", sys.executable]
            self.start(node, hw.program(), "server", "--name", node, "--port", self.ports[node], "--rebalance-after", "off", *places)
        wait_for(lambda: all(httpx.get(self.url(service)).is_success for service in ["search", "a", "b"]))

    def train(self, name: str, threshold: int) -> None:
        subprocess.run([sys.executable, "train.py", name, f"--threshold={threshold}"], cwd=PROJECT, check=True)
        _, self.models[name] = joblib.load(PROJECT / "risk/model.joblib")

    def rows(self) -> list[dict[str, Any]]:
        httpx.post(f"{self.url('search')}/_refresh", timeout=60).raise_for_status()
        found = httpx.get(f"{self.url('search')}/scores*/_search?size=10000", timeout=60).raise_for_status().json()
        return sorted((hit["_source"] for hit in found["hits"]["hits"]), key=lambda row: row["id"])

    def expect(self, step: str, *history: str) -> None:
        """Waits for more rows. All rows must be there once, and have been scored by the models of `history` in that order."""
        before = len(self.rows())
        wait_for(lambda: sum(row["model"] == history[-1] for row in self.rows()[before:]) >= ROWS_PER_STEP)
        rows = self.rows()
        runs = [(name, len(list(run))) for name, run in itertools.groupby(row["model"] for row in rows)]
        print(f"{step}: {runs}")
        assert tuple(name for name, _ in runs) == history
        assert [row["id"] for row in rows] == list(range(1, len(rows) + 1))
        for row in rows:
            [[_, risk]] = self.models[row["model"]].predict_proba([[math.log1p(row["cents"]), row["abroad"]]])
            assert math.isclose(row["risk"], risk), row

    def kill(self, *, with_node: bool) -> None:
        """Kills the pipeline's process, and waits until another one has committed a checkpoint."""
        before = self.client.describe("scoring")
        if with_node:
            self.client = hw.Client(self.url("b" if before["node"] == "a" else "a"))
        server = self.pids[before["node"]]
        for pid in [server] * with_node + children_of(server):
            os.kill(pid, signal.SIGKILL)

        def has_recovered() -> bool:
            now = self.client.describe("scoring")
            return bool(now["attempt"] > before["attempt"] and now["checkpoint"] > now["attempts"][0]["after_checkpoint"])

        wait_for(has_recovered)

    def run(self) -> None:
        text = DEFINITION.read_text()
        DEFINITION.write_text(text.replace(":8700'", f":{self.ports['feed']}'").replace(":9200'", f":{self.ports['search']}'"))
        self.train("first", 50_000)
        subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=PROJECT, check=True)
        self.start_services()
        self.client.submit(DEFINITION, wait=True)
        self.expect("submitted", "first")

        self.train("second", 20_000)
        self.models["second"].ballast = os.urandom(BALLAST_BYTES)
        joblib.dump(("second", self.models["second"]), PROJECT / "risk/model.joblib")
        self.client.submit(DEFINITION, wait=True)
        self.expect("retrained, with 200 MB", "first", "second")

        self.train("never submitted", 5000)
        self.kill(with_node=True)
        self.expect("node killed", "first", "second")
        self.client.rollback("scoring", wait=True)
        self.expect("rolled back", "first", "second", "first")
        self.kill(with_node=False)
        self.expect("process killed", "first", "second", "first")


with contextlib.ExitStack() as stack:
    Trial(stack).run()
