"""The input: a steady stream of orders, which are remembered for the recomputation.

Event time never decreases, so no order is late. While results are compared, all orders belong to a probe customer that the
comparison ignores. The other customers' results thus come to rest, although the input continues and windows keep closing.
"""

import json
import random
import threading
import time
from typing import NamedTuple

from confluent_kafka import KafkaError, Producer

from brokers import Brokers
from system import TIMEOUT_SECONDS, DrillError, wait_until

TOPIC = "shop.in.orders"
CUSTOMERS = 200
PROBE_CUSTOMER = 0
RECORD_BYTES_MAX = 4_000_000


class Order(NamedTuple):
    id: int
    customer: int
    cents: int
    placed_ms: int
    note: str


class Feed:
    def __init__(self, brokers: Brokers, seed: int, orders_per_second: int, partitions: int) -> None:
        self.brokers = brokers
        self.random = random.Random(seed)
        self.orders_per_second = orders_per_second
        self.orders: list[Order] = []
        self.new_orders: list[Order] = []
        self.last_id = 0
        self.partitions = partitions
        self.is_probing = False
        self.lock = threading.Lock()
        self.next_due = time.monotonic()
        self.clock_offset = time.time() - time.monotonic()
        brokers.create_topic(TOPIC, self.partitions, {"max.message.bytes": str(RECORD_BYTES_MAX)})
        config = {"enable.idempotence": True, "compression.type": "lz4", "linger.ms": 100, "message.max.bytes": RECORD_BYTES_MAX}
        self.producer = Producer({**brokers.client_config, **config, "delivery.report.only.error": True, "on_delivery": raise_undelivered})

    def send(self, note: str = "", padding_bytes: int = 0) -> None:
        """Sends an order, and every tenth one twice. The padding is a field that no pipeline selects."""
        with self.lock:
            self.last_id += 1
            customer = PROBE_CUSTOMER if self.is_probing else self.random.randint(1, CUSTOMERS)
            now_ms = int((time.monotonic() + self.clock_offset) * 1000)
            order = Order(self.last_id, customer, self.random.randrange(10000), now_ms, note)
            self.new_orders.append(order)
            value = json.dumps({**order._asdict(), "padding": "x" * padding_bytes})
            for copy in range(2 if order.id % 10 == 0 else 1):
                while len(self.producer) > 50_000:
                    self.producer.poll(0.1)
                self.producer.produce(TOPIC, value, partition=(order.id + copy) % self.partitions)
                if customer != PROBE_CUSTOMER:
                    self.orders.append(order)

    def take_new_orders(self) -> list[Order]:
        """The orders since the last call, with those of the probe customer."""
        with self.lock:
            orders, self.new_orders = self.new_orders, []
        return orders

    def send_due_orders(self) -> None:
        now = time.monotonic()
        while self.next_due < now:
            self.send()
            self.next_due += 1 / self.orders_per_second
        self.producer.poll(0)

    def set_probing(self, is_probing: bool) -> None:
        with self.lock:
            self.is_probing = is_probing

    def flush(self) -> None:
        with self.lock:
            if self.producer.flush(TIMEOUT_SECONDS):
                raise DrillError("the brokers do not acknowledge the input")

    def add_partitions(self, count: int) -> None:
        total = self.partitions + count
        self.brokers.grow_topic(TOPIC, total)
        wait_until(
            "the producer knows the new partitions",
            lambda: len(self.producer.list_topics(TOPIC, TIMEOUT_SECONDS).topics[TOPIC].partitions) == total,
        )
        self.partitions = total


def raise_undelivered(error: KafkaError, _record: object) -> None:
    raise DrillError(f"an order was not delivered: {error}")
