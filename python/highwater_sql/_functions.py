"""`@function`: CREATE FUNCTION from type hints, with the pickled function as its code."""

from __future__ import annotations

import base64
import inspect
import io
import marshal
import sys
import threading
import typing
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol, TypeVar, overload

import cloudpickle
import pyarrow as pa

from ._types import fields_of, is_optional, quoted, row_of_table, sql_type, without_annotation

Code = TypeVar("Code", bound=Callable[..., Any])

DECLARATION = "_highwater_declaration"
# cloudpickle's list of modules is global
PICKLING = threading.Lock()


class Context(Protocol):
    """The first argument of a keyed function: the key that it is called for, with its state and timers."""

    @property
    def key(self) -> Any: ...
    @property
    def state(self) -> Any: ...
    @property
    def time(self) -> datetime: ...
    @property
    def timers(self) -> list[datetime]: ...
    @property
    def input_has_ended(self) -> bool: ...
    def set_timer(self, time: datetime) -> None: ...
    def cancel_timer(self, time: datetime) -> None: ...
    def clear(self) -> None: ...


@dataclass(frozen=True)
class Declaration:
    name: str
    # CREATE FUNCTION before and after the code
    head: str
    tail: str


@overload
def function(code: Code, /) -> Code: ...
@overload
def function(*, name: str | None = None, state: Mapping[str, Any] | None = None, **options: Any) -> Callable[[Code], Code]: ...
def function(code: Any = None, /, *, name: str | None = None, state: Mapping[str, Any] | None = None, **options: Any) -> Any:
    """Marks a function or a class for the `functions` of `sql` and `start`. It can still be called as before.

    `state` has the type hints of the STATE of an aggregate or a keyed function. `options` are those of CREATE FUNCTION … WITH.
    """

    def mark(code: Code) -> Code:
        setattr(code, DECLARATION, vars(declaration_of(code, name or code.__name__, state or {}, options)))
        return code

    return mark if code is None else mark(code)


def declaration_of(code: Any, name: str, state: Mapping[str, Any], options: dict[str, Any]) -> Declaration:
    if not name.isidentifier():
        raise TypeError(f"{name} cannot be the name of a function in SQL: give it one with `name`")
    is_class, is_aggregate = inspect.isclass(code), hasattr(code, "accumulate")
    if not state and (is_aggregate or hasattr(code, "on_row")):
        raise TypeError(f'{name} needs the columns of its state: @function(state={{"total": int}})')
    called = next(getattr(code, method) for method in ("accumulate", "on_row", "__call__") if hasattr(code, method)) if is_class else code
    parameters = list(inspect.signature(called).parameters)[is_class + bool(state) :]
    arguments = {parameter: hint_of(called, parameter, name) for parameter in parameters}
    result = hint_of(code.result if is_aggregate else called, "return", name)
    row = row_of_table(result)
    if state and not is_aggregate and row is None:
        raise TypeError(f"{name} is a keyed function and yields rows: give its result the hint Iterator[…]")

    def columns(hints: Mapping[str, Any], case: Callable[[str], str] = str.lower) -> str:
        return ", ".join(f"{quoted(case(column))} {sql_type(hint, f'{column} of {name}')}" for column, hint in hints.items())

    returns = sql_type(result, f"the result of {name}") if row is None else f"TABLE ({columns(fields_of(row) or {name: row})})"
    head = f"CREATE {'AGGREGATE ' * is_aggregate}FUNCTION {quoted(name.lower())}({columns(arguments)}) RETURNS {returns}"
    if state:
        head += f" STATE ({columns(state, str)})"
    if any(without_annotation(hint) is pa.Array for hint in arguments.values()):
        options = {"call": "arrow", **options}
    elif (is_aggregate or not state) and not any(map(is_optional, arguments.values())):
        head += " RETURNS NULL ON NULL INPUT"
    if inspect.iscoroutinefunction(called) or inspect.isasyncgenfunction(called):
        options = {"call": "async", **options}
    listed = ", ".join(f"{literal(option)} = {literal(value)}" for option, value in options.items())
    return Declaration(name.lower(), head, f" WITH ({listed})" if options else "")


def hint_of(code: Any, parameter: str, name: str) -> Any:
    if parameter not in (written := getattr(code, "__annotations__", {})):
        raise TypeError(f"{'the result' if parameter == 'return' else parameter} of {name} has no type hint, which SQL needs")

    # the hints of the other parameters need not be known at run time
    def only() -> None: ...

    only.__annotations__ = {parameter: written[parameter]}
    return typing.get_type_hints(only, getattr(inspect.unwrap(code), "__globals__", {}), include_extras=True)[parameter]


def literal(value: object) -> str:
    return "'" + str(value).replace("'", "''") + "'"


def statements_of(functions: Iterable[Any]) -> str:
    """The declarations of `functions`, with the values that their variables have now."""
    statements = []
    for code in functions:
        marked = vars(code).get(DECLARATION) if hasattr(code, "__dict__") else None
        declared = Declaration(**marked) if marked else declaration_of(code, getattr(code, "__name__", repr(code)), {}, {})
        load = f"__import__('pickle').loads(__import__('base64').b64decode('{base64.b64encode(pickled(code)).decode()}'))"
        path = repr([str(folder) for folder in sys.path]).replace("$", "\\x24")
        body = f"__import__('sys').path[:] = {path}\nglobals()[{declared.name!r}] = {load}"
        statements.append(f"{declared.head} LANGUAGE python AS $$\n{body}\n$${declared.tail};\n")
    return "".join(statements)


class Pickler(cloudpickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        # cloudpickle drops the file's name, which tracebacks show
        return (marshal.loads, (marshal.dumps(value),)) if inspect.iscode(value) else super().reducer_override(value)


def pickled(code: Any) -> bytes:
    """`code` with what it uses of its own module, so that a script or a test file is not run again."""
    module, output = sys.modules.get(code.__module__), io.BytesIO()
    with PICKLING:
        is_new = module is not None and module.__name__ not in cloudpickle.list_registry_pickle_by_value()
        if is_new:
            cloudpickle.register_pickle_by_value(module)
        try:
            Pickler(output).dump(code)
            return output.getvalue()
        except Exception as error:
            advice = "open connections and load models in the __init__ of a class"
            raise TypeError(f"{code.__name__} cannot be sent to another process: {error}; {advice}") from error
        finally:
            if is_new:
                cloudpickle.unregister_pickle_by_value(module)
