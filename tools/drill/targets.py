"""The five kinds of target. Each can get into four kinds of trouble, and is read without Highwater."""

import json
from abc import ABC, abstractmethod
from contextlib import ExitStack

import psycopg
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from deltalake import DeltaTable
from deltalake.exceptions import TableNotFoundError

from brokers import NODES
from credentials import USER
from rig import Rig
from system import TIMEOUT_SECONDS
from web import BucketProxy, Obstacles, Service, WebServer, serve

ROWS_PER_SECOND = 20
NOTE_BYTES = 1000
# A slow target takes a tenth of the rows.
SLOW_SECONDS_PER_ROW = 10 / ROWS_PER_SECOND


class Target(ABC):
    # The sink's table is `to_KIND`, and reads the source `for_KIND`. Each has its own source, so that one target does not pause the others.
    kind: str
    options: dict[str, str]
    columns = "id BIGINT, note STRING"
    # The number of times that the query repeats each note.
    note_repeats = 1
    has_markers = True

    @property
    def table(self) -> str:
        return f"to_{self.kind}"

    @abstractmethod
    def read_ids(self) -> list[int]:
        """The ID of each row that a reader of the target finds, with repetitions."""

    @abstractmethod
    def slow_down(self) -> None: ...

    @abstractmethod
    def limit_requests(self) -> None: ...

    @abstractmethod
    def lock(self) -> None: ...

    @abstractmethod
    def go_down(self) -> None: ...

    @abstractmethod
    def recover(self) -> None: ...


class Topic(Target):
    kind = "kafka"

    def __init__(self, rig: Rig, name: str, cleanup: ExitStack) -> None:
        self.brokers = rig.brokers
        self.name = name
        self.topic = f"shop.out.{name}"
        self.node = rig.random.choice(NODES)
        self.options = {**rig.kafka_options(), "topic": self.topic, "sink.id-prefix": "shop.", "properties.client.id": name}
        self.brokers.create_topic(self.topic, 1, {})
        config = {"group.id": "drill", "enable.auto.commit": False, "isolation.level": "read_committed"}
        self.consumer = Consumer({**self.brokers.client_config, **config})
        cleanup.callback(self.consumer.close)
        self.consumer.assign([TopicPartition(self.topic, 0, OFFSET_BEGINNING)])
        self.ids: list[int] = []
        self.remedies = ExitStack()

    def read_ids(self) -> list[int]:
        self.ids.extend(json.loads(record.value())["id"] for record in self.consumer.consume(50_000, 0) if not record.error())
        return self.ids.copy()

    def slow_down(self) -> None:
        self.brokers.set_produce_quota(USER, int(NOTE_BYTES / SLOW_SECONDS_PER_ROW), client=self.name)
        self.remedies.callback(self.brokers.set_produce_quota, USER, None, client=self.name)

    def limit_requests(self) -> None:
        self.brokers.configure_topic(self.topic, "max.message.bytes", 5 * NOTE_BYTES)

    def lock(self) -> None:
        config = {"transactional.id": f"forgotten.{self.name}", "transaction.timeout.ms": 900_000}
        producer = Producer({**self.brokers.client_config, **config})
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.begin_transaction()
        producer.produce(self.topic, "never committed")
        producer.flush(TIMEOUT_SECONDS)
        self.remedies.callback(producer.abort_transaction, TIMEOUT_SECONDS)

    def go_down(self) -> None:
        # Other topics, such as the input, make do with two replicas.
        self.brokers.configure_topic(self.topic, "min.insync.replicas", len(NODES))
        self.brokers.stop(self.node)
        self.remedies.callback(self.brokers.start_again, self.node)

    def recover(self) -> None:
        self.remedies.close()


class Table(Target):
    kind = "postgres"
    # The table has no key, which would hide a repeated row.
    SCHEMA = """CREATE TABLE orders (id int8, note text);
        CREATE TABLE cost AS SELECT 0::float8 AS seconds;
        CREATE FUNCTION work() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(seconds) FROM cost; RETURN NEW; END';
        CREATE TRIGGER work BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION work()"""

    def __init__(self, rig: Rig, name: str, cleanup: ExitStack) -> None:
        self.name = name
        self.server = cleanup.enter_context(psycopg.connect(rig.database.url, autocommit=True))
        self.server.execute(f"CREATE DATABASE {name}")
        url = f"{rig.database.url.rpartition('/')[0]}/{name}"
        self.options = {"connector": "postgres", "url": url, "table-name": "orders"}
        self.reader = cleanup.enter_context(psycopg.connect(url, autocommit=True, application_name="drill"))
        self.holder = cleanup.enter_context(psycopg.connect(url, application_name="drill"))
        self.holder_pid = self.holder.info.backend_pid
        self.reader.execute(self.SCHEMA)

    def read_ids(self) -> list[int]:
        return [row[0] for row in self.reader.execute("SELECT id FROM orders")]

    def slow_down(self) -> None:
        self.set_cost(SLOW_SECONDS_PER_ROW)

    def limit_requests(self) -> None:
        # The rows of a checkpoint need twice as long.
        self.set_cost(0.02)
        self.alter_and_disconnect("SET statement_timeout = '1 s'")

    def lock(self) -> None:
        # This is the lock of CREATE INDEX, which lets the drill read.
        self.holder.execute("LOCK TABLE orders IN SHARE MODE")

    def go_down(self) -> None:
        self.alter_and_disconnect("ALLOW_CONNECTIONS false")

    def recover(self) -> None:
        self.holder.rollback()
        self.set_cost(0)
        self.server.execute(f"ALTER DATABASE {self.name} ALLOW_CONNECTIONS true")

    def set_cost(self, seconds_per_row: float) -> None:
        self.reader.execute("UPDATE cost SET seconds = %s", [seconds_per_row])

    def alter_and_disconnect(self, change: str) -> None:
        self.server.execute(f"ALTER DATABASE {self.name} {change}")
        others = "pg_stat_activity WHERE datname = %s AND application_name <> 'drill'"
        self.server.execute(f"SELECT pg_terminate_backend(pid) FROM {others}", [self.name])


class WebTarget(Target):
    server: WebServer

    def lock(self) -> None:
        self.server.set(Obstacles(is_locked=True))

    def go_down(self) -> None:
        self.server.set(Obstacles(is_down=True))

    def recover(self) -> None:
        self.server.set(Obstacles())


class Lake(WebTarget):
    kind = "lake"

    def __init__(self, rig: Rig, name: str, cleanup: ExitStack) -> None:
        self.bucket = rig.bucket
        self.path = f"s3://highwater/lake/{name}"
        self.server = proxy = BucketProxy(rig.bucket["AWS_ENDPOINT_URL"])
        self.options = {
            "connector": "delta",
            "path": self.path,
            "s3.endpoint": cleanup.enter_context(serve(proxy.respond)),
            "s3.region": rig.bucket["AWS_REGION"],
            "s3.access-key": rig.bucket["AWS_ACCESS_KEY_ID"],
            "s3.secret-key": rig.bucket["AWS_SECRET_ACCESS_KEY"],
            "sink.rolling.interval": "1 s",
        }
        self.delta: DeltaTable | None = None
        self.ids_by_file: dict[str, list[int]] = {}

    def read_ids(self) -> list[int]:
        try:
            self.delta = self.delta or DeltaTable(self.path, storage_options=self.bucket)
        except TableNotFoundError:
            return []
        self.delta.update_incremental()
        files = list(self.delta.to_pyarrow_dataset().get_fragments())
        for file in files:
            if file.path not in self.ids_by_file:
                self.ids_by_file[file.path] = file.to_table(columns=["id"])["id"].to_pylist()
        return [row for file in files for row in self.ids_by_file[file.path]]

    def slow_down(self) -> None:
        self.server.set(Obstacles(seconds_per_unit=SLOW_SECONDS_PER_ROW / (NOTE_BYTES * self.note_repeats)))

    def limit_requests(self) -> None:
        self.server.set(Obstacles(requests_per_second=1))


class ServiceTarget(WebTarget):
    # With a key, the rows are spread over the workers.
    columns = "id BIGINT PRIMARY KEY NOT ENFORCED, note STRING"
    has_markers = False

    def __init__(self, cleanup: ExitStack) -> None:
        self.server = self.service = Service()
        self.url = cleanup.enter_context(serve(self.service.respond))

    def read_ids(self) -> list[int]:
        return list(self.service.ids_by_key.values())

    def slow_down(self) -> None:
        self.server.set(Obstacles(seconds_per_unit=SLOW_SECONDS_PER_ROW))

    def limit_requests(self) -> None:
        self.server.set(Obstacles(rows_max=15, requests_per_second=6))


class Webhook(ServiceTarget):
    kind = "http"

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self.options = {"connector": "http", "url": self.url, "format": "json", "http.sink.request.batch.size": "100"}


class PythonSink(ServiceTarget):
    kind = "python"

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self.options = {"connector": "python", "sink": "python_sink.py:Poster", "arg.url": self.url, "arg.connections": "1"}
