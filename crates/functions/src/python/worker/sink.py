"""Calls a sink with each batch."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any

import pyarrow as pa

from .link import INVALID, Failure
from .outages import class_names
from .spelling import spelled
from .table import TableCode
from .values import values_of

REFUSAL = "highwater_sql._errors.RefusedRowsError"


def dicts_of(table: pa.RecordBatch, declared: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    names = [column["name"] for column in declared]
    columns = [spelled(values_of(array), array.type, column) for array, column in zip(table.columns, declared)]
    return [dict(zip(names, row)) for row in zip(*columns)]


class Batch:
    """Implements `highwater_sql.Batch`. Each form of the rows is made when it is first used."""

    def __init__(self, declared: dict[str, Any], tables: Sequence[pa.RecordBatch], series: str, first_row: int) -> None:
        self._columns = declared["columns"]
        self._key = [self._columns[index] for index in declared["call"]["key"]]
        self._rows, self._extras, self._deleted = tables
        self._series = series
        self.id = f"{series}-{first_row}"
        self.key = [column["name"] for column in self._key]

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return iter(self.rows)

    def __repr__(self) -> str:
        return f"Batch(id={self.id!r}, {len(self._rows)} rows, {len(self._deleted)} deletes)"

    @cached_property
    def rows(self) -> list[dict[str, Any]]:
        return dicts_of(self._rows, self._columns)

    @cached_property
    def deletes(self) -> list[dict[str, Any]]:
        return dicts_of(self._deleted, self._key)

    @cached_property
    def arrow(self) -> pa.Table:
        return pa.table(self._rows.columns, names=[column["name"] for column in self._columns])

    @cached_property
    def row_ids(self) -> list[str]:
        return [f"{self._series}-{number}" for number in self._extras["number"].to_pylist()]

    @cached_property
    def messages(self) -> list[bytes]:
        if "message" not in self._extras.schema.names:
            raise Failure(INVALID, "the sink uses batch.messages, but the table has no format", "add 'format' = 'json' to WITH")
        return values_of(self._extras["message"])


class Sink(TableCode):
    main = "write"

    def __init__(self, declared: dict[str, Any], columns: pa.Schema, source: bytes) -> None:
        super().__init__(declared, columns, source)
        body = self.main_of(self.entry)
        if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
            raise self.invalid("it is a generator", "a sink is called with each batch, and returns when that is written")
        if not self.parameters:
            raise self.invalid("it has no parameter for the batch", "define it as `def write(batch)`")
        self.created: Any = None

    def supplied_parameters(self) -> list[str]:
        return self.parameters[:1]

    def write(self, *tables: pa.RecordBatch, series: str, first_row: int) -> list[pa.RecordBatch]:
        """Returns a table of the rows that the target refuses, if there are any."""
        if self.created is None:
            self.created = self.create()
        try:
            self.wait(self.main_of(self.created)(Batch(self.declared, tables, series, first_row)))
        except Exception as error:
            reasons = vars(error)["reasons"] if REFUSAL in class_names(error) else {}
            if not reasons or any(index not in range(len(tables[0]) + len(tables[2])) for index in reasons):
                raise
            return [pa.record_batch({"index": pa.array(list(reasons), pa.uint64()), "reason": list(map(str, reasons.values()))})]
        return []

    def close(self) -> None:
        created, self.created = self.created, None
        self.dispose(created)
