"""Calls a sink with each batch."""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any

import pyarrow as pa

from .link import INVALID, UNAVAILABLE, Failure
from .logs import redacted
from .outages import class_names, is_timeout, retry_after
from .spelling import spelled
from .table import TableCode
from .values import values_of

REFUSED_ROWS = "highwater_sql._errors.RefusedRowsError"
REFUSED_BATCH = "highwater_sql._errors.RefusedBatchError"


def dicts_of(table: pa.RecordBatch, declared: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    names = [column["name"] for column in declared]
    columns = [spelled(values_of(array), array.type, column) for array, column in zip(table.columns, declared)]
    return [dict(zip(names, row)) for row in zip(*columns)]


class Batch:
    """Implements `highwater_sql.Batch`. Each form of the rows is made when it is first used."""

    def __init__(self, declared: dict[str, Any], tables: Sequence[pa.RecordBatch], series: str, number: str) -> None:
        self._columns = declared["columns"]
        self._key = [self._columns[index] for index in declared["call"]["key"]]
        self._rows, self._extras, self._deleted = tables
        self._series = series
        self.id = f"{series}-{number}"
        self.key = [column["name"] for column in self._key]
        self.is_at_least_once = declared["call"]["is_at_least_once"]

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
    def precisions(self) -> dict[str, int]:
        return {column["name"]: column["precision"] for column in self._columns if column["precision"] is not None}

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

    def write(self, *tables: pa.RecordBatch, series: str, number: str) -> list[pa.RecordBatch]:
        """Returns a table with a `Verdict` of `connector/writer.rs`, unless the batch is written."""
        try:
            if self.created is None:
                self.created = self.create()
            self.wait(self.main_of(self.created)(Batch(self.declared, tables, series, number)))
        except Exception as error:
            verdict = json.dumps(self.verdict_of(error, len(tables[0]) + len(tables[2])), ensure_ascii=False)
            return [pa.record_batch({"verdict": [verdict.encode(errors="replace").decode()]})]
        return []

    def verdict_of(self, error: Exception, rows: int) -> dict[str, Any]:
        # A constructor has seen no rows to refuse.
        names = [] if self.created is None else class_names(error)
        reasons = vars(error)["reasons"] if REFUSED_ROWS in names else {}
        if reasons and all(index in range(rows) for index in reasons):
            return {"refused_rows": [(int(index), str(reason)) for index, reason in reasons.items()]}
        if REFUSED_BATCH in names:
            return {"refused_batch": f"{self.name} refuses a single row: {redacted(str(error))}"}
        failure = self.failure_of(error)
        if failure.kind != UNAVAILABLE:
            raise failure
        return {"outage": json.loads(failure.body) | {"is_timeout": is_timeout(error), "pause_ms": int(retry_after(error) * 1000)}}

    def close(self) -> None:
        created, self.created = self.created, None
        self.dispose(created)
