"""Starts everything that the drill runs on, and registers its cleanup."""

import json
import os
import random
import shutil
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import acls
from brokers import NODES, Brokers
from bucket import STORE, serve_bucket
from credentials import Credentials
from dashboard import Dashboard
from database import Database
from feed import Feed
from outputs import Output
from pipelines import PIPELINES, Pipeline
from servers import PORTS_PER_SERVER, Server
from system import ROOT, find_free_ports, repeating, wait_until


@dataclass(frozen=True)
class Options:
    program: Path
    seed: int
    events: list[str] | None
    rate: int
    partitions: int
    backlog: int
    memory_limit: str
    patience: int
    dead_seconds: int
    port: int | None
    keep: bool
    # The events need the defaults. An upgrade has more pipelines, and saves CPU time here.
    broker_nodes: tuple[int, ...] = NODES
    store: str = STORE
    dashboard_seconds: float = 2.0


def install_python_package(folder: Path) -> Path:
    """Installs the checkout's highwater_sql for the Python sink, and returns its directory. pip would pack the program into it."""
    packages = folder / "packages"
    shutil.copytree(ROOT / "python/highwater_sql", packages / "highwater_sql")
    metadata = packages / "highwater_sql-0.dist-info/METADATA"
    metadata.parent.mkdir()
    metadata.write_text("Name: highwater-sql\nVersion: 0\n")
    return packages


class Rig:
    def __init__(self, options: Options, folder: Path, cleanup: ExitStack, *, has_standing_pipelines: bool) -> None:
        self.options = options
        self.folder = folder
        self.random = random.Random(options.seed)
        port = options.port or find_free_ports(4 * PORTS_PER_SERVER)

        self.bucket = cleanup.enter_context(serve_bucket(folder))
        env = {"PATH": os.environ["PATH"], "HOME": str(folder), "PYTHONPATH": str(install_python_package(folder)), **self.bucket}
        self.brokers = Brokers(folder / "kafka", port, options.broker_nodes)
        cleanup.callback(self.brokers.kill)
        self.brokers.start()
        self.credentials = Credentials(self.brokers, folder / "secrets")
        acls.grant(self.brokers)

        flags = ["--secrets", str(self.credentials.folder), "--slots", "3", "--memory-limit", options.memory_limit]
        flags += ["--python", sys.executable]
        program = options.program.resolve()
        self.servers = [
            Server(name, program, folder, port + n * PORTS_PER_SERVER, env, flags, options.store) for n, name in enumerate("abc", start=1)
        ]
        for server in self.servers:
            cleanup.callback(server.kill)
            server.start()
            wait_until(f"server {server.name} is ready", server.is_ready)
        wait_until("the servers form a cluster", lambda: [node["status"] for node in self.get("nodes") or []] == ["ready"] * 3)

        self.feed = Feed(self.brokers, options.seed, options.rate, options.partitions)
        self.database = Database(self.feed)
        self.outputs = {pipeline.name: Output(self.brokers, pipeline) for pipeline in PIPELINES if has_standing_pipelines}
        self.dashboard = Dashboard(self.servers, self.feed, options.seed)
        self.peak_memory_bytes = 0
        tasks: list[tuple[Callable[[], None], float]] = [(self.sample_memory, 0.5)]
        if has_standing_pipelines:
            tasks.extend([(self.feed.send_due_orders, 1.0), (self.database.apply_new_orders, 1.0)])
            tasks.extend((output.read, 0.25) for output in self.outputs.values())
            tasks.extend((reader.refresh, options.dashboard_seconds) for reader in self.dashboard.readers)
        self.threads = [cleanup.enter_context(repeating(*task)) for task in tasks]

    def sample_memory(self) -> None:
        largest = max(server.memory_bytes() for server in self.servers)
        self.peak_memory_bytes = max(self.peak_memory_bytes, largest)

    def raise_thread_errors(self) -> None:
        for thread in self.threads:
            if thread.done():
                thread.result()

    def get(self, path: str) -> Any:
        """The response of the first server that answers, or None."""
        for server in filter(Server.is_running, self.servers):
            with suppress(OSError):
                return server.get(path)
        return None

    def command(self, *arguments: object) -> str:
        return next(filter(Server.is_running, self.servers), self.servers[0]).command(*arguments)

    def statuses(self) -> dict[str, Any]:
        return {status["name"]: status for status in self.get("pipelines") or []}

    def kafka_options(self) -> dict[str, str]:
        properties = {"bootstrap.servers": ",".join(self.brokers.tls_addresses), **self.credentials.properties(as_references=True)}
        return {"connector": "kafka", "format": "json", **{f"properties.{name}": value for name, value in properties.items()}}

    def write_definition(self, pipeline: Pipeline) -> Path:
        file = self.folder / f"{pipeline.name}.sql"
        file.write_text(pipeline.definition(self.kafka_options(), self.database.url))
        return file

    def dry_run(self, pipeline: Pipeline) -> Any:
        return json.loads(self.command("submit", self.write_definition(pipeline), "--dry-run", "--format", "json"))

    def submit(self, pipeline: Pipeline, *flags: str) -> None:
        self.command("submit", self.write_definition(pipeline), "--processes", pipeline.processes, *flags)
        self.outputs[pipeline.name].pipeline = pipeline
