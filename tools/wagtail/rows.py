"""Writes random rows into whatever tables exist, and compares tables with their copies."""

import json
import random
import uuid
from collections import Counter
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

from django.db import DatabaseError, connections

# Data migrations interpret the rows of these tables, so only they write them.
RESERVED_SUFFIXES = (
    "migrations",
    "content_type",
    "permission",
    "permissions",
    "_page",
    "_collection",
    "_locale",
    "_site",
    "_searchpromotion",
)


def random_value(chance: random.Random, kind: str, length: int | None) -> Any:
    if "Integer" in kind or kind == "FloatField":
        return chance.randrange(2)
    if kind == "BooleanField":
        return chance.random() < 0.5
    if kind.startswith("Date"):
        return datetime.fromisoformat("2024-01-01") + timedelta(seconds=chance.random() * 1e7)
    if kind == "UUIDField" or length == 32:
        return uuid.UUID(int=chance.getrandbits(128)).hex
    if kind == "CharField":
        # The full length shows a copy that was not widened.
        return "".join(chance.choices("abcdeé", k=length or 10))
    # Migrations read the content type and the title from the text of each revision.
    return json.dumps({"content_type": 1, "title": f"Page {chance.randrange(1000)}"})


def write_table(chance: random.Random, table: str) -> None:
    connection = connections["default"]
    introspection = connection.introspection
    quote = connection.ops.quote_name
    with connection.cursor() as cursor:

        def pick(column: str, parent: str) -> Any:
            cursor.execute(f"SELECT {quote(column)} FROM {quote(parent)} ORDER BY 1 DESC LIMIT 5")
            return chance.choice(cursor.fetchall() or [(None,)])[0]

        parents = introspection.get_relations(cursor, table)
        key = introspection.get_primary_key_column(cursor, table)
        columns = introspection.get_table_description(cursor, table)

        def random_row() -> dict[str, Any]:
            row = {}
            for column in columns:
                is_known = column.type_code in introspection.data_types_reverse
                kind = introspection.get_field_type(column.type_code, column) if is_known else "CharField"
                if column.name in parents:
                    row[quote(column.name)] = pick(*parents[column.name])
                elif column.name == "object_id":
                    row[quote(column.name)] = str(chance.randrange(1, 3))
                elif "Auto" not in kind:
                    row[quote(column.name)] = random_value(chance, kind, column.display_size)
            return row

        row = random_row()
        cursor.execute(f"INSERT INTO {quote(table)} ({', '.join(row)}) VALUES ({', '.join(['%s'] * len(row))})", list(row.values()))
        if key and row and not table.endswith("_group"):
            name, value = chance.choice(list(random_row().items()))
            cursor.execute(f"UPDATE {quote(table)} SET {name} = %s WHERE {quote(key)} = %s", [value, pick(key, table)])
            if chance.random() < 0.3:
                cursor.execute(f"DELETE FROM {quote(table)} WHERE {quote(key)} = %s", [pick(key, table)])


def write_some_rows(chance: random.Random, among: set[str] | None = None) -> None:
    """Inserts, updates and deletes in a few tables. Rows that break a constraint are skipped."""
    connection = connections["default"]
    if among and connection.vendor == "postgresql":
        # In a deadlock with a migration, this writer gives way.
        connection.cursor().execute("SET lock_timeout TO 100")
    tables = [name for name in connection.introspection.table_names() if not name.endswith(RESERVED_SUFFIXES)]
    tables = [name for name in tables if among is None or name in among]
    for table in chance.sample(tables, min(len(tables), 1 if among else 5)):
        # A migration may change the columns between two of Django's queries of the catalog.
        with suppress(DatabaseError, KeyError):
            write_table(chance, table)


def comparable(value: Any) -> Any:
    """The value in a form that is the same for both servers."""
    if isinstance(value, datetime):
        return value.replace(tzinfo=None)
    return str(value) if isinstance(value, uuid.UUID) else value


def read_rows(database: str, table: str, columns: list[str] | None = None) -> tuple[list[str], Counter[tuple[Any, ...]]]:
    connection = connections[database]
    quote = connection.ops.quote_name
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {', '.join(map(quote, columns)) if columns else '*'} FROM {quote(table)}")
        return [column[0] for column in cursor.description], Counter(tuple(map(comparable, row)) for row in cursor.fetchall())


def differing_tables() -> list[str]:
    differing = []
    for table in connections["default"].introspection.table_names():
        columns, rows = read_rows("default", table)
        with suppress(DatabaseError):
            if read_rows("copies", table, columns)[1] == rows:
                continue
        differing.append(table)
    return differing
