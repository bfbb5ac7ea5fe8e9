"""`@function`: CREATE FUNCTION from type hints, with the pickled function as its code."""

from __future__ import annotations

import base64
import functools
import inspect
import io
import marshal
import sys
import threading
import types
import typing
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol, TypeVar, overload

import cloudpickle
import pyarrow as pa

from ._types import builder_of, fields_of, is_optional, is_plain, name_in_sql, quoted, row_of_table, sql_type, without_annotation

Code = TypeVar("Code", bound=Callable[..., Any])

DECLARATION = "_highwater_declaration"
CACHED_FUNCTION = type(functools.cache(len))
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
    builders: list[Callable[[Any], Any] | None]


@overload
def function(code: Code, /) -> Code: ...
@overload
def function(*, name: str | None = None, state: Mapping[str, Any] | None = None, **options: Any) -> Callable[[Code], Code]: ...
def function(code: Any = None, /, *, name: str | None = None, state: Mapping[str, Any] | None = None, **options: Any) -> Any:
    """Marks a function or a class for the `functions` of `sql` and `start`. It can still be called as before.

    `state` has the type hints of the STATE of an aggregate or a keyed function. `options` are those of CREATE FUNCTION … WITH.
    """

    def mark(code: Code) -> Code:
        declared = declaration_of(code, name or name_of(code), state or {}, options)
        # a method takes no attributes
        marked: Any = functools.partial(code) if inspect.ismethod(code) else code
        setattr(marked, DECLARATION, vars(declared))
        return typing.cast(Code, marked)

    return mark if code is None else mark(code)


def name_of(code: Any) -> str:
    return str(getattr(code, "__name__", repr(code)))


def declaration_of(code: Any, name: str, state: Mapping[str, Any], options: dict[str, Any]) -> Declaration:
    if not name.isidentifier():
        raise TypeError(f"{name} cannot be the name of a function in SQL: give it one with function(name=…)")
    is_class, is_aggregate = inspect.isclass(code), hasattr(code, "accumulate")
    if not state and (is_aggregate or hasattr(code, "on_row")):
        raise TypeError(f'{name} needs the columns of its state: @function(state={{"total": int}})')
    if not all(map(is_plain, state.values())):
        raise TypeError(f"the state of {name} has scalars, lists and dictionaries: a record is a TypedDict with names in lower case")
    called = next(getattr(code, method) for method in ("accumulate", "on_row", "__call__") if hasattr(code, method)) if is_class else code
    parameters = list(inspect.signature(called).parameters.values())[is_class + bool(state) :]
    given = [one for one in parameters if one.kind != one.KEYWORD_ONLY or one.default is one.empty]
    arguments = {one.name: resolved(one.annotation, called, f"{one.name} of {name}") for one in given}
    giver = code.result if is_aggregate else called
    result = resolved(inspect.signature(giver).return_annotation, giver, f"the result of {name}")
    row = row_of_table(result)
    if state and not is_aggregate and row is None:
        raise TypeError(f"{name} is a keyed function and yields rows: give its result the hint Iterator[…]")

    if row is not None and len(fields_of(row) or ()) == 1:
        raise TypeError(f"a table of one column yields values, not records: give {name} a hint such as Iterator[int]")

    def columns(hints: Mapping[str, Any], written: Callable[[str], str] = name_in_sql) -> str:
        return ", ".join(f"{written(column)} {sql_type(hint, f'{column} of {name}')}" for column, hint in hints.items())

    returns = sql_type(result, f"the result of {name}") if row is None else f"TABLE ({columns(fields_of(row) or {name: row})})"
    head = f"CREATE {'AGGREGATE ' * is_aggregate}FUNCTION {quoted(name.lower())}({columns(arguments)}) RETURNS {returns}"
    if state:
        head += f" STATE ({columns(state, quoted)})"
    if any(without_annotation(hint) is pa.Array for hint in arguments.values()):
        options = {"call": "arrow", **options}
    elif (is_aggregate or not state) and not any(map(is_optional, arguments.values())):
        head += " RETURNS NULL ON NULL INPUT"
    if inspect.iscoroutinefunction(called) or inspect.isasyncgenfunction(called):
        options = {"call": "async", **options}
    listed = ", ".join(f"{literal(option)} = {literal(value)}" for option, value in options.items())
    return Declaration(name.lower(), head, f" WITH ({listed})" if options else "", [builder_of(hint) for hint in arguments.values()])


def resolved(hint: Any, code: Any, subject: str) -> Any:
    """One `hint` of `code`, which may be a text. Those of its other parameters need not be known at run time."""
    if hint is inspect.Parameter.empty:
        raise TypeError(f"{subject} has no type hint, which SQL needs")
    code = inspect.unwrap(getattr(code, "func", code))
    names = getattr(code, "__globals__", None) or getattr(type(code).__call__, "__globals__", {})
    try:
        return typing.get_type_hints(types.SimpleNamespace(__annotations__={"hint": hint}), names, include_extras=True)["hint"]
    except NameError as error:
        raise TypeError(f"the hint of {subject} cannot be read: {error} at the top of its module") from None


def literal(value: object) -> str:
    return "'" + str(value).replace("'", "''") + "'"


def statements_of(functions: Iterable[Any]) -> str:
    """The declarations of `functions`, with the values that their variables have now."""
    statements = []
    for code in functions:
        marked = vars(code).get(DECLARATION) if hasattr(code, "__dict__") else None
        declared = Declaration(**marked) if marked else declaration_of(code, name_of(code), {}, {})
        text = base64.b64encode(pickled(code, declared.builders)).decode()
        load = f"__import__('pickle').loads(__import__('base64').b64decode('{text}'))"
        path = repr([str(folder) for folder in sys.path]).replace("$", "\\x24")
        body = f"__import__('sys').path[:0] = {path}\nglobals()[{declared.name!r}], __highwater_builders__ = {load}"
        statements.append(f"{declared.head} LANGUAGE python AS $$\n{body}\n$${declared.tail};\n")
    return "".join(statements)


class Pickler(cloudpickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        if inspect.iscode(value):
            # cloudpickle drops the file's name, which tracebacks show
            return marshal.loads, (marshal.dumps(value),)
        if isinstance(value, CACHED_FUNCTION) and value.__module__ in ("__main__", *cloudpickle.list_registry_pickle_by_value()):
            # it would be looked up by its name
            return cached, (value.__wrapped__, value.cache_parameters())
        return super().reducer_override(value)


def cached(code: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(code)


def pickled(code: Any, builders: object) -> bytes:
    """`code` with what it uses of its own module, so that a script or a test file is not run again."""
    module, output = sys.modules.get(getattr(code, "func", code).__module__), io.BytesIO()
    with PICKLING:
        is_new = module is not None and module.__name__ not in cloudpickle.list_registry_pickle_by_value()
        if is_new:
            cloudpickle.register_pickle_by_value(module)
        try:
            Pickler(output).dump((code, builders))
            return output.getvalue()
        except Exception as error:
            advice = "open connections and load models in the __init__ of a class"
            raise TypeError(f"{name_of(code)} cannot be sent to another process: {error}; {advice}") from error
        finally:
            if is_new:
                cloudpickle.unregister_pickle_by_value(module)
