"""Keyed functions: the rows and timers of a key, one after the other in the order of their times."""

from __future__ import annotations

import reprlib
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta, timezone
from itertools import islice, repeat
from typing import Any

import pyarrow as pa

from .function import MISFIT_HELP, Function, States, shown_call
from .link import BAD_ROW, INVALID, Failure
from .values import Misfit, array_of, copier, first_misfit

RAISED_HELP = "catch it in the function: a state may be half changed, so 'expression_errors' does not apply"
MICROSECOND = timedelta(microseconds=1)
# The watermark of an input that has ended.
END = 2**63 - 1
# Limit for the timers of a key that other timers set after the end of the input.
CHAINED_TIMERS_MAX = 10_000


class Context:
    """The key that a function is called for, with its state and timers. docs/guides/python-functions.md describes it."""

    __slots__ = ("_has_ended", "_is_timer", "_key", "_now", "_origin", "_state", "_states", "_timers")

    def __init__(self, states: States, origin: datetime) -> None:
        self._states, self._origin = states, origin
        self._key: Any = None
        self._state: Any = None
        self._timers: list[int] = []
        # The time of the row or timer, in microseconds.
        self._now = 0
        self._is_timer = False
        self._has_ended = False

    @property
    def key(self) -> Any:
        return self._key

    @property
    def state(self) -> Any:
        return self._state

    @property
    def time(self) -> datetime:
        return self._origin + self._now * MICROSECOND

    @property
    def timers(self) -> list[datetime]:
        return [self._origin + time * MICROSECOND for time in self._timers]

    @property
    def input_has_ended(self) -> bool:
        return self._has_ended

    def set_timer(self, time: datetime) -> None:
        micros = (time - self._origin) // MICROSECOND
        if self._is_timer and micros <= self._now:
            raise ValueError(f"a timer that a timer sets must be later than it, and {time} is not")
        place = bisect_left(self._timers, micros)
        if self._timers[place : place + 1] != [micros]:
            self._timers.insert(place, micros)

    def cancel_timer(self, time: datetime) -> None:
        micros = (time - self._origin) // MICROSECOND
        place = bisect_left(self._timers, micros)
        if self._timers[place : place + 1] == [micros]:
            del self._timers[place]

    def clear(self) -> None:
        self._states.clear(self._state)
        self._timers.clear()


class KeyedFunction(Function):
    def __init__(self, declared: dict[str, Any], columns: pa.Schema, code: bytes) -> None:
        super().__init__(declared, columns, code)
        is_plain = callable(self.object) and not hasattr(self.object, "on_row")
        self.on_row = self.method("__call__" if is_plain else "on_row", "context", "*")
        self.on_timer = self.method("on_timer", "context") if hasattr(self.object, "on_timer") else None
        copy_value = copier(self.type.field(0).type)
        self.copy = copier(self.type) if self.type.num_fields > 1 else lambda value: (copy_value(value),)

    def call(self, times: pa.RecordBatch, keys: pa.RecordBatch, rows: pa.RecordBatch) -> list[pa.RecordBatch]:
        state, timers, expires, counts, *key_columns = keys.columns
        states, timers, expires = self.states.read(state), timers.to_pylist(), expires.to_pylist()
        key_values = [self.states.values(column, "a key") for column in key_columns]
        all_keys: Iterable[Any] = key_values[0] if len(key_values) == 1 else zip(*key_values) if key_values else repeat(None)
        time, arguments = rows.column(0), rows.select(range(1, rows.num_columns))
        events = zip(time.cast(pa.int64()).to_pylist(), zip(*self.values(arguments, RAISED_HELP)))
        origin = datetime(1970, 1, 1, tzinfo=timezone.utc if time.type.tz else None)
        turn = Turn(self, Context(self.states, origin), arguments.schema.names, **times.to_pylist()[0])
        for index, (count, key) in enumerate(zip(counts.to_pylist(), all_keys)):
            timers[index] = timers[index] or []
            expires[index] = turn.run(index, key, states[index], timers[index], expires[index], islice(events, count))
        new_states = [self.states.write(states), pa.array(timers, pa.list_(pa.int64())), pa.array(expires, pa.int64())]
        return [pa.record_batch(new_states, names=["state", "timers", "expires"]), turn.emitted()]


class Turn:
    """The calls for one request, and the rows that they emit."""

    def __init__(self, function: KeyedFunction, context: Context, names: list[str], watermark: int, ttl: int | None) -> None:
        self.function, self.context, self.names, self.watermark, self.ttl = function, context, names, watermark, ttl
        self.index = 0
        # The latest time of the key's rows and timers so far: results of a timer in the past must not be late.
        self.latest = -END
        self.expires: int | None = None
        self.keys: list[int] = []
        self.times: list[int] = []
        self.rows: list[Any] = []

    def run(
        self, index: int, key: Any, state: Any, timers: list[int], expires: int | None, rows: Iterator[tuple[int, tuple[Any, ...]]]
    ) -> int | None:
        """Handles a key's `rows` and its timers before the watermark. Returns the time at which its state expires."""
        context = self.context
        context._key, context._state, context._timers, context._has_ended = key, state, timers, False
        self.index, self.latest, self.expires = index, -END, expires if self.ttl is not None else None
        for time, arguments in rows:
            while timers and timers[0] < time:
                self.fire()
            context._is_timer = False
            self.handle(time, self.function.on_row, arguments)
        context._has_ended = self.watermark == END
        fires_left = len(timers) + CHAINED_TIMERS_MAX
        while timers and timers[0] < self.watermark:
            if context._has_ended and (fires_left := fires_left - 1) < 0:
                message = f"the input has ended, but the timers of {self.function.name}() for key {reprlib.repr(key)} keep setting new ones"
                raise Failure(INVALID, message, "set no periodic timer if context.input_has_ended")
            self.fire()
        if timers and not self.function.on_timer:
            self.fire()
        if self.expires is not None and self.expires < self.watermark:
            self.function.states.clear(state)
            return None
        return self.expires

    def fire(self) -> None:
        if not self.function.on_timer:
            message = f"{self.function.name}() has a timer, but nothing to call for it"
            raise Failure(INVALID, message, "define it as a class with `on_row(self, context, …)` and `on_timer(self, context)`")
        time = self.context._timers.pop(0)
        self.context._is_timer = True
        self.handle(time, self.function.on_timer, ())

    def handle(self, time: int, method: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        function, context = self.function, self.context
        context._now = time
        time = self.latest = max(self.latest, time)
        if self.ttl is not None:
            if self.expires is not None and self.expires <= time:
                function.states.clear(context._state)
            self.expires = min(time + self.ttl, END - 1)
        try:
            emitted = method(context, *arguments)
            if emitted is not None:
                if isinstance(emitted, (str, bytes, tuple, Mapping)) or not isinstance(emitted, Iterable):
                    raise Misfit(f"it has returned {reprlib.repr(emitted)}, but rows are yielded, or returned in a list")
                for row in emitted:
                    self.rows.append(function.copy(row))
                    self.keys.append(self.index)
                    self.times.append(time)
        except (Exception, SystemExit) as error:
            call = shown_call(function.name, zip(self.names, arguments)) if arguments else f"{function.name}.on_timer()"
            place = f"{call} for key {reprlib.repr(context._key)}"
            if isinstance(error, Misfit):
                raise Failure(BAD_ROW, f"{place} has emitted no {function.declared['returns']}: {error}", MISFIT_HELP) from None
            raise function.raised(place, error, RAISED_HELP) from None
        function.calls += 1

    def emitted(self) -> pa.RecordBatch:
        function = self.function
        try:
            rows = array_of(self.rows, function.type)
        except Exception as error:
            index, reason = first_misfit(self.rows, function.type) or (0, error)
            row = self.rows[index][0] if function.type.num_fields == 1 else self.rows[index]
            message = f"{function.name}() has emitted {reprlib.repr(row)}, which is no {function.declared['returns']}: {reason}"
            raise Failure(BAD_ROW, message, MISFIT_HELP) from None
        return pa.record_batch([pa.array(self.keys, pa.uint32()), pa.array(self.times, pa.int64()), rows], names=["key", "time", "row"])
