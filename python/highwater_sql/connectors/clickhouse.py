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
from .._errors import TemporaryError
from .._variants import is_variant

# ClickHouse's codes for timeouts, network errors, too many queries or parts, a lack of memory or space, and missing replicas or Keeper.
TEMPORARY_CODES = (159, 202, 209, 210, 241, 242, 243, 252, 285, 319, 999)


@contextmanager
def marking_outages() -> Iterator[None]:
    try:
        yield
    except DatabaseError as error:
        # Without a code, the answer is that of a proxy.
        if isinstance(error, OperationalError) or error.code in TEMPORARY_CODES or re.search(r"HTTP status 5\d\d", str(error)):
            raise TemporaryError(str(error)) from None
        raise


class Table:
    """Inserts into an existing table, whose columns are matched by name."""

    def __init__(
        self, url: str, table: str, database: str = "default", username: str = "default", password: str = "", ca_file: str | None = None
    ) -> None:
        if not url.startswith(("http://", "https://")):
            raise ValueError("the URL must be that of the HTTP interface, such as http://host:8123")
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
            self.columns = {column[0] for column in self.client.query(f"DESCRIBE TABLE {self.table}").result_rows}
        self.is_checked = False

    def check(self, batch: Batch) -> None:
        # ClickHouse would silently drop such a column.
        if missing := set(batch.arrow.column_names) - self.columns:
            raise ValueError(f"{self.table} has no column '{min(missing)}'")
        if batch.key and "ReplacingMergeTree" not in self.definition:
            raise ValueError(f"with a PRIMARY KEY, {self.table} must be a ReplacingMergeTree that is ordered by that key")
        if not batch.key and not re.search(r"ENGINE = (Replicated|Shared)|non_replicated_deduplication_window = [1-9]", self.definition):
            message = "%s may get rows twice after a failure: give it the setting non_replicated_deduplication_window = 1000"
            logging.getLogger(__name__).warning(message, self.table)
        self.is_checked = True

    def write(self, batch: Batch) -> None:
        if not self.is_checked:
            self.check(batch)
        rows = batch.arrow
        columns = [column.flatten()[0] if is_variant(column.type) else column for column in rows.columns]
        # A keyed insert must take effect again, because an earlier deletion of its key may have been repeated, too.
        token = str(uuid4()) if batch.key else batch.id
        with marking_outages():
            if len(rows):
                settings = {"insert_deduplication_token": token, "async_insert": 0}
                self.client.insert_arrow(self.table, pa.table(columns, names=rows.column_names), settings=settings)
            if batch.deletes:
                keys = ", ".join(f"({', '.join(map(literal, key.values()))})" for key in batch.deletes)
                statement = f"DELETE FROM {self.table} WHERE ({', '.join(map(quote_identifier, batch.key))}) IN ({keys})"
                self.client.command(statement, settings={"max_query_size": 2 * len(statement.encode()) + 1000})

    def close(self) -> None:
        self.client.close()


def literal(value: Any) -> str:
    """The client's own literals lose fractions of seconds and digits of decimals."""
    if isinstance(value, datetime):
        moment = value.astimezone(timezone.utc) if value.tzinfo else value
        return f"toDateTime64('{moment:%Y-%m-%d %H:%M:%S.%f}', 6, 'UTC')"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return f"'{value:f}'" if isinstance(value, Decimal) else str(format_query_value(value))
