"""The sink `clickhouse`."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any
from uuid import uuid4

import clickhouse_connect
import pyarrow as pa
from clickhouse_connect.driver.binding import format_query_value, quote_identifier
from clickhouse_connect.driver.exceptions import DatabaseError, OperationalError

from .._batch import Batch
from .._errors import RefusedBatchError, RefusedRowsError, TemporaryError
from ._clickhouse_types import convert, rounded, rounds, split_list, unquote
from ._login import check_ca_file

# ClickHouse's codes for timeouts, network errors, quotas, locks, too many queries, parts or mutations, a lack of memory or space, and
# missing replicas or Keeper.
TEMPORARY_CODES = (159, 201, 202, 203, 209, 210, 241, 242, 243, 252, 285, 286, 319, 439, 473, 692, 745, 999)
TOO_BIG_AST, TOO_MANY_PARTS, VIOLATED_CONSTRAINT = 168, 252, 469
# The codes for a value that cannot be parsed, or for which the expression of a column fails.
VALUE_CODES = (6, 27, 38, 41, 69, 72, 117, 131, 153, 349, 376, 395, 407, 675, 676, 691)
# The number of keys in one query, which ClickHouse limits by the size of its syntax tree.
KEYS_MAX = 1000
VALUE_CHARACTERS_MAX = 100


@contextmanager
def marking_outages() -> Iterator[None]:
    try:
        yield
    except DatabaseError as error:
        # Without a code, the answer is that of a proxy.
        if isinstance(error, OperationalError) or error.code in TEMPORARY_CODES or re.search(r"HTTP status 5\d\d", str(error)):
            raise TemporaryError(str(error)) from error
        raise


def is_about_view(error: DatabaseError) -> bool:
    """True if a materialized view has failed. The table itself may have the rows then."""
    return "while pushing to view" in str(error)


@contextmanager
def marking_size_limits() -> Iterator[None]:
    """For the statements of a batch. Those that have succeeded before are those of a table with a key, which may be repeated."""
    try:
        yield
    except DatabaseError as error:
        has_many_partitions = error.code == TOO_MANY_PARTS and "Too many partitions" in str(error)
        if (has_many_partitions and not is_about_view(error)) or error.code == TOO_BIG_AST or "HTTP status 413" in str(error):
            raise RefusedBatchError(str(error)) from None
        raise


class Table:
    """Inserts into an existing table, whose columns are matched by name."""

    def __init__(
        self, url: str, table: str, database: str = "default", username: str = "default", password: str = "", ca_file: str | None = None
    ) -> None:
        if not url.startswith(("http://", "https://")):
            raise ValueError("the URL must be that of the HTTP interface, such as http://host:8123")
        check_ca_file(ca_file, [url])
        self.table = f"{quote_identifier(database)}.{quote_identifier(table)}"
        with marking_outages():
            self.client = clickhouse_connect.get_client(
                dsn=url,
                secure=url.startswith("https"),
                username=username,
                password=password,
                ca_cert=ca_file,
                autogenerate_session_id=False,
            )
            self.definition = str(self.client.command(f"SHOW CREATE TABLE {self.table}"))
            described = self.client.query(f"DESCRIBE TABLE {self.table}").result_rows
            self.columns = {name: kind for name, kind, default, *_ in described if default not in ("MATERIALIZED", "ALIAS")}
            self.expressions = {name: expression for name, _, _, expression, *_ in described}
            own_row = f"database = {literal(database)} AND name = {literal(table)}"
            [(order, engine)] = self.client.query(f"SELECT sorting_key, engine FROM system.tables WHERE {own_row}").result_rows
            own_rows = f"system.columns WHERE database = {literal(database)} AND table = {literal(table)}"
            uses = self.client.query(f"SELECT name, is_in_sorting_key, is_in_partition_key FROM {own_rows}").result_rows
        self.order: str = order
        self.engine: str = engine
        self.sorting_columns = {name for name, sorts, _ in uses if sorts}
        self.partition_columns = {name for name, _, partitions in uses if partitions}
        self.is_checked = False
        self.rounded_columns: set[str] = set()

    def check(self, batch: Batch) -> None:
        # ClickHouse would silently drop such a column.
        if missing := set(batch.arrow.column_names) - self.columns.keys():
            raise ValueError(f"{self.table} has no column '{min(missing)}' that can be written")
        if batch.key:
            self.check_key(batch)
            self.check_version(batch)
        elif not batch.is_at_least_once:
            self.check_deduplication()
        self.is_checked = True

    def check_key(self, batch: Batch) -> None:
        if "ReplacingMergeTree" not in self.engine:
            raise ValueError(f"with a PRIMARY KEY, {self.table} must be a ReplacingMergeTree that is ordered by that key")
        # With fewer columns, different keys would replace each other. With more, an update would not replace its row.
        ordered = {unquote(re.sub(r" (ASC|DESC)$", "", part)) for part in split_list(self.order)}
        if not ordered >= set(batch.key) >= self.sorting_columns:
            raise ValueError(
                f"{self.table} keeps one row for each value of its ORDER BY ({self.order}), "
                f"which must have the same columns as the PRIMARY KEY ({', '.join(batch.key)}); create the table again with that order"
            )
        for name in batch.key:
            if rounds(batch.arrow.schema.field(name).type, batch.precisions.get(name), self.columns[name]):
                raise ValueError(
                    f"column '{name}' of the PRIMARY KEY has the type {self.columns[name]} in {self.table}, which would round different "
                    "keys to one; give it more digits there, or declare it with as few, such as TIMESTAMP(0) for a DateTime"
                )

    def check_version(self, batch: Batch) -> None:
        # A replicated engine's first arguments are quoted texts.
        if not (found := re.search(r"ReplacingMergeTree\((?:'[^']*', )*(`[^`]*`|\w+)", self.definition)):
            return
        version, written = unquote(found[1]), set(batch.arrow.column_names)
        inputs = {version} if version in written else set(map(unquote, re.findall(r"`[^`]*`|\w+", self.expressions.get(version, ""))))
        if changing := inputs & (written - set(batch.key)):
            raise ValueError(
                f"{self.table} keeps the row with the highest '{version}', so an update that lowers '{min(changing)}' would be lost; "
                "create the table again as a ReplacingMergeTree without a version column, which keeps the row that was written last"
            )

    def check_deduplication(self) -> None:
        """A batch is repeated after a failure, and the table must then recognize its token, or replace its rows."""
        if "ReplacingMergeTree" in self.engine:
            return
        refusal = f"{self.table} would keep a batch twice that is repeated after a failure"
        or_accept = "or accept that with 'delivery' = 'at-least-once'"
        if not self.engine.endswith("MergeTree"):
            raise ValueError(f"{refusal}, because the engine {self.engine} has no deduplication; write to a MergeTree, {or_accept}")
        is_replicated = self.engine.startswith(("Replicated", "Shared"))
        setting = "replicated_deduplication_window" if is_replicated else "non_replicated_deduplication_window"
        own = re.search(rf"\b{setting} = '?(\d+)", self.definition)
        # The server's configuration gives the default, and has a section of its own for replicated tables.
        defaults = "system.replicated_merge_tree_settings" if self.engine.startswith("Replicated") else "system.merge_tree_settings"
        with marking_outages():
            window = own[1] if own else self.execute(f"SELECT value FROM {defaults} WHERE name = '{setting}'")
        if str(window) == "0":
            raise ValueError(f"{refusal}; run ALTER TABLE {self.table} MODIFY SETTING {setting} = 1000, {or_accept}")

    def round(self, name: str, values: pa.Array) -> pa.Array:
        """`values` with the precision of column `name`. A warning says so once."""
        result = rounded(values, self.columns[name])
        if name not in self.rounded_columns and convert(values, self.columns[name]) is None and not result.equals(values):
            self.rounded_columns.add(name)
            message = "column '%s' of %s has the type %s, so its values lose their last digits"
            logging.getLogger(__name__).warning(message, name, self.table, self.columns[name])
        return result

    def convert(self, rows: pa.Table, key: list[str], first_index: int, refused: dict[int, str]) -> pa.Table:
        """`rows` with the types of the table. The rows that it cannot hold are added to `refused`, counted from `first_index`."""
        columns = []
        for name, column in zip(rows.column_names, rows.columns):
            kind = self.columns[name]
            # Two keys must not become one.
            values = column.combine_chunks() if name in key else self.round(name, column.combine_chunks())
            converted = convert(values, kind)
            columns.append(values if converted is None else converted)
            for index in range(len(values)) if converted is None else ():
                if convert(value := values.slice(index, 1), kind) is None:
                    shown = " ".join(value.to_string().split())[2:-2][:VALUE_CHARACTERS_MAX]
                    reason = f"column '{name}' of {self.table} has the type {' '.join(kind.split())}, which cannot hold {shown} exactly"
                    refused.setdefault(first_index + index, f"{reason}; change the column's type, or cast the value")
        return pa.table(columns, names=rows.column_names)

    def write(self, batch: Batch) -> None:
        if not self.is_checked:
            self.check(batch)
        refused: dict[int, str] = {}
        rows = self.convert(batch.arrow, batch.key, 0, refused)
        deletes = self.convert(pa.Table.from_pylist(batch.deletes, batch.arrow.select(batch.key).schema), batch.key, len(rows), refused)
        if refused:
            raise RefusedRowsError(refused)

        with marking_outages(), marking_size_limits():
            self.insert(rows, None if batch.key else batch.id)
            if batch.key and not self.partition_columns <= set(batch.key):
                for start in range(0, len(rows), KEYS_MAX):
                    self.rewrite_moved(rows.slice(start, KEYS_MAX), batch.key)
            if len(deletes):
                self.execute(f"DELETE FROM {self.table} WHERE {has_key(deletes)}")

    def insert(self, rows: pa.Table, token: str | None) -> None:
        """Rows with a key have no `token`. They must take effect again, because an earlier deletion may have been repeated, too."""
        if not len(rows):
            return
        try:
            self.client.insert_arrow(self.table, rows, settings={"insert_deduplication_token": token or str(uuid4()), "async_insert": 0})
        except DatabaseError as error:
            if is_about_view(error):
                raise
            if error.code == VIOLATED_CONSTRAINT and (row := re.search(r"is violated at row (\d+)", str(error))):
                raise RefusedRowsError({int(row[1]) - 1: str(error)}) from None
            # Halving writes some parts before the run fails. Once the table is corrected they come again, under the token of the whole.
            if error.code in VALUE_CODES and token is None:
                raise RefusedBatchError(str(error)) from None
            raise

    def rewrite_moved(self, rows: pa.Table, key: list[str]) -> None:
        """Rows replace each other only within a partition. If an update has moved one of `rows` to another, they are written anew."""
        source = f"FROM {self.table} WHERE {has_key(rows.select(key))}"
        moved = f"SELECT 1 {source} GROUP BY {', '.join(map(quote_identifier, key))} HAVING uniqExact(_partition_id) > 1"
        if int(self.execute(f"SELECT count() FROM ({moved})")):
            self.execute(f"DELETE {source}")
            self.insert(rows, None)

    def execute(self, statement: str) -> Any:
        return self.client.command(statement, settings={"max_query_size": 2 * len(statement.encode()) + 1000})

    def close(self) -> None:
        self.client.close()


def has_key(keys: pa.Table) -> str:
    """The condition for the rows with one of these `keys`."""
    listed = ", ".join(f"({', '.join(map(literal, key.values()))})" for key in keys.to_pylist())
    return f"({', '.join(map(quote_identifier, keys.column_names))}) IN ({listed})"


def literal(value: Any) -> str:
    """The client's own literals lose fractions of seconds and digits of decimals."""
    if isinstance(value, datetime):
        moment = value.astimezone(timezone.utc) if value.tzinfo else value
        return f"toDateTime64('{moment:%Y-%m-%d %H:%M:%S.%f}', 6, 'UTC')"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return f"'{value:f}'" if isinstance(value, Decimal) else str(format_query_value(value))
