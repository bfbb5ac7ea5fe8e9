"""Measures throughput and memory over topics that are already full, and checks the committed records against DuckDB."""

from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from processes import Failure, Usage, ask_duckdb, measure
from tables import quoted

from broker import Broker
from engines import Engine, Run
from jobs import DUCKDB_VIEWS, Input, Job

SAMPLE_RECORDS = 5_000


@dataclass
class Backlog:
    broker: Broker
    data: Path
    folder: Path
    timeout_seconds: int
    topics: dict[str, str] = field(default_factory=dict)
    records: dict[str, int] = field(default_factory=dict)
    samples: dict[str, list[str]] = field(default_factory=dict)

    @property
    def checked_values(self) -> Path:
        return self.folder / "output.jsonl"

    def measure(self, command: list[str]) -> Usage:
        return measure(command, self.folder, self.timeout_seconds)

    def load(self, table: Input, topic: str) -> None:
        file = self.folder / "input.tsv"
        copy = f"COPY ({table.records}) TO {quoted(file)} (FORMAT csv, DELIMITER '\t', QUOTE '', HEADER false)"
        [[self.records[table.name]]] = ask_duckdb(DUCKDB_VIEWS + copy, self.data)
        self.measure(self.broker.kcat_writer(topic, file, "-K\t", "-Xenable.idempotence=true", "-Xbatch.size=65536", "-Xlinger.ms=50"))
        with file.open() as lines:
            self.samples[table.name] = [line.rstrip("\n").partition("\t")[2] for line in islice(lines, SAMPLE_RECORDS)]
        self.topics[table.name] = topic
        file.unlink()

    def run(self, engine: Engine, job: Job, is_checked: bool) -> Usage:
        with self.broker.topic() as output:
            usage = engine.catch_up(Run(job, self.broker, self.topics, output), self.timeout_seconds)
            if is_checked:
                self.check(type(engine).__name__, job, output)
        return usage

    def run_kcat(self, job: Job) -> Usage:
        """Reads the job's input, and then writes the values that were checked last, in one transaction."""
        parts = [self.measure(self.broker.kcat_reader(self.topics[table.name], "")) for table in job.inputs]
        with self.broker.topic() as output:
            parts.append(self.measure(self.broker.kcat_writer(output, self.checked_values, f"-Xtransactional.id={output}", "-m60")))
        return Usage(sum(part.cpu_seconds for part in parts), max(part.peak_mib for part in parts), sum(part.seconds for part in parts))

    def check(self, writer: str, job: Job, topic: str) -> None:
        self.measure(self.broker.kcat_reader(topic, "%s\n"))
        (self.folder / "log").rename(self.checked_values)
        query = job.duckdb_query or job.query
        columns = {name: kind for name, kind, *_ in ask_duckdb(f"{DUCKDB_VIEWS} DESCRIBE {query}", self.data)}
        written = f"FROM read_json({quoted(self.checked_values)}, format = 'nd', columns = {columns})"
        if job.key:
            written += f" WITH ORDINALITY QUALIFY ordinality = max(ordinality) OVER (PARTITION BY {job.key})"
        digest = f"SELECT [count(*), sum(hash({', '.join(columns)}))] FROM"
        [[found, expected]] = ask_duckdb(f"{DUCKDB_VIEWS} SELECT ({digest} ({written})), ({digest} ({query}))", self.data)
        if found != expected or not expected[0]:
            raise Failure(f"wrong answer: the {found[0]} rows of {writer} differ from the {expected[0]} rows of DuckDB")
