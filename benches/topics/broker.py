"""An Apache Kafka for the benchmark, and kcat's commands for its topics."""

import os
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic
from processes import Failure

KAFKA = Path(__file__).resolve().parents[2] / "tools/kafka/kafka.sh"
PARTITIONS = 4


class Broker:
    def __init__(self, address: str, compression: str) -> None:
        self.address = address
        self.compression = compression
        self.client_settings = {"bootstrap.servers": address, "log_level": 2}

    @contextmanager
    def topic(self) -> Iterator[str]:
        name, admin = f"bench-{uuid.uuid4().hex[:8]}", AdminClient(self.client_settings)
        admin.create_topics([NewTopic(name, PARTITIONS)])[name].result()
        yield name
        admin.delete_topics([name])[name].result()

    def kcat_reader(self, topic: str, output_format: str) -> list[str]:
        # By default, kcat pauses for a second whenever its queue is full.
        settings = ["-Xfetch.wait.max.ms=10", "-Xqueued.min.messages=10000000", "-Xqueued.max.messages.kbytes=2000000"]
        return ["kcat", "-b", self.address, "-C", "-t", topic, "-e", "-q", "-f", output_format, *settings]

    def kcat_writer(self, topic: str, lines: Path, *options: str) -> list[str]:
        return ["kcat", "-b", self.address, "-P", "-t", topic, f"-Xcompression.type={self.compression}", *options, "-l", str(lines)]


@contextmanager
def started(folder: Path, compression: str) -> Iterator[Broker]:
    # Each run writes a topic of its own, whose disk space has to be freed at once.
    properties = "log.segment.delete.delay.ms=100 log.initial.task.delay.ms=100 auto.create.topics.enable=false"
    start = ["start", "--dir", str(folder), "--props", properties, "--timeout", "180", "--watch-pid", str(os.getpid())]
    done = subprocess.run([KAFKA, *start], capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(done.stderr.strip())
    try:
        yield Broker(done.stdout.strip(), compression)
    finally:
        subprocess.run([KAFKA, "stop", "--dir", folder, "--kill"], capture_output=True, check=False)
