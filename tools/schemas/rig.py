"""A development broker, a pipeline that can be killed, and the readers of its copies."""

import json
import os
import re
import signal
import subprocess
import tempfile
import time
import unittest
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from deltalake import DeltaTable, QueryBuilder
from pyiceberg.table import StaticTable

Row = dict[str, Any]
TARGETS = ("iceberg", "delta", "postgres")
TIMEOUT = 180


class Rig(unittest.TestCase):
    program: Path
    postgres: str
    registry: str

    def setUp(self) -> None:
        # The workers of a killed pipeline may still write for a moment.
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self.name = f"t{uuid.uuid4().hex[:8]}"
        self.pipeline: subprocess.Popen[bytes] | None = None
        broker = self.spawn("broker.log", "dev", "broker", "--listen", "127.0.0.1:0")
        self.addCleanup(broker.wait)
        self.addCleanup(broker.kill)
        self.addCleanup(self.kill)
        self.brokers: str = self.wait_for(lambda: re.findall(r"127\.0\.0\.1:[1-9]\d*", self.log("broker.log"))[0])
        self.producer = Producer({"bootstrap.servers": self.brokers, "log_level": 0})
        self.admin = AdminClient({"bootstrap.servers": self.brokers, "log_level": 0})

    def spawn(self, log: str, *arguments: str) -> subprocess.Popen[bytes]:
        with (self.folder / log).open("ab") as output:
            command = [str(self.program), *arguments]
            return subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )

    def log(self, name: str = "run.log") -> str:
        return (self.folder / name).read_text()

    def create(self, topic: str, partitions: int = 1) -> None:
        self.admin.create_topics([NewTopic(topic, partitions)])[topic].result()

    def produce(self, topic: str, *records: tuple[Any, Any]) -> None:
        """A key or a value is bytes, None, or what is to be written as JSON."""
        for record in records:
            key, value = (part if part is None or isinstance(part, bytes) else json.dumps(part).encode() for part in record)
            self.producer.produce(topic, value, key)
        self.producer.flush()

    def kafka(self, options: str) -> str:
        return f"'connector' = 'kafka', 'properties.bootstrap.servers' = '{self.brokers}', {options}"

    def mirrors(self, options: str, targets: tuple[str, ...] = TARGETS) -> str:
        into = {
            "iceberg": "'catalog-type' = 'hadoop', 'warehouse' = 'lake', 'catalog-table' = '{table}', 'sink.rolling.interval' = '300 ms'",
            "delta": "'path' = 'delta/{table}', 'sink.rolling.interval' = '300 ms'",
            "postgres": f"'url' = '{self.postgres}', 'table-name' = '{self.name}.{{table}}'",
        }
        return "".join(
            f"CREATE MIRROR {name} FROM ({self.kafka(options)}) INTO ('connector' = '{name}', {into[name]});" for name in targets
        )

    def start(self, definition: str, *flags: str, interval: str = "300 ms") -> None:
        settings = f"SET 'pipeline.name' = '{self.name}'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '{interval}';"
        (self.folder / "p.sql").write_text(settings + definition)
        self.pipeline = self.spawn("run.log", "run", "p.sql", *flags)

    def stop(self) -> None:
        assert self.pipeline
        self.pipeline.send_signal(signal.SIGINT)
        self.pipeline.wait(TIMEOUT)
        self.pipeline = None

    def kill(self) -> None:
        if self.pipeline and self.pipeline.poll() is None:
            os.killpg(self.pipeline.pid, signal.SIGKILL)
            self.pipeline.wait()
        self.pipeline = None

    def run_once(self, definition: str) -> tuple[int, str]:
        (self.folder / "once.sql").write_text(definition)
        done = subprocess.run(
            [self.program, "run", "once.sql"], cwd=self.folder, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        return done.returncode, done.stdout + done.stderr

    def wait_for(self, attempt: Callable[[], Any]) -> Any:
        """Repeats `attempt` until it raises nothing."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                return attempt()
            except Exception as error:
                if time.monotonic() > deadline or (self.pipeline and self.pipeline.poll() is not None):
                    raise AssertionError(f"{error!r}\n{self.log()[-6000:]}") from error
            time.sleep(0.4)

    def sql(self, statement: str) -> str:
        return subprocess.run(["psql", self.postgres, "-qAtX", "-c", statement], capture_output=True, text=True, check=True).stdout

    def read(self, target: str, table: str) -> list[Row]:
        if target == "postgres":
            return [json.loads(line) for line in self.sql(f'SELECT to_jsonb(t) FROM {self.name}."{table}" t').splitlines()]
        if target == "delta":
            query = QueryBuilder().register("t", DeltaTable(self.folder / "delta" / table)).execute("SELECT * FROM t")
            return list(pa.table(query.read_all()).to_pylist())
        versions = self.folder.glob(f"lake/*/{table}/metadata/v*.metadata.json")
        newest = max(versions, key=lambda path: int(path.name[1:].split(".")[0]))
        return list(StaticTable.from_metadata(str(newest)).scan().to_arrow().to_pylist())

    def expect(self, table: str, rows: list[Row], targets: tuple[str, ...] = TARGETS) -> None:
        """Waits until each copy of `table` has these rows. A missing field stands for NULL."""

        def canonical(value: Any) -> Any:
            if isinstance(value, dict):
                return sorted((name, canonical(part)) for name, part in value.items() if part is not None)
            return float(value) if isinstance(value, int) else value

        def check(target: str) -> None:
            found, expected = (sorted(map(canonical, own), key=repr) for own in (self.read(target, table), rows))
            self.assertEqual(found, expected, target)

        for target in targets:
            self.wait_for(lambda target=target: check(target))  # type: ignore[misc]
