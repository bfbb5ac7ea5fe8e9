"""Aggregate functions: a class whose methods change and read the state of a group."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pyarrow as pa

from .function import Function, shown_call
from .link import INVALID, Failure
from .scalar import Outcomes

RAISED_HELP = "catch it in the function: a state may be half changed, so 'expression_errors' does not apply"


class AggregateFunction(Function):
    def __init__(self, declared: dict[str, Any], columns: pa.Schema, code: bytes) -> None:
        super().__init__(declared, columns, code)
        self.start = self.method("start", "state") if hasattr(self.object, "start") else None
        self.add_row = self.method("accumulate", "state", "*")
        self.add_state = self.method("merge", "state", "other")
        self.result_of = self.method("result", "state")

    def accumulate(self, states: pa.RecordBatch, groups: pa.RecordBatch, rows: pa.RecordBatch) -> list[pa.RecordBatch]:
        objects = self.started(states.column(0))
        for group, *arguments in zip(groups.column(0).to_pylist(), *self.values(rows, RAISED_HELP)):
            self.change(self.add_row, objects[group], arguments, rows.schema.names)
        return [pa.record_batch([self.states.write(objects, [False] * len(objects))], names=["state"])]

    def merge(self, states: pa.RecordBatch, groups: pa.RecordBatch, others: pa.RecordBatch) -> list[pa.RecordBatch]:
        objects, is_empty = self.states.read(states.column(0)), states.column(0).is_null().to_pylist()
        for group, other in zip(groups.column(0).to_pylist(), self.states.read(others.column(0))):
            if is_empty[group]:
                objects[group], is_empty[group] = other, False
            else:
                self.change(self.add_state, objects[group], [other], others.schema.names)
        return [pa.record_batch([self.states.write(objects, is_empty)], names=["state"])]

    def result(self, states: pa.RecordBatch) -> list[pa.RecordBatch]:
        objects = self.started(states.column(0))
        return Outcomes(self, lambda row: f"{self.name}.result({objects[row]})").of_calls(map(self.result_of, objects), len(objects))

    def started(self, column: pa.StructArray) -> list[Any]:
        """The states in `column`, which is NULL for a group without rows."""
        states = self.states.read(column)
        if self.start:
            for state, is_empty in zip(states, column.is_null().to_pylist()):
                if is_empty:
                    self.change(self.start, state, [], [])
        return states

    def change(self, method: Callable[..., Any], state: Any, arguments: list[Any], names: list[str]) -> None:
        try:
            returned = method(state, *arguments)
        except (Exception, SystemExit) as error:
            call = shown_call(f"{self.name}.{method.__name__}", zip(names, arguments))
            raise self.raised(call, error, RAISED_HELP) from None
        if returned is not None and returned is not state:
            message = f"{self.name}.{method.__name__}() has returned a value, which would be lost"
            raise Failure(INVALID, message, f"change the state in place: state.{self.states.names[0]} = …")
        self.calls += 1
