"""Three Apache Kafka brokers. Pipelines use SASL over TLS, and the drill's own clients use a plaintext listener as a superuser."""

import logging
import os
import socket
import struct
from collections.abc import Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

from system import ROOT, TIMEOUT_SECONDS, DrillError, run, wait_until

NODES = (1, 2, 3)
PROPERTIES = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "auto.create.topics.enable=false",
    # A broker that has restarted must lead partitions again soon, or the next event would not involve it.
    "leader.imbalance.check.interval.seconds=10",
    # A busy machine must not look like a dead broker.
    "broker.session.timeout.ms=18000",
    "controller.quorum.election.timeout.ms=3000",
    "controller.quorum.fetch.timeout.ms=8000",
    # Idle brokers should leave the CPU to the pipelines.
    "broker.heartbeat.interval.ms=2000",
    "metadata.max.idle.interval.ms=0",
    "replica.fetch.wait.max.ms=1000",
)


def complete(requests: Mapping[Any, Future[Any]]) -> None:
    """Waits for the results of a call of the admin client."""
    for request in requests.values():
        request.result(TIMEOUT_SECONDS)


class Brokers:
    def __init__(self, folder: Path, first_port: int, nodes: tuple[int, ...] = NODES) -> None:
        self.folder = folder
        self.nodes = nodes
        self.first_port = first_port
        ports = [first_port + 3 * (node - 1) for node in nodes]
        self.tls_addresses = [f"127.0.0.1:{port}" for port in ports]
        self.client_config = {
            "bootstrap.servers": ",".join(f"127.0.0.1:{port + 1}" for port in ports),
            "reconnect.backoff.max.ms": 1000,
            "logger": logging.getLogger("client"),
        }
        self.admin = AdminClient(self.client_config)

    def script(self, *arguments: object) -> None:
        run(ROOT / "tools/kafka/kafka.sh", *arguments, "--dir", self.folder, "--timeout", TIMEOUT_SECONDS)

    def start(self) -> None:
        options = f"--nodes {len(self.nodes)} --port {self.first_port} --auth sasl_tls --heap 384m --watch-pid {os.getpid()}"
        self.script("start", *options.split(), "--props", " ".join(PROPERTIES))

    def kill(self) -> None:
        if (self.folder / "node-1").exists():
            self.script("stop", "--kill")

    def restart(self, node: int) -> None:
        self.stop(node)
        self.start_again(node)

    def stop(self, node: int) -> None:
        self.script("stop", "--node", node)

    def start_again(self, node: int) -> None:
        self.script("restart-node", "--node", node)
        wait_until(f"broker {node} is in sync and leads partitions", self.is_balanced)

    def is_balanced(self) -> bool:
        try:
            topics = self.admin.list_topics(timeout=10).topics.values()
        except KafkaException:
            return False
        partitions = [partition for topic in topics for partition in topic.partitions.values()]
        leaders = {partition.leader for partition in partitions}
        return leaders == set(self.nodes) and all(len(partition.isrs) == len(self.nodes) for partition in partitions)

    def create_topic(self, topic: str, partitions: int, config: dict[str, str]) -> None:
        complete(self.admin.create_topics([NewTopic(topic, partitions, config=config)]))

    def configure_topic(self, topic: str, name: str, value: int) -> None:
        entry = ConfigEntry(name, str(value), incremental_operation=AlterConfigOpType.SET)
        complete(self.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]))

    def grow_topic(self, topic: str, partitions: int) -> None:
        complete(self.admin.create_partitions([NewPartitions(topic, partitions)]))

    def set_produce_quota(self, user: str, bytes_per_second: int | None, *, client: str | None = None) -> None:
        """Sets or removes the quota of a user, or of one of its clients, on each broker.

        librdkafka lacks AlterClientQuotas, so this encodes version 0 of it.
        """

        def string(text: str) -> bytes:
            return struct.pack(">h", len(text)) + text.encode()

        one_element = struct.pack(">i", 1)
        header = struct.pack(">hhi", 49, 0, 1) + string("drill")
        names = {"user": user, "client-id": client} if client else {"user": user}
        entity = struct.pack(">i", len(names)) + b"".join(string(kind) + string(name) for kind, name in names.items())
        change = one_element + string("producer_byte_rate") + struct.pack(">d?", bytes_per_second or 0, bytes_per_second is None)
        validate_only = struct.pack("?", False)
        request = header + one_element + entity + change + validate_only
        with socket.create_connection(("127.0.0.1", self.first_port + 1), TIMEOUT_SECONDS) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            (error_code,) = struct.unpack(">16xh", connection.makefile("rb").read(18))
        if error_code:
            raise DrillError(f"the broker refused the quota with error code {error_code}")
