"""A pipeline that copies a topic into all five kinds of target during one event, and the observation of these targets."""

import json
import logging
import random
import re
import shutil
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from bucket import count_stored_bytes
from feed import raise_undelivered
from freshness import CHECKPOINT_SECONDS, Report, Sample
from rig import Rig
from servers import Server
from system import repeating
from targets import NOTE_BYTES, ROWS_PER_SECOND, Lake, PythonSink, Table, Target, Topic, Webhook

METRIC = re.compile(r"^highwater_(sink_\w+|step_lag_rows)\{(.*)\} (\S+)$", re.MULTILINE)
NUMBERS = count(1)
log = logging.getLogger("delivery")


class Footprint(NamedTuple):
    """The memory of the server that runs the pipeline, and the size of the pipeline's checkpoints."""

    memory_bytes: int
    store_bytes: int


class Delivery:
    def __init__(self, rig: Rig, cleanup: ExitStack) -> None:
        self.rig = rig
        self.name = f"targets{next(NUMBERS)}"
        self.topic = f"shop.in.{self.name}"
        self.settings = {"pipeline.name": self.name, "checkpoint_interval": f"{CHECKPOINT_SECONDS} s", "tick": "500 ms"}
        self.kafka = Topic(rig, self.name, cleanup)
        self.postgres = Table(rig, self.name, cleanup)
        self.lake = Lake(rig, self.name, cleanup)
        self.http = Webhook(cleanup)
        self.python = PythonSink(cleanup)
        self.targets: list[Target] = [self.kafka, self.postgres, self.lake, self.http, self.python]
        # `submit` sends the definition's whole folder as the Python project.
        self.folder = rig.folder / self.name
        self.folder.mkdir()
        shutil.copy(Path(__file__).with_name("python_sink.py"), self.folder)

        rig.brokers.create_topic(self.topic, 1, {})
        config = {"enable.idempotence": True, "delivery.report.only.error": True, "on_delivery": raise_undelivered}
        self.producer = Producer({**rig.brokers.client_config, **config})
        # These consumers only look up offsets. The admin client can do that too, but crashes librdkafka when a broker stops.
        self.groups: dict[Target, Consumer] = {}
        for target in self.targets:
            self.groups[target] = Consumer({**rig.brokers.client_config, "group.id": self.group_of(target), "enable.auto.commit": False})
            cleanup.callback(self.groups[target].close)
        # By default, the notes compress well.
        self.random_note_bytes = 0
        self.produced_at: list[float] = []
        self.next_due = 0.0
        self.samples: dict[Target, list[Sample]] = {target: [] for target in self.targets}
        self.footprints: list[Footprint] = []
        self.observers = cleanup.enter_context(ExitStack())
        self.input = cleanup.enter_context(ExitStack())

    def write_definition(self, file_name: str, source_options: dict[str, str]) -> Path:
        def table(name: str, columns: str, options: dict[str, str]) -> str:
            return (
                f"CREATE TABLE {name} ({columns}) WITH (" + ",".join(f"\n  '{key}' = '{value}'" for key, value in options.items()) + "\n)"
            )

        statements = [f"SET '{key}' = '{value}'" for key, value in self.settings.items()]
        for target in self.targets:
            source = {**self.rig.kafka_options(), "topic": self.topic, "properties.group.id": self.group_of(target), **source_options}
            statements.append(table(f"for_{target.kind}", Target.columns, source))
            statements.append(table(target.table, target.columns, target.options))
            statements.append(f"INSERT INTO {target.table} SELECT id, repeat(note, {target.note_repeats}) FROM for_{target.kind}")
        file = self.folder / file_name
        file.write_text("".join(f"{statement};\n" for statement in statements))
        return file

    def group_of(self, target: Target) -> str:
        return f"shop.group.{self.name}.{target.kind}"

    def submit(self, *flags: object) -> None:
        self.rig.command("submit", self.write_definition(f"{self.name}.sql", {}), *flags)

    def begin(self) -> None:
        self.submit("--wait")
        self.next_due = time.monotonic()
        self.rig.threads.append(self.input.enter_context(repeating(self.send_due_rows, 0.25)))
        self.rig.threads.append(self.observers.enter_context(repeating(self.observe, 1.0)))
        self.rig.threads.append(self.observers.enter_context(repeating(self.measure_footprint, 5.0)))

    def send_due_rows(self) -> None:
        while self.next_due < time.monotonic():
            row = len(self.produced_at)
            self.producer.produce(self.topic, json.dumps({"id": row, "note": self.make_note(row)}))
            self.produced_at.append(time.monotonic())
            self.next_due += 1 / ROWS_PER_SECOND
        self.producer.poll(0)

    def make_note(self, row: int) -> str:
        return random.randbytes(self.random_note_bytes // 2).hex() if self.random_note_bytes else str(row).ljust(NOTE_BYTES, "x")

    def observe(self) -> None:
        found = {target: (self.count_read(target), set(target.read_ids())) for target in self.targets}
        started = time.monotonic()
        reports = self.read_reports()
        # On a busy machine, a scrape takes seconds.
        at = (started + time.monotonic()) / 2
        for target, (read, ids) in found.items():
            first_missing = next(row for row in count() if row not in ids)
            sample = Sample(at, len(self.produced_at), read, len(ids), first_missing, reports.get(target))
            self.samples[target].append(sample)
            log.info("%s %s: %s", self.name, target.table, sample)

    def count_read(self, target: Target) -> int:
        """The committed offset of the target's source, which is what a tool that shows consumer lag reads."""
        known = self.samples[target][-1].read if self.samples[target] else 0
        # The group's coordinator may be moving.
        with suppress(KafkaException):
            (partition,) = self.groups[target].committed([TopicPartition(self.topic, 0)], timeout=2)
            return max(known, int(partition.offset))
        return known

    def scrape(self) -> dict[tuple[str, str], list[float]]:
        """The values of all workers, by step and metric."""
        values: dict[tuple[str, str], list[float]] = defaultdict(list)
        for server in filter(Server.is_running, self.rig.servers):
            with suppress(OSError):
                for metric, text, value in METRIC.findall(server.metrics()):
                    labels = dict(re.findall(r'(\w+)="(.*?)"', text))
                    if labels["pipeline"] == self.name:
                        values[labels["step"], metric].append(float(value))
        return values

    def read_reports(self) -> dict[Target, Report]:
        values = self.scrape()
        reports = {}
        for target in self.targets:
            rows, seconds, other_copy = (values[f"sink {target.table}", f"sink_{metric}"] for metric in Report._fields)
            if rows:
                reports[target] = Report(sum(rows), max(seconds), max(other_copy))
        return reports

    def measure_footprint(self) -> None:
        nodes = self.status().get("nodes", [])
        memory = sum(server.memory_bytes() for server in self.rig.servers if server.name in nodes)
        self.footprints.append(Footprint(memory, count_stored_bytes(self.rig.bucket, self.name)))
        log.info("%s: %s", self.name, self.footprints[-1])

    def status(self) -> Any:
        return self.rig.statuses().get(self.name, {})

    def causes(self) -> list[Any]:
        return self.rig.get(f"pipelines/{self.name}/why") or []

    def behind(self, rows: int) -> list[Target]:
        """The targets that lack one of the first `rows` rows."""
        return [target for target, samples in self.samples.items() if not samples or samples[-1].first_missing < rows]

    def find_wrong_rows(self, target: Target, rows_written_twice: int) -> dict[int, str]:
        """A second copy may have written the first rows once more."""
        found = Counter(target.read_ids())
        wrong = {row: times for row, times in found.items() if times > (2 if row < rows_written_twice else 1)}
        wrong |= {row: 0 for row in range(len(self.produced_at)) if row not in found}
        return {row: f"row {row} is there {times} times" for row, times in wrong.items()}
