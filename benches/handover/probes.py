"""Sends probes through a pipeline, and records when their results become visible."""

import json
import time
from collections import Counter
from itertools import pairwise

from confluent_kafka import Consumer, Producer, TopicPartition
from system import DrillError

from cluster import Cluster
from jobs import PROBE_VALUE, Job

# A prime above any number of keys, so that the probes are scattered and hit no key twice.
STRIDE = 2_654_435_761


class Probes:
    def __init__(self, job: Job, keys: int, cluster: Cluster) -> None:
        self.job = job
        self.keys = keys
        self.cluster = cluster
        settings = {"bootstrap.servers": cluster.broker, "log_level": 0}
        self.producer = Producer({**settings, "enable.idempotence": True})
        self.consumer = Consumer({**settings, "group.id": "probes", "enable.auto.commit": False, "isolation.level": "read_committed"})
        self.consumer.assign([TopicPartition("results", 0, 0)])
        self.sent: list[int] = []
        self.results: list[tuple[int, int | None]] = []
        self.first_seen: dict[int, float] = {}

    def send(self) -> None:
        if len(self.sent) == self.keys:
            raise DrillError("every key has had its probe: raise --keys")
        stored = len(self.sent) * STRIDE % self.keys + 1
        keys = [stored, -stored] if self.job.drops_known_keys else [stored]
        for key in keys:
            self.producer.produce("probes", json.dumps({"k": key, "v": PROBE_VALUE}))
        self.producer.poll(0)
        self.sent.append(keys[-1])

    def receive(self) -> None:
        rows = self.read_view() if self.job.is_view else self.read_topic()
        self.results += rows
        for key, _ in rows:
            self.first_seen.setdefault(key, time.monotonic())

    def read_topic(self) -> list[tuple[int, int | None]]:
        messages = [message for message in self.consumer.consume(10_000, 0) if not message.error()]
        return [(json.loads(message.key())["k"], json.loads(message.value() or "{}").get("v")) for message in messages]

    def read_view(self) -> list[tuple[int, int | None]]:
        awaited = ", ".join([str(key) for key in self.sent if key not in self.first_seen][:100])
        return self.cluster.query(f"SELECT k, v FROM totals WHERE k IN ({awaited}) AND v < 0") if awaited else []

    def wait_for_results(self) -> None:
        """Waits for the probes that have been sent so far."""
        awaited = list(self.sent)
        self.cluster.wait_until("no probe is missing", lambda: all(key in self.first_seen for key in awaited))

    def longest_gap(self, start: float) -> float:
        """The longest time without a new result, among those that end after `start`."""
        times = [*self.first_seen.values(), time.monotonic()]
        return max(later - earlier for earlier, later in pairwise(times) if later > start)

    def verify(self) -> None:
        found = Counter(self.cluster.query("SELECT k, v FROM totals WHERE v < 0") if self.job.is_view else self.results)
        expected: Counter[tuple[int, int | None]] = Counter((key, self.job.expected(key)) for key in self.sent)
        if found != expected:
            raise DrillError(f"results are lost: {list(expected - found)[:5]}; doubled or wrong: {list(found - expected)[:5]}")

    def close(self) -> None:
        self.consumer.close()
