"""Clients that query materialized views through the PostgreSQL ports of all servers, at the same time and during all events.

An answer is of an epoch that the client does not know. So each query also reads the view of all orders, which has to agree with the totals, and
the orders are compared with those that were sent. After an event, when the results are at rest, the views must equal the recomputation.
"""

import logging
import random
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from typing import Any

import psycopg

from feed import CUSTOMERS, PROBE_CUSTOMER, Feed
from pipelines import Row, totals
from servers import Server

PIPELINE = "totals_with_views"
READERS_PER_SERVER = 2
REAL = f"customer <> {PROBE_CUSTOMER}"
# A lost connection and a pipeline that is not running are expected during events. Any other error counts as a wrong answer.
UNAVAILABLE = (None, "08006", "55000")

log = logging.getLogger("dashboard")


class WrongAnswerError(Exception):
    """A query has returned other rows than expected."""


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise WrongAnswerError(f"expected {expected!s:.100}, found {found!s:.100}")


class Reader:
    def __init__(self, server: Server, feed: Feed, seed: int) -> None:
        self.server = server
        self.feed = feed
        self.random = random.Random(seed)
        self.connection: psycopg.Connection[Any] | None = None
        self.is_started = False
        self.answers = 0
        self.wrong_answers: list[str] = []

    def query(self, sql: str, *parameters: int) -> list[Any]:
        if self.connection is None or self.connection.closed:
            port = self.server.postgres_port
            self.connection = psycopg.connect(
                host="127.0.0.1", port=port, dbname=PIPELINE, user="drill", autocommit=True, connect_timeout=30
            )
        return list(self.connection.execute(sql, parameters))

    def refresh(self) -> None:
        if self.is_started:
            for panel in (self.check_top_ten, self.check_counts, self.check_customer):
                self.show(panel)

    def show(self, panel: Callable[[], None]) -> None:
        try:
            panel()
            self.answers += 1
        except (psycopg.Error, WrongAnswerError) as error:
            if isinstance(error, psycopg.OperationalError) and error.sqlstate in UNAVAILABLE:
                log.info("server %s gives no answer: %s", self.server.name, error)
            else:
                self.wrong_answers.append(f"{panel.__name__} on server {self.server.name}: {error}")

    def check_top_ten(self) -> None:
        rows = self.query(f"""
            (SELECT true, cents, customer FROM customers WHERE {REAL} ORDER BY cents DESC, customer DESC LIMIT 10)
            UNION ALL SELECT false, sum(cents), customer FROM all_orders WHERE {REAL} GROUP BY customer""")
        top, recomputed = (sorted(row[1:] for row in rows if row[0] == is_top) for is_top in (True, False))
        expect(top, recomputed[-10:])

    def check_counts(self) -> None:
        [(counted, summed)] = self.query("SELECT (SELECT count(*) FROM all_orders), (SELECT coalesce(sum(orders), 0) FROM customers)")
        expect(counted, summed)

    def check_customer(self) -> None:
        customer = self.random.randint(1, CUSTOMERS)
        rows = self.query(
            "SELECT orders, cents, id FROM customers WHERE customer = %s UNION ALL SELECT 0, cents, id FROM all_orders WHERE customer = %s",
            customer,
            customer,
        )
        orders = []
        for (_, cents, order_id), copies in Counter(row for row in rows if not row[0]).items():
            with self.feed.lock:
                first = bisect_left(self.feed.orders, (order_id,))
                sent = self.feed.orders[first : first + copies]
            expect([(order_id, customer, cents)] * copies, [order[:3] for order in sent])
            orders.extend(sent)
        expect([(customer, *row) for row in rows if row[0]], totals(sorted(orders)))


class Dashboard:
    def __init__(self, servers: list[Server], feed: Feed, seed: int) -> None:
        self.readers = [Reader(server, feed, seed + n) for n, server in enumerate(servers * READERS_PER_SERVER)]
        # These have connections of their own, for the comparison after an event.
        self.auditors = [Reader(server, feed, seed) for server in servers]

    def start(self) -> None:
        for reader in self.readers:
            reader.is_started = True

    def count_answers(self) -> int:
        return sum(reader.answers for reader in self.readers)

    def wrong_answers(self) -> dict[Row, str]:
        return {(n, m): description for n, reader in enumerate(self.readers) for m, description in enumerate(reader.wrong_answers)}

    def differences(self, recomputed: list[Row]) -> dict[Row, str]:
        """Describes each server through which the totals cannot be read, or differ from the recomputation."""
        wrong: dict[Row, str] = {}
        for auditor in self.auditors:
            try:
                expect(auditor.query(f"SELECT * FROM customers WHERE {REAL} ORDER BY customer"), sorted(recomputed))
            except (psycopg.Error, WrongAnswerError) as error:
                wrong[(auditor.server.name,)] = f"the view on server {auditor.server.name}: {error}"
        return wrong
