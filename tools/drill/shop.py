"""A pipeline that lives through one bad deployment, with its input, its targets and a recomputation of its results."""

import json
import random
import threading
from collections import Counter
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import NamedTuple

import psycopg
from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, Producer, TopicPartition

from brokers import complete
from feed import raise_undelivered
from pipelines import Row
from rig import Rig
from system import TIMEOUT_SECONDS, DrillError
from targets import Lake, Target, Topic

PARTITIONS = 3
# The last customer never pays, so only a wrong query has results for that customer and its region.
REGIONS = {customer: f"region {customer % 4}" for customer in range(1, 20)} | {20: "nowhere"}
UNPAID_CUSTOMER = max(REGIONS)
NUMBERS = count(1)

SCHEMA = """CREATE TABLE orders (id int8 PRIMARY KEY, customer int8, cents int8, state text, coupon text);
CREATE TABLE customers (id int8 PRIMARY KEY, region text);
CREATE TABLE placed (id int8 PRIMARY KEY);
CREATE TABLE totals (customer int8 PRIMARY KEY, cents int8);
CREATE TABLE payments (id int8 PRIMARY KEY, cents int8 CHECK (cents < 1000000000))"""

# No mistake changes the queries of the append-only sinks `to_kafka` and `to_lake`.
QUERIES = """CREATE VIEW paid AS SELECT id, customer, cents FROM orders WHERE state = 'paid';
CREATE MATERIALIZED VIEW spent AS SELECT customer, sum(cents) AS cents FROM paid GROUP BY customer;
INSERT INTO totals SELECT * FROM spent;
INSERT INTO payments SELECT id, cents FROM paid;
INSERT INTO regions SELECT region, sum(cents) FROM paid p JOIN customers c ON c.id = p.customer GROUP BY region;
INSERT INTO to_kafka SELECT id, 'placed' FROM placed;
INSERT INTO to_lake SELECT id, 'placed' FROM placed;
"""


class Order(NamedTuple):
    id: int
    customer: int
    cents: int
    state: str
    coupon: str


def create_table(name: str, columns: str, options: dict[str, str]) -> str:
    return f"CREATE TABLE {name} ({columns}) WITH (" + ",".join(f"\n  '{key}' = '{value}'" for key, value in options.items()) + "\n);\n"


class Shop:
    def __init__(self, rig: Rig, cleanup: ExitStack, *, reads_database: bool) -> None:
        self.rig = rig
        self.reads_database = reads_database
        self.name = f"shop{next(NUMBERS)}"
        self.random = random.Random(rig.random.random())
        self.orders: dict[int, Order] = {}
        self.placed = 0
        self.lock = threading.Lock()

        with psycopg.connect(rig.database.url, autocommit=True) as server:
            server.execute(f"CREATE DATABASE {self.name}")
        self.url = f"{rig.database.url.rpartition('/')[0]}/{self.name}"
        self.database = cleanup.enter_context(psycopg.connect(self.url, autocommit=True))
        self.database.execute(SCHEMA)

        for table in ("orders", "customers"):
            rig.brokers.create_topic(f"shop.in.{self.name}.{table}", PARTITIONS, {})
        config = {"enable.idempotence": True, "delivery.report.only.error": True, "on_delivery": raise_undelivered}
        self.producer = Producer({**rig.brokers.client_config, **config})
        for customer, region in REGIONS.items():
            self.insert("customers", {"id": customer, "region": region})

        self.archives: list[Target] = [Topic(rig, self.name, cleanup), Lake(rig, self.name, cleanup)]
        self.regions_topic = f"shop.out.{self.name}.regions"
        rig.brokers.create_topic(self.regions_topic, 1, {"cleanup.policy": "compact"})
        self.consumer = Consumer({**rig.brokers.client_config, "group.id": "drill", "isolation.level": "read_committed"})
        cleanup.callback(self.consumer.close)
        self.consumer.assign([TopicPartition(self.regions_topic, 0, OFFSET_BEGINNING)])
        self.regions: dict[bytes | None, bytes | None] = {}

    def write_definition(self, queries: str) -> Path:
        def in_database(table: str) -> dict[str, str]:
            return {"connector": "postgres", "url": self.url, "table-name": table}

        def in_topic(table: str) -> dict[str, str]:
            names = {"topic": f"shop.in.{self.name}.{table}", "properties.group.id": f"shop.group.{self.name}.{table}"}
            return self.rig.kafka_options() | names

        source, key = (in_database, ", PRIMARY KEY (id) NOT ENFORCED") if self.reads_database else (in_topic, "")
        regions = self.rig.kafka_options() | {"topic": self.regions_topic, "sink.id-prefix": "shop."}
        statements = [
            "SET 'checkpoint_interval' = '2 s';\nSET 'tick' = '500 ms';\nSET 'unbounded_state' = 'true';\n",
            create_table("orders", f"id BIGINT, customer BIGINT, cents BIGINT, state STRING, coupon STRING{key}", source("orders")),
            create_table("customers", f"id BIGINT, region STRING{key}", source("customers")),
            create_table("placed", "id BIGINT", in_database("placed") | {"scan.changes": "inserts"})
            if self.reads_database
            else "CREATE VIEW placed AS SELECT id FROM orders;\n",
            create_table("totals", "customer BIGINT, cents BIGINT, PRIMARY KEY (customer) NOT ENFORCED", in_database("totals")),
            create_table("payments", "id BIGINT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED", in_database("payments")),
            create_table("regions", "region STRING, cents BIGINT, PRIMARY KEY (region) NOT ENFORCED", regions),
            *(create_table(archive.table, archive.columns, archive.options) for archive in self.archives),
        ]
        file = self.rig.folder / f"{self.name}.sql"
        file.write_text("".join(statements) + queries)
        return file

    def insert(self, table: str, row: dict[str, object]) -> None:
        if self.reads_database:
            self.database.execute(f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(row))})", list(row.values()))
        else:
            self.producer.produce(f"shop.in.{self.name}.{table}", json.dumps(row), partition=self.random.randrange(PARTITIONS))
            self.producer.poll(0)

    def place(self, customer: int, cents: int, state: str, coupon: str) -> None:
        with self.lock:
            order = self.orders[self.placed] = Order(self.placed, customer, cents, state, coupon)
            self.placed += 1
            self.insert("orders", order._asdict())
            if self.reads_database:
                self.insert("placed", {"id": order.id})

    def trade(self) -> None:
        """Places ten orders. In the database it also refunds an earlier one, and deletes another."""
        for customer in self.random.sample(sorted(REGIONS), 10):
            is_paid = customer != UNPAID_CUSTOMER and self.random.random() < 0.8
            self.place(customer, self.random.randrange(1, 1000), "paid" if is_paid else "open", "7000")
        if self.reads_database:
            with self.lock:
                refunded, deleted = self.random.sample([order.id for order in self.orders.values() if order.coupon != "none"], 2)
                self.orders[refunded] = self.orders[refunded]._replace(state="refunded")
                self.database.execute("UPDATE orders SET state = 'refunded' WHERE id = %s", [refunded])
                del self.orders[deleted]
                self.database.execute("DELETE FROM orders WHERE id = %s", [deleted])

    def place_unusual_order(self) -> None:
        """Its amount is too large in the wrong unit, and its coupon is no number."""
        self.place(1, 5_000_001, "paid", "none")

    def expire_orders(self) -> None:
        """Deletes the orders so far from their topic, as its retention would."""
        ends = [TopicPartition(f"shop.in.{self.name}.orders", partition, OFFSET_END) for partition in range(PARTITIONS)]
        complete(self.rig.brokers.admin.delete_records(ends))

    def flush(self) -> None:
        if self.producer.flush(TIMEOUT_SECONDS):
            raise DrillError("the brokers do not acknowledge the input")

    def recompute(self) -> Counter[Row]:
        """The rows that the right version makes of all input. Each begins with the name of its view or sink."""
        paid = [order for order in self.orders.values() if order.state == "paid"]
        sums: Counter[Row] = Counter()
        for order in paid:
            for key in (("spent", order.customer), ("totals", order.customer), ("regions", REGIONS[order.customer])):
                sums[key] += order.cents
        rows: Counter[Row] = Counter((*key, cents) for key, cents in sums.items())
        rows.update(("payments", order.id, order.cents) for order in paid)
        rows.update((archive.table, number) for archive in self.archives for number in range(self.placed))
        return rows

    def read_targets(self) -> Counter[Row]:
        rows: Counter[Row] = Counter(self.database.execute("SELECT 'totals', * FROM totals UNION ALL SELECT 'payments', * FROM payments"))
        self.regions |= {record.key(): record.value() for record in self.consumer.consume(50_000, 0) if not record.error()}
        regions = (json.loads(value) for value in self.regions.values() if value)
        rows.update(("regions", row["region"], row["cents"]) for row in regions)
        rows.update((archive.table, number) for archive in self.archives for number in archive.read_ids())
        return rows

    def read_view(self) -> Counter[Row]:
        try:
            answer = self.rig.command("show", "rows", self.name, "SELECT * FROM spent", "--format", "json")
        except DrillError:
            # A view that never answers again counts as one whose rows are missing.
            return Counter()
        return Counter(("spent", *row) for row in json.loads(answer)["rows"])

    def find_wrong_rows(self) -> dict[Row, str]:
        found, expected = self.read_targets() + self.read_view(), self.recompute()
        wrong = (found - expected) + (expected - found)
        return {row: f"{row} is there {found[row]} times instead of {expected[row]}" for row in wrong}
