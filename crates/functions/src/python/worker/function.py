"""What all kinds of functions share: their declaration, their file, and the object that holds a state."""

from __future__ import annotations

import inspect
import logging
import reprlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import zip_longest
from typing import Any

import pyarrow as pa

from .link import BAD_ROW, INVALID, UNAVAILABLE, Failure, described
from .outages import RETRY_AFTER_MAX, is_marked, is_temporary, pauses, retry_after
from .project import load_advice, module_of
from .spelling import as_rows
from .values import array_of, changed_containers, copier, first_misfit, values_of

MISFIT_HELP = "convert it in the function, or declare another type"
OUTAGE_HELP = "this counts as an outage; if it is the fault of the row, catch it in the function"
OUTAGE_WARNING_SECONDS = 30


def is_async(function: Any) -> bool:
    return any(inspect.iscoroutinefunction(body) or inspect.isasyncgenfunction(body) for body in (function, type(function).__call__))


def shown_call(name: str, arguments: Iterable[tuple[str, Any]]) -> str:
    return f"{name}({', '.join(f'{name}={reprlib.repr(value)}' for name, value in arguments)})"


class Function:
    """A function that is loaded. Its subclasses have a method for each request, which takes and returns tables."""

    def __init__(self, declared: dict[str, Any], columns: pa.Schema, code: bytes) -> None:
        self.declared = declared
        self.name: str = declared["name"]
        self.type = columns.field(0).type
        self.states = States(self.name, list(columns)[1:], declared["state"], declared["declared_state"])
        # Grows while calls return, which is reported as progress.
        self.calls = 0
        self.next_warning = 0.0
        # No call begins before this monotonic time, which the service has set with Retry-After.
        self.pause_end = 0.0
        # pyarrow imports pandas for its first array, which must not count against the timeout of a call
        pa.array([])
        self.object = self.load(declared["code"], declared["entry"], code)
        # For each argument what makes the objects that its type hint names, if the module highwater_sql has declared it.
        self.builders: list[Callable[[Any], Any] | None] = getattr(module_of(declared["code"], code), "__highwater_builders__", [])

    def invalid(self, reason: str, advice: str) -> Failure:
        return Failure(INVALID, f"{self.name}() cannot be loaded: {reason}", advice)

    def is_outage(self, error: BaseException) -> bool:
        return is_temporary(error) if self.declared["detects_outages"] else is_marked(error)

    def raised(self, call: str, error: BaseException, advice: str) -> Failure:
        """The answer to a request in which `call` has raised `error`. The `advice` is for a bad row."""
        message = f"{call} raised {described(error)}"
        return Failure(UNAVAILABLE, message, OUTAGE_HELP) if self.is_outage(error) else Failure(BAD_ROW, message, advice)

    def heed_retry_after(self, error: BaseException) -> None:
        if seconds := retry_after(error):
            self.pause_end = max(self.pause_end, time.monotonic() + seconds)

    def pause_left(self) -> float:
        return max(self.pause_end - time.monotonic(), 0)

    def pauses_after(self, outage: BaseException) -> Iterator[float]:
        """The pauses between the repetitions of a call, until the timeout has passed. Each begins with the one that the service asks for.

        A restart would repeat all calls since the last checkpoint, and might never get past a service that refuses a few of them.
        """
        now = time.monotonic()
        timeout = self.declared["timeout"]
        if now >= self.next_warning:
            self.next_warning = now + OUTAGE_WARNING_SECONDS
            logging.getLogger(f"{self.name}()").warning("calls are repeated for up to %gs after %s", timeout, described(outage))
        for pause in pauses():
            # A restart would call the service before the time that it has named.
            limit = max(timeout, RETRY_AFTER_MAX) if self.pause_left() else timeout
            if time.monotonic() >= now + limit:
                return
            yield self.pause_left() + min(pause, timeout / 4)

    def repeat(self, call: Callable[[], Any], error: BaseException) -> Any:
        """The result of `call`, which has raised `error`, once the outage is over. Any other error is raised again."""
        waits = self.pauses_after(error)
        while self.is_outage(error):
            self.heed_retry_after(error)
            if (pause := next(waits, None)) is None:
                break
            self.sleep(pause)
            try:
                return call()
            except Exception as again:
                error = again
        raise error

    def sleep(self, seconds: float) -> None:
        """Reports progress meanwhile, so that the pause is not taken for a call that hangs."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            self.calls += 1
            time.sleep(min(left, self.declared["timeout"] / 4))
        self.calls += 1

    def load(self, code: dict[str, Any], entry: str, source: bytes) -> Any:
        try:
            found = getattr(module_of(code, source), entry, None)
            made = found() if inspect.isclass(found) else found
        except (Exception, SystemExit) as error:
            if is_temporary(error):
                message = f"{self.name}() cannot be loaded: {described(error)}"
                raise Failure(UNAVAILABLE, message, "is the service that it connects to out of reach?") from None
            raise self.invalid(described(error), load_advice(error)) from None
        if made is None:
            raise self.invalid(f"{code['file']} has no function '{entry}'", f"define it with `def {entry}(…)`, or as a class")
        return made

    def method(self, name: str, *arguments: str, awaited: bool = False) -> Callable[..., Any]:
        """The object's method `name`, which must take these `arguments`. `*` stands for those of the declaration."""
        count = self.declared["arguments"]
        method = self.object if name == "__call__" else getattr(self.object, name, None)
        form = f"{name}({', '.join(['self', *arguments]).replace('*', '…')})"
        if not callable(method):
            raise self.invalid(f"'{self.declared['entry']}' has no method {name}", f"define it as a class with `def {form}`")
        if is_async(method) and not awaited:
            raise self.invalid("it is async", "define it with `def`; a function of a row can be declared WITH ('call' = 'async')")
        if awaited and not is_async(method):
            raise self.invalid("it is declared with 'call' = 'async', but is not async", "define it with `async def`")
        try:
            inspect.signature(method).bind(*[None] * sum(count if argument == "*" else 1 for argument in arguments))
        except TypeError as error:
            if arguments == ("*",):
                reason = f"it is declared with {count} argument{'s' * (count != 1)}: {error}"
                raise self.invalid(reason, "give it the same arguments in SQL and in Python") from None
            advice = f"it takes {', '.join(arguments).replace('*', 'then the arguments that it has in SQL')}"
            raise self.invalid(f"{getattr(method, '__name__', name)}: {error}", advice) from None
        except ValueError:
            pass  # some built-in functions do not tell
        found: Callable[..., Any] = method
        return found

    def values(self, table: pa.RecordBatch, advice: str) -> list[list[Any]]:
        try:
            columns = [
                as_rows(values_of(column), column.type, names) for column, names in zip(table.columns, self.declared["declared_arguments"])
            ]
            return [list(map(build, column)) if build else column for column, build in zip_longest(columns, self.builders)]
        except Exception as error:
            raise Failure(BAD_ROW, f"an argument of {self.name}() is no value of Python: {error}", advice) from None


class States:
    """Makes objects with an attribute for each column of STATE, and takes them apart again."""

    def __init__(self, function: str, columns: Sequence[pa.Field], type_names: Sequence[str], declared: Sequence[dict[str, Any]]) -> None:
        self.declared = declared
        self.function, self.columns, self.type_names = function, columns, type_names
        self.names = names = [column.name for column in columns]

        def shown(state: Any) -> str:
            return shown_call("State", ((name, getattr(state, name, None)) for name in names))

        if wrong := [name for name in names if not name.isidentifier() or name.startswith("__")]:
            raise Failure(INVALID, f"the state of {function}() cannot have an attribute {wrong[0]!r}", "rename that column of STATE")
        # without other attributes, a misspelt one is an error rather than lost; the error has the name of the class
        self.kind = type(f"State({', '.join(names)})", (), {"__slots__": names, "__repr__": shown})

    def empty(self) -> Any:
        return self.clear(self.kind())

    def clear(self, state: Any) -> Any:
        for name in self.names:
            setattr(state, name, None)
        return state

    def values(self, column: pa.Array, subject: str) -> list[Any]:
        try:
            return values_of(column)
        except (ValueError, OverflowError) as error:
            raise Failure(BAD_ROW, f"{subject} of {self.function}() is no value of Python: {error}", "filter such rows out") from None

    def read(self, column: pa.StructArray) -> list[Any]:
        """An object for each row of `column`, also where that is NULL."""
        states = [self.kind() for _ in range(len(column))]
        for name, declared, values in zip(self.names, self.declared, column.flatten()):
            for state, value in zip(states, as_rows(self.values(values, "a state"), values.type, declared)):
                setattr(state, name, value)
        return states

    def write(self, states: Sequence[Any], is_null: Sequence[bool] | None = None) -> pa.StructArray:
        """The column of `states`. Without `is_null`, those whose attributes are all None are NULL."""
        arrays = [self.array(states, column, type_name) for column, type_name in zip(self.columns, self.type_names)]
        if is_null is None:
            is_null = list(map(all, zip(*(array.is_null().to_pylist() for array in arrays))))
        return pa.StructArray.from_arrays(arrays, fields=self.columns, mask=pa.array(is_null, pa.bool_()))

    def array(self, states: Sequence[Any], column: pa.Field, type_name: str) -> pa.Array:
        values = [getattr(state, column.name, None) for state in states]
        if changed := next(changed_containers(values, column.type), None):
            message = f"{self.function}() has left a {changed[0].__name__} in state.{column.name}, which would come back as a {changed[1].__name__}"
            raise Failure(INVALID, message, "keep a plain list for an ARRAY, and a plain dict for a MAP or a ROW")
        try:
            values = list(map(copier(column.type), values)) if column.type.num_fields else values
            return array_of(values, column.type)
        except Exception as error:
            index, reason = first_misfit(values, column.type) or (0, error)
            message = f"{self.function}() has left {reprlib.repr(values[index])} in state.{column.name}, which is no {type_name}: {reason}"
            raise Failure(BAD_ROW, message, MISFIT_HELP) from None
