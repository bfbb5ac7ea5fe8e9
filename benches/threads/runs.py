"""Runs jobs over the topics of a development broker, and reads their results back."""

import socket
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from processes import Failure, highwater
from tables import quoted

from jobs import Input, Job
from sampling import Profile, profile

PARTITIONS = 16
BOUNDED = ", 'scan.bounded.mode' = 'latest-offset'"


@dataclass(frozen=True)
class Bench:
    program: Path
    broker: str
    epoch_rows: int
    timeout_seconds: int

    def topic(self, name: str, options: str = "") -> str:
        return f"WITH ('connector' = 'kafka', 'properties.bootstrap.servers' = '{self.broker}', 'topic' = '{name}', 'format' = 'json'{options})"

    def execute(self, text: str, folder: Path, workers: int = 1, questions: str = "") -> Profile:
        (folder / "job.sql").write_text(text)
        (folder / "in").write_text(questions)
        # Without --no-restart, the workers would run in a child process.
        command = highwater(self.program, "job.sql", workers) + ["--ask" if questions else "--no-restart"]
        return profile(command, folder, self.timeout_seconds)

    def load(self, table: Input, data: Path) -> None:
        file = f"WITH ('connector' = 'file', 'path' = {quoted(data / f'{table.name}.parquet')}, 'format' = 'parquet')"
        topic = self.topic(table.name, f", 'key.fields' = '{table.key}', 'key.format' = 'json'")
        text = f"CREATE TABLE i ({table.columns}) {file}; CREATE TABLE o ({table.columns}) {topic}; INSERT INTO o SELECT * FROM i;"
        with tempfile.TemporaryDirectory() as folder:
            self.execute(text, Path(folder))

    def target(self, job: Job, name: str, options: str = "") -> str:
        columns = job.columns + (f", PRIMARY KEY ({job.key}) NOT ENFORCED" if job.key else "")
        # Lakes commit as often as they can, as they do in a long run.
        lake = "'sink.rolling.interval' = '10 ms')"
        clauses = {
            "topic": self.topic(name, options),
            "delta": f"WITH ('connector' = 'delta', 'path' = 'lake', {lake}",
            "delta-by-day": f"PARTITIONED BY (day) WITH ('connector' = 'delta', 'path' = 'lake', {lake}",
            "iceberg": f"WITH ('connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'lake', 'catalog-database' = 'd', {lake}",
        }
        return f"CREATE TABLE results ({columns}) {clauses[job.target]};"

    def run(self, job: Job, workers: int) -> tuple[Profile, list[str]]:
        """The job's profile, and the sorted rows of its result. Epochs have a fixed size, so the machine's speed changes no work."""
        name = f"results-{uuid.uuid4().hex[:8]}"
        text = f"""SET 'pipeline.name' = '{name}'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '5 epochs';
            SET 'tick' = '{max(self.epoch_rows // PARTITIONS, 1)} rows';"""
        text += "".join(f"CREATE TABLE {table.name} ({table.declaration}) {self.topic(table.name, BOUNDED)};" for table in job.inputs)
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary)
            if job.target == "view":
                # Printing all rows would add to the view's own work.
                digest = "SELECT count(*), sum(user_id * n), sum(user_id * total) FROM results;"
                used = self.execute(f"{text} CREATE MATERIALIZED VIEW results AS {job.query};", folder, workers, f"\\wait\n{digest}\n")
            else:
                used = self.execute(f"{text} {self.target(job, name)} INSERT INTO results {job.query};", folder, workers)
                self.execute(f"{self.target(job, name, BOUNDED)} SELECT * FROM results EMIT FINAL;", folder)
            return used, sorted(line.replace(" ", "") for line in (folder / "out").read_text().splitlines())


@contextmanager
def started_broker(program: Path) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    address = f"127.0.0.1:{port}"
    command = [str(program), "dev", "broker", "--listen", address, "--partitions", str(PARTITIONS), "--log", "warn"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as broker:
        try:
            while not is_listening(port):
                if broker.poll() is not None:
                    raise Failure("the development broker has not started")
                time.sleep(0.05)
            yield address
        finally:
            broker.kill()


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
