"""Copies in Iceberg and Delta, which Spark maintains and a second pipeline follows.

The follower counts and sums the rows of some copies. Each of its results must be one that the source had after a transaction, in the
same order. Wagtail's tables are small, so a table of accounts adds commits that span several batches and files.
"""

import atexit
import json
import random
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from django.db import connections, transaction

from pipeline import Pipeline
from rows import write_some_rows
from spark import FORMATS, Spark

ACCOUNTS = 20_000
# The followed tables, each with the column that is summed.
FOLLOWED = {"accounts": "balance"} | dict.fromkeys(["auth_user", "taggit_tag", "wagtailcore_page", "wagtailimages_image"], "id")
PLACES = {
    "iceberg": "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'iceberg', 'catalog-database' = 'site', "
    "'catalog-table' = '{table}'",
    "delta": "'connector' = 'delta', 'path' = 'delta/{table}'",
}
READ_CHANGES = {
    "iceberg": "'streaming' = 'true', 'streaming-changelog' = 'true', 'monitor-interval' = '1 s'",
    "delta": "'scan.follow' = 'true', 'readChangeFeed' = 'true'",
}


class Lakes:
    def __init__(self, program: Path, folder: Path, retention_seconds: int, chance: random.Random) -> None:
        self.program = program
        self.folder = folder
        self.retention_seconds = retention_seconds
        self.states = {table: [(0, 0)] for table in FOLLOWED}
        self.followed: list[str] = []
        self.follower: Pipeline | None = None
        self.equal: set[tuple[str, str]] = set()
        with connections["default"].cursor() as cursor:
            cursor.execute("CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)")
            cursor.execute("INSERT INTO accounts VALUES " + ", ".join(f"({key}, 1000)" for key in range(ACCOUNTS)))
        self.record_state("accounts")
        self.spark = Spark(folder)
        self.stop = threading.Event()
        arguments = (self.stop, self.followed, retention_seconds, chance)
        self.maintenance = threading.Thread(target=self.spark.maintain_until, args=arguments, daemon=True)
        self.maintenance.start()

    def destinations(self) -> dict[str, str]:
        options = {kind: f"{place}, 'sink.rolling.interval' = '3 s'" for kind, place in PLACES.items()}
        options["delta"] += f", 'delta.deletedFileRetentionDuration' = '{self.retention_seconds} seconds'"
        return options

    def record_state(self, table: str) -> None:
        with connections["default"].cursor() as cursor:
            cursor.execute(f"SELECT count(*), coalesce(sum({FOLLOWED[table]}), 0) FROM {table}")
            state = cursor.fetchone()
        transaction.on_commit(lambda: self.states[table].append(state))

    def write(self, chance: random.Random, among: set[str] | None = None) -> None:
        """Writes rows, and records the state after each statement. Without `among`, a migration has just ended."""

        def record(execute: Callable[..., Any], sql: str, *more: Any) -> Any:
            tables = FOLLOWED.keys() & {word.strip('"`') for word in sql.split()[:3]}
            if not tables or not sql.startswith(("INSERT", "UPDATE", "DELETE")):
                return execute(sql, *more)
            # In one transaction, so that no migration can lock the table in between.
            with transaction.atomic():
                result = execute(sql, *more)
                self.record_state(tables.pop())
            return result

        connection = connections["default"]
        with connection.execute_wrapper(record):
            if among is None:
                for table in FOLLOWED.keys() & connection.introspection.table_names():
                    self.record_state(table)
                step = 2 if chance.random() < 0.05 else 500
                connection.cursor().execute(f"UPDATE accounts SET balance = balance + 1 WHERE mod(id, {step}) = {chance.randrange(step)}")
            write_some_rows(chance, among)

    def follow_new_copies(self) -> None:
        """Kills the follower and starts it with further queries, if there are new copies to follow."""
        marks = ("iceberg/site/{}/metadata/version-hint.text", f"delta/{{}}/_delta_log/{0:020}.json")
        copied = [table for table in FOLLOWED if all((self.folder / mark.format(table)).exists() for mark in marks)]
        if copied == self.followed:
            return
        self.followed[:] = copied
        definition = self.folder / "follower.sql"
        queries = "".join(follower_query(kind, table) for table in copied for kind in FORMATS)
        definition.write_text(f"SET 'pipeline.name' = 'follower'; SET 'checkpoint_store' = 'store'; {queries}")
        if self.follower:
            self.follower.kill()
            self.follower.start()
        else:
            self.follower = Pipeline(self.program, definition)
            atexit.register(self.follower.kill)

    def seen_states(self, kind: str, table: str) -> list[tuple[int, int]]:
        files = sorted(self.folder.glob(f"seen/{kind}_{table}/part*"), key=lambda path: path.stat().st_mtime_ns)
        rows = [json.loads(line).get("after") for path in files for line in path.read_text().splitlines()]
        return [(row["n"], row["total"] or 0) for row in rows if row]

    def lagging(self) -> list[str]:
        """The copies whose last state the follower has not seen yet. Exits if it has seen a wrong one."""
        if self.follower:
            self.follower.expect_running()
        self.follow_new_copies()
        lagging = []
        for table, states in self.states.items():
            for kind in FORMATS:
                position = 0
                for state in self.seen_states(kind, table):
                    if state not in states[position:]:
                        sys.exit(f"In {kind}, the follower has seen {state} after {states[position]} for {table}, unlike the source.")
                    position = states.index(state, position)
                if states[position] != states[-1]:
                    lagging.append(f"{table} in {kind}")
        return lagging

    def differing(self) -> list[str]:
        """The copies in which Spark reads other rows than the source has. Nothing may be written any more."""
        self.stop.set()
        self.maintenance.join()
        if lagging := self.lagging():
            return lagging
        copies = {(kind, table) for kind in FORMATS for table in connections["default"].introspection.table_names()}
        self.equal |= {copy for copy in sorted(copies - self.equal) if self.spark.equals_source(*copy)}
        return [f"{table} in {kind}" for kind, table in sorted(copies - self.equal)]

    def report(self) -> None:
        states = sum(len(self.seen_states(kind, table)) for kind in FORMATS for table in FOLLOWED)
        print(f"The follower has seen {states} states, all of them committed. Spark has completed {dict(self.spark.succeeded)}.")
        if min(self.spark.succeeded.values(), default=0) == 0:
            sys.exit(f"One kind of maintenance has never succeeded. See {self.spark.log.name}")


def follower_query(kind: str, table: str) -> str:
    name = f"{kind}_{table}"
    return f"""
        CREATE TABLE {name} ({FOLLOWED[table]} BIGINT) WITH ({PLACES[kind].format(table=table)}, {READ_CHANGES[kind]});
        CREATE TABLE seen_{name} (n BIGINT, total BIGINT)
        WITH ('connector' = 'file', 'path' = 'seen/{name}/', 'format' = 'debezium-json', 'sink.rolling.interval' = '0 s');
        INSERT INTO seen_{name} SELECT count(*), sum({FOLLOWED[table]}) FROM {name};"""
