"""Measures latency and CPU use while events arrive at a steady rate.

Latency runs from the time at which an event is due to be sent until a consumer of committed records has its result. So a producer that
falls behind makes the figures worse, and never hides a pause.
"""

import json
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass

import psutil
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from processes import Failure

from backlog import Backlog
from broker import PARTITIONS
from engines import Engine, Run, Running
from feed import Feed
from jobs import Job

POLL_SECONDS = 0.002

# The measurement begins so long after the first result, when the events that arrived during the engine's start have been processed.
SETTLING_SECONDS = 3


@dataclass(frozen=True)
class Live:
    median_ms: float
    p99_ms: float
    cores: float


class Traffic:
    """Sends the events that are due, and notes the latency of each result."""

    def __init__(self, run: Run, engine: Running, backlog: Backlog, rate: int) -> None:
        self.run, self.engine, self.rate = run, engine, rate
        self.timeout_seconds = backlog.timeout_seconds
        self.feed = Feed(backlog.samples, rate)
        self.producer = Producer(run.broker.client_settings | {"enable.idempotence": True, "compression.type": run.broker.compression})
        self.consumer = Consumer(run.broker.client_settings | {"group.id": run.output, "enable.auto.commit": False})
        self.consumer.assign([TopicPartition(run.output, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        self.latencies: list[tuple[int, float]] = []
        self.sent = 0
        self.start = self.last_result = time.monotonic()

    def close(self) -> None:
        self.producer.flush(self.timeout_seconds)
        self.consumer.close()

    def send(self) -> None:
        due = int((time.monotonic() - self.start) * self.rate)
        for event in range(self.sent, due):
            for table, topic in self.run.inputs.items():
                if record := self.feed.record(table, event):
                    self.producer.produce(topic, record, partition=event % PARTITIONS)
        self.sent = due
        self.producer.poll(0)

    def receive(self) -> None:
        messages, now = self.consumer.consume(100_000, POLL_SECONDS), time.monotonic()
        for message in messages:
            if message.error():
                raise Failure(f"cannot read the results: {message.error()}")
            for event in self.run.job.causes(self.feed, json.loads(message.value())):
                self.latencies.append((event, now - self.start - event / self.rate))
            self.last_result = now

    def run_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            if self.engine.process.poll() is not None:
                raise Failure(f"the engine has stopped: {self.engine.log.read_text().strip()}")
            if time.monotonic() > self.last_result + self.timeout_seconds:
                raise Failure(f"no result arrived in {self.timeout_seconds} s: raise --timeout")
            self.send()
            self.receive()

    def run_for(self, seconds: int) -> range:
        """Returns the events that were sent."""
        events = range(self.sent, self.sent + seconds * self.rate)
        self.run_until(lambda: self.sent >= events.stop)
        return events


def cpu_seconds(engine: Running) -> float:
    parent = psutil.Process(engine.process.pid)
    times = [process.cpu_times() for process in [parent, *parent.children(recursive=True)]]
    return float(sum(used.user + used.system for used in times))


def measure(engine: Engine, job: Job, backlog: Backlog, rate: int, seconds: int) -> Live:
    broker = backlog.broker
    with ExitStack() as stack:
        inputs = {table.name: stack.enter_context(broker.topic()) for table in job.inputs}
        run = Run(job, broker, inputs, stack.enter_context(broker.topic()))
        running = stack.enter_context(engine.follow(run))
        traffic = stack.enter_context(closing(Traffic(run, running, backlog, rate)))
        traffic.run_until(lambda: bool(traffic.latencies))
        traffic.run_for(SETTLING_SECONDS)
        cpu_before = cpu_seconds(running)
        events = traffic.run_for(seconds)
        cores = (cpu_seconds(running) - cpu_before) / seconds
        # The slowest results count, too, so wait for those of a later checkpoint.
        traffic.run_until(lambda: traffic.latencies[-1][0] > events.stop + rate)
    latencies = [1000 * latency for event, latency in traffic.latencies if event in events]
    if len(latencies) < 2:
        raise Failure("too few results arrived to measure their latency: raise --rate or --seconds")
    percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
    return Live(percentiles[49], percentiles[98], cores)
