"""What all kinds of functions share: their declaration, their file, and the object that holds a state."""

from __future__ import annotations

import inspect
import linecache
import reprlib
import sys
import types
from collections.abc import Callable, Iterable, Sequence
from importlib.util import decode_source
from itertools import zip_longest
from typing import Any

import pyarrow as pa

from .link import BAD_ROW, INVALID, Failure, described
from .spelling import spelled
from .values import array_of, changed_containers, copier, first_misfit, values_of

MISFIT_HELP = "convert it in the function, or declare another type"

# The files that have been run, each once, so that the functions of a file share its variables.
MODULES: dict[str, types.ModuleType] = {}


def module_of(file: str, code: bytes) -> types.ModuleType:
    if file not in MODULES:
        source = decode_source(code)
        linecache.cache[file] = (len(source), None, source.splitlines(keepends=True), file)
        # dataclasses and pickle look for a class's module by its name
        module = types.ModuleType(f"highwater_function_{len(MODULES)}")
        module.__file__ = file
        sys.modules[module.__name__] = module
        exec(compile(source, file, "exec", dont_inherit=True), module.__dict__)
        MODULES[file] = module
    return MODULES[file]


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
        # pyarrow imports pandas for its first array, which must not count against the timeout of a call
        pa.array([])
        self.object = self.load(declared["file"], declared["entry"], code)
        # For each argument what makes the objects that its type hint names, if the module highwater_sql has declared it.
        self.builders: list[Callable[[Any], Any] | None] = getattr(MODULES[declared["file"]], "__highwater_builders__", [])

    def invalid(self, reason: str, advice: str) -> Failure:
        return Failure(INVALID, f"{self.name}() cannot be loaded: {reason}", advice)

    def load(self, file: str, entry: str, code: bytes) -> Any:
        try:
            found = getattr(module_of(file, code), entry, None)
            made = found() if inspect.isclass(found) else found
        except ImportError as error:
            advice = f"install it for {sys.executable}; of a definition's own files only the named one is loaded"
            raise self.invalid(described(error), advice) from None
        except (Exception, SystemExit) as error:
            raise self.invalid(described(error), "correct its code") from None
        if made is None:
            raise self.invalid(f"{file} has no function '{entry}'", f"define it with `def {entry}(…)`, or as a class")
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
                spelled(values_of(column), column.type, names) for column, names in zip(table.columns, self.declared["declared_arguments"])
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
            for state, value in zip(states, spelled(self.values(values, "a state"), values.type, declared)):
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
