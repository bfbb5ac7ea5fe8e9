"""Runs a job in Highwater or in Flink, exactly once and with a checkpoint every second."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import jvm
from processes import Usage, highwater, measure

from broker import Broker
from jobs import Job

# Without these, Flink would write a record for every word that it counts. Highwater combines updates by default.
FLINK_UPSERT_BUFFER = ", 'sink.buffer-flush.interval' = '1 s', 'sink.buffer-flush.max-rows' = '100000'"
FLINK_MINI_BATCH = """SET 'table.exec.mini-batch.enabled' = 'true';
SET 'table.exec.mini-batch.allow-latency' = '100 ms';
SET 'table.exec.mini-batch.size' = '100000';
"""


@dataclass(frozen=True)
class Run:
    """A job with the topics that it reads, by table, and the topic that it writes."""

    job: Job
    broker: Broker
    inputs: dict[str, str]
    output: str

    def script(self, folder: Path, is_bounded: bool, upsert_options: str = "") -> str:
        servers = f"'properties.bootstrap.servers' = '{self.broker.address}'"
        statements = [
            f"SET 'pipeline.name' = '{self.output}'",
            "SET 'execution.checkpointing.interval' = '1 s'",
            f"SET 'execution.checkpointing.dir' = 'file://{folder}/store'",
        ]
        for table in self.job.inputs:
            statements.append(f"""CREATE TABLE {table.name} ({table.columns}) WITH ('connector' = 'kafka', {servers},
                'topic' = '{self.inputs[table.name]}', 'format' = '{table.format}', 'scan.startup.mode' = 'earliest-offset',
                'scan.bounded.mode' = '{"latest-offset" if is_bounded else "unbounded"}')""")
        columns, connector = self.job.columns, "'connector' = 'kafka', 'format' = 'json'"
        if self.job.key:
            columns += f", PRIMARY KEY ({self.job.key}) NOT ENFORCED"
            connector = f"'connector' = 'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json'{upsert_options}"
        statements.append(f"""CREATE TABLE results ({columns}) WITH ({connector}, {servers}, 'topic' = '{self.output}',
            'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = '{self.output}',
            'properties.transaction.timeout.ms' = '600000', 'properties.compression.type' = '{self.broker.compression}')""")
        return jvm.script([*statements, f"INSERT INTO results {self.job.query}"])


@dataclass(frozen=True)
class Running:
    process: subprocess.Popen[str]
    log: Path


@dataclass(frozen=True)
class Highwater:
    program: Path
    workers: int
    folder: Path

    def command(self, run: Run, is_bounded: bool) -> list[str]:
        (self.folder / "job.sql").write_text(run.script(self.folder, is_bounded))
        return highwater(self.program, "job.sql", self.workers)

    def catch_up(self, run: Run, timeout_seconds: int) -> Usage:
        return measure(self.command(run, is_bounded=True), self.folder, timeout_seconds)

    @contextmanager
    def follow(self, run: Run) -> Iterator[Running]:
        command, log = self.command(run, is_bounded=False), self.folder / "log"
        with log.open("w") as output, subprocess.Popen(command, cwd=self.folder, stdout=output, stderr=output, text=True) as process:
            try:
                yield Running(process, log)
            finally:
                process.terminate()


@dataclass(frozen=True)
class Flink:
    runner: jvm.Flink

    def script(self, run: Run, is_bounded: bool) -> str:
        return (FLINK_MINI_BATCH if run.job.key else "") + run.script(self.runner.folder, is_bounded, FLINK_UPSERT_BUFFER)

    def catch_up(self, run: Run, timeout_seconds: int) -> Usage:
        return self.runner.run(self.script(run, is_bounded=True), timeout_seconds)

    @contextmanager
    def follow(self, run: Run) -> Iterator[Running]:
        """This must be the last run, because it ends with the JVM."""
        self.runner.start(self.script(run, is_bounded=False))
        yield Running(self.runner.process, self.runner.log)
        self.runner.process.kill()


Engine = Highwater | Flink
