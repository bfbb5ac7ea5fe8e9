"""Two servers with a bucket and a development broker, which run one pipeline."""

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
from bucket import serve_bucket
from confluent_kafka.admin import AdminClient, NewTopic
from servers import PORTS_PER_SERVER, Server
from system import DrillError, becomes_true, wait_until

PIPELINE = "job"
PORTS = 2 * PORTS_PER_SERVER + 1


@dataclass
class Cluster:
    servers: list[Server]
    broker: str
    folder: Path
    timeout_seconds: int

    def any_server(self) -> Server:
        return next(server for server in self.servers if server.is_running())

    def pipeline(self) -> Any:
        # The pipeline's own resource reads its log from the bucket, so polling that would disturb the measurement.
        (summary,) = self.any_server().get("pipelines")
        if summary["status"] == "failed":
            raise DrillError(summary["error"]["detail"])
        return summary

    def host(self) -> Server:
        """The server that runs the pipeline."""
        node = self.pipeline()["node"]
        return next(server for server in self.servers if server.name == node)

    def submit(self, definition: str, *flags: str) -> None:
        (self.folder / f"{PIPELINE}.sql").write_text(definition)
        self.any_server().command("submit", f"{PIPELINE}.sql", "--wait", f"--timeout={self.timeout_seconds}s", *flags)

    def query(self, sql: str) -> list[Any]:
        """The rows of a query, or none while no server can answer it."""
        for server in self.servers:
            url = f"postgresql://bench@127.0.0.1:{server.postgres_port}/{PIPELINE}"
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=True) as connection:
                return list(connection.execute(sql))
        return []

    def wait_until(self, description: str, condition: Callable[[], object]) -> None:
        if not becomes_true(lambda: self.pipeline() and condition(), self.timeout_seconds):
            raise DrillError(f"waited {self.timeout_seconds} s until {description}")


def start(server: Server) -> None:
    server.start()
    wait_until(f"server {server.name} is ready", server.is_ready)


@contextmanager
def started(program: Path, folder: Path, port: int, timeout_seconds: int) -> Iterator[Cluster]:
    with ExitStack() as stack:
        env = {**os.environ, **stack.enter_context(serve_bucket(folder))}
        address = f"127.0.0.1:{port + PORTS - 1}"
        log = stack.enter_context((folder / "broker.log").open("w"))
        broker = stack.enter_context(subprocess.Popen([program, "dev", "broker", "--listen", address], cwd=folder, stdout=log, stderr=log))
        stack.callback(broker.kill)
        flags = ["--slots=4", "--rebalance-after=off"]
        servers = [Server(name, program, folder, port + index * PORTS_PER_SERVER, env, flags) for index, name in enumerate("ab")]
        for server in servers:
            stack.callback(server.kill)
            start(server)
        admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
        for created in admin.create_topics([NewTopic("probes", 2), NewTopic("results", 1), NewTopic("stamped", 1)]).values():
            created.result()
        yield Cluster(servers, address, folder, timeout_seconds)
