"""Runs a definition's functions for Highwater, which is at the other end of standard input. process.rs has the protocol."""

from __future__ import annotations

import dataclasses
import inspect
import json
import linecache
import math
import os
import reprlib
import resource
import select
import socket
import struct
import sys
import threading
import traceback
import types
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from importlib.util import decode_source
from itertools import chain
from numbers import Integral
from typing import Any, NoReturn

HEADER = struct.Struct("<cQ")
CODE, LOAD, CALL = b"S", b"L", b"C"
RESULT, BAD_ROW, INVALID, PROGRESS = b"R", b"E", b"I", b"P"

# How often memory is checked and progress is reported.
WATCH_MILLISECONDS = 100
RESULT_BYTES_MAX = 1 << 30
FLOAT_MAX = 3.4028235e38
FRAMES_MAX = 8
MESSAGE_CHARACTERS_MAX = 1000
OWN_FILE = "<string>"
NONE = type(None)

BAD_ROW_HELP = "catch it in the function, or SET 'expression_errors' to 'null' or 'bad_record'"


class Failure(Exception):
    """An answer that is no result."""

    def __init__(self, kind: bytes, message: str, advice: str) -> None:
        self.kind = kind
        self.body = json.dumps({"message": message.encode(errors="replace").decode(), "help": advice}).encode()


class Link:
    """The socket to Highwater. Standard input is left empty for the functions."""

    def __init__(self) -> None:
        self.socket = socket.socket(fileno=os.dup(0))
        self.reader = self.socket.makefile("rb")
        self.sending = threading.Lock()
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    def send(self, kind: bytes, body: bytes = b"") -> None:
        with self.sending:
            self.socket.sendall(HEADER.pack(kind, len(body)))
            self.socket.sendall(body)

    def receive(self) -> tuple[bytes, bytes]:
        header = self.reader.read(HEADER.size)
        if len(header) < HEADER.size:
            os._exit(0)
        kind, length = HEADER.unpack(header)
        return kind, self.reader.read(length)

    def fail(self, failure: Failure) -> NoReturn:
        self.send(failure.kind, failure.body)
        os._exit(1)


LINK = Link()

try:
    import pyarrow as pa
except ImportError as missing:
    LINK.fail(Failure(INVALID, f"{sys.executable} cannot import pyarrow: {missing}", f"{sys.executable} -m pip install pyarrow"))


def described(error: BaseException) -> str:
    """`error` with its traceback, on one line as all of Highwater's messages are. The frames of this program are left out."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename != OWN_FILE]
    places = [f"{os.path.basename(frame.filename)}:{frame.lineno} in {frame.name}" for frame in frames]
    if len(places) > FRAMES_MAX:
        places[FRAMES_MAX // 2 : -FRAMES_MAX // 2] = ["…"]
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:MESSAGE_CHARACTERS_MAX]
    return f"{text} (at {' > '.join(places)})" if places else text


def has_map(of: pa.DataType) -> bool:
    return bool(pa.types.is_map(of)) or any(has_map(of.field(index).type) for index in range(of.num_fields))


def values_of(column: pa.Array) -> list[Any]:
    # the option is several times slower
    values: list[Any] = column.to_pylist(maps_as_pydicts="lossy") if has_map(column.type) else column.to_pylist()
    return values


class Misfit(Exception):
    """A result that is not of the declared type."""


def is_missing(kind: type) -> bool:
    """True for the types of None, and of pandas' NA and NaT."""
    return kind is NONE or kind.__name__ in ("NAType", "NaTType")


def copier(of: pa.DataType) -> Callable[[Any], Any]:
    """Makes plain lists, dicts and tuples of a result. They are copies, since a function may change what it has returned or yielded."""
    if not of.num_fields:
        return lambda value: None if is_missing(type(value)) else value
    names = [of.field(index).name for index in range(of.num_fields)]
    parts = [copier(of.field(index).type) for index in range(of.num_fields)]

    def copy_list(value: Any) -> list[Any]:
        if isinstance(value, (str, bytes, Mapping)) or not isinstance(value, Iterable):
            raise Misfit(f"{reprlib.repr(value)} is no list")
        is_numpy = getattr(value, "ndim", 0) == 1 and not of.value_type.num_fields
        elements: list[Any] = value.tolist() if is_numpy else list(map(parts[0], value))  # type: ignore[attr-defined]
        return elements

    def copy_map(value: Any) -> list[Any]:
        if not isinstance(value, (Mapping, list)):
            raise Misfit(f"{reprlib.repr(value)} is no dict")
        return list(map(parts[0], dict(value).items()))

    def copy_row(value: Any) -> tuple[Any, ...]:
        if dataclasses.is_dataclass(value):
            value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        if isinstance(value, Mapping):
            if unknown := value.keys() - names:
                raise Misfit(f"the ROW has no field {unknown.pop()!r}")
            value = [value.get(name) for name in names]
        if not isinstance(value, (tuple, list)) or len(value) != len(names):
            raise Misfit(f"{reprlib.repr(value)} is no dict, dataclass or tuple of {len(names)}")
        return tuple(copy(part) for copy, part in zip(parts, value))

    copy = copy_map if pa.types.is_map(of) else copy_row if pa.types.is_struct(of) else copy_list
    return lambda value: None if is_missing(type(value)) else copy(value)


def check(values: Sequence[Any], of: pa.DataType) -> None:
    """Refuses what pyarrow would take silently as another value, such as 1.5 as 1. Nested `values` come from the `copier`."""
    kinds = set(map(type, values)) - {NONE}
    given = (value for value in values if value is not None)
    if pa.types.is_integer(of) and not all(issubclass(kind, Integral) for kind in kinds):
        if any(value != int(value) for value in given):
            raise Misfit("it is no whole number")
    elif pa.types.is_float32(of):
        if any(FLOAT_MAX < abs(value) < math.inf for value in given):
            raise Misfit("it is too large")
    elif pa.types.is_temporal(of) and any(issubclass(kind, (int, float)) for kind in kinds):
        raise Misfit("it is a number, and no value of the module datetime")
    elif pa.types.is_date(of) and any(issubclass(kind, datetime) for kind in kinds):
        raise Misfit("it has a time of day")
    elif pa.types.is_timestamp(of):
        if any((getattr(value, "tzinfo", None) is None) != (of.tz is None) for value in given):
            raise Misfit("it has a time zone" if of.tz is None else "it has no time zone")
    elif pa.types.is_struct(of):
        for field, column in zip(of, zip(*given)):
            check(column, field.type)
    elif of.num_fields:
        check(list(chain.from_iterable(given)), of.field(0).type)


def array_of(values: Sequence[Any], of: pa.DataType) -> pa.Array:
    if any(kind is not NONE and is_missing(kind) for kind in set(map(type, values))):
        values = [None if is_missing(type(value)) else value for value in values]
    check(values, of)
    return pa.array(values, of)


def is_plain_cast(given: pa.DataType, to: pa.DataType) -> bool:
    """True if Arrow's cast keeps each value or fails. Others round decimals, and make times and booleans of numbers."""
    families = [
        (pa.types.is_integer(given), pa.types.is_integer(to) or pa.types.is_floating(to)),
        (pa.types.is_floating(given), pa.types.is_integer(to) or pa.types.is_float64(to)),
        (pa.types.is_large_string(given) or pa.types.is_string_view(given), pa.types.is_string(to)),
    ]
    return bool(given == to) or any(map(all, families))


class Modules:
    """The files that have been run, each once, so that the functions of a file share its variables."""

    def __init__(self) -> None:
        self.by_file: dict[str, types.ModuleType] = {}

    def get(self, file: str, code: bytes) -> types.ModuleType:
        if file not in self.by_file:
            source = decode_source(code)
            linecache.cache[file] = (len(source), None, source.splitlines(keepends=True), file)
            # dataclasses and pickle look for a class's module by its name
            module = types.ModuleType(f"highwater_function_{len(self.by_file)}")
            module.__file__ = file
            sys.modules[module.__name__] = module
            exec(compile(source, file, "exec", dont_inherit=True), module.__dict__)
            self.by_file[file] = module
        return self.by_file[file]


class Function:
    """A function that is loaded."""

    def __init__(self, schema: pa.Schema, code: bytes, modules: Modules) -> None:
        declared = {key.decode(): value.decode() for key, value in schema.metadata.items()}
        self.name, self.returns, self.takes_arrays = declared["name"], declared["returns"], declared["call"] == "arrow"
        self.type = schema.field(0).type
        self.copy = copier(self.type)
        # The results of the open batch so far. Their number tells the progress, and the row that has failed.
        self.results: list[Any] = []
        self.call = self.load(declared["file"], declared["entry"], code, modules)
        self.check_signature(int(declared["arguments"]))

    def invalid(self, reason: str, advice: str) -> Failure:
        return Failure(INVALID, f"{self.name}() cannot be loaded: {reason}", advice)

    def load(self, file: str, entry: str, code: bytes, modules: Modules) -> Callable[..., Any]:
        try:
            found = getattr(modules.get(file, code), entry, None)
            function = found() if inspect.isclass(found) else found
        except ImportError as error:
            advice = f"install it for {sys.executable}; of a definition's own files only the named one is loaded"
            raise self.invalid(described(error), advice) from None
        except (Exception, SystemExit) as error:
            raise self.invalid(described(error), "correct its code") from None
        if not callable(function):
            advice = f"define it with `def {entry}(…)`, or as a class with `__call__`"
            raise self.invalid(f"{file} has no function '{entry}'", advice)
        bodies = [function, type(function).__call__]
        if any(inspect.iscoroutinefunction(body) or inspect.isasyncgenfunction(body) for body in bodies):
            raise self.invalid("async functions are not supported", "define it with `def`")
        loaded: Callable[..., Any] = function
        return loaded

    def check_signature(self, arguments: int) -> None:
        try:
            inspect.signature(self.call).bind(*[None] * arguments)
        except TypeError as error:
            reason = f"it is declared with {arguments} argument{'s' * (arguments != 1)}: {error}"
            raise self.invalid(reason, "give it the same arguments in SQL and in Python") from None
        except ValueError:
            pass  # some built-in functions do not tell

    def __call__(self, batch: pa.RecordBatch) -> pa.Array:
        column = self.of_arrays(batch) if self.takes_arrays else self.of_rows(batch)
        if isinstance(column, pa.ChunkedArray) or column.nbytes > RESULT_BYTES_MAX:
            message = f"{self.name}() has returned more than {RESULT_BYTES_MAX >> 30} GiB for {len(column)} rows"
            raise Failure(BAD_ROW, message, "return smaller values")
        return column

    def of_rows(self, batch: pa.RecordBatch) -> pa.Array:
        results = self.results = []
        try:
            columns = [values_of(column) for column in batch.columns]
        except (ValueError, OverflowError) as error:
            raise Failure(BAD_ROW, f"an argument of {self.name}() is no value of Python: {error}", BAD_ROW_HELP) from None

        def call_of(row: int) -> str:
            arguments = (f"{name}={reprlib.repr(column[row])}" for name, column in zip(batch.schema.names, columns))
            return f"{self.name}({', '.join(arguments)})"

        calls: Iterator[Any] = map(self.call, *columns)
        if self.type.num_fields:
            calls = map(self.copy, calls)
        try:
            # unlike `extend`, a loop does not take a function's StopIteration for the end
            for _ in columns[0]:
                results.append(next(calls))
        except Misfit as error:
            raise self.mismatch(f"the result of {call_of(len(results))} is", error) from None
        except (Exception, SystemExit) as error:
            raise Failure(BAD_ROW, f"{call_of(len(results))} raised {described(error)}", BAD_ROW_HELP) from None
        try:
            return array_of(results, self.type)
        except Exception as of_all:
            for row, result in enumerate(results):
                try:
                    array_of([result], self.type)
                except Exception as error:
                    raise self.mismatch(f"{call_of(row)} has returned {reprlib.repr(result)}, which is", error) from None
            raise self.mismatch(f"the results of {self.name}() together are", of_all) from None

    def of_arrays(self, batch: pa.RecordBatch) -> pa.Array:
        try:
            result = self.call(*batch.columns)
        except (Exception, SystemExit) as error:
            raise Failure(BAD_ROW, f"{self.name}() raised {described(error)}", BAD_ROW_HELP) from None
        if isinstance(result, (str, bytes, Mapping, set)) or not hasattr(result, "__len__") or len(result) != len(batch):
            message = f"{self.name}() has returned {reprlib.repr(result)} for {len(batch)} rows"
            raise Failure(INVALID, message, "with 'call' = 'arrow' it returns an array with a value for each row")
        try:
            is_of_objects = getattr(result, "dtype", None) == "O"
            if hasattr(result, "__arrow_c_stream__") and not is_of_objects:
                result = pa.chunked_array(result).combine_chunks()
            elif getattr(result, "ndim", 0) == 1 and not is_of_objects:
                result = pa.array(result)
            if isinstance(result, pa.Array) and is_plain_cast(result.type, self.type):
                return result.cast(self.type)
            return array_of(list(map(self.copy, values_of(result) if isinstance(result, pa.Array) else result)), self.type)
        except Exception as error:
            raise self.mismatch(f"a result of {self.name}() is", error) from None

    def mismatch(self, subject: str, error: Exception) -> Failure:
        return Failure(BAD_ROW, f"{subject} no {self.returns}: {error}", "convert it in the function, or declare another type")


def memory_in_use() -> int:
    try:
        with open("/proc/self/statm") as pages:
            _, resident, shared, *_ = map(int, pages.read().split())
        return (resident - shared) * resource.getpagesize()
    except FileNotFoundError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # in bytes on macOS


class Worker:
    def __init__(self, memory_max: int) -> None:
        self.memory_max = memory_max
        self.modules = Modules()
        self.functions: dict[str, Function] = {}
        self.running: Function | None = None

    def serve(self) -> NoReturn:
        threading.Thread(target=self.watch, daemon=True).start()
        code = b""
        while True:
            kind, body = LINK.receive()
            if kind == CODE:
                code = body
                continue
            try:
                stream = pa.ipc.open_stream(body)
                LINK.send(RESULT, self.load(stream.schema, code) if kind == LOAD else self.call(stream.read_next_batch()))
            except Failure as failure:
                LINK.send(failure.kind, failure.body)

    def load(self, schema: pa.Schema, code: bytes) -> bytes:
        function = Function(schema, code, self.modules)
        self.functions[function.name] = function
        return b""

    def call(self, batch: pa.RecordBatch) -> bytes:
        self.running = function = self.functions[batch.schema.metadata[b"name"].decode()]
        try:
            results = pa.record_batch([function(batch)], names=["result"])
        finally:
            self.running, function.results = None, []
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, results.schema) as writer:
            writer.write_batch(results)
        return bytes(sink.getvalue())

    def watch(self) -> NoReturn:
        """Reports progress, holds the process to its memory, and ends it with Highwater, even in the middle of a call."""
        closed = select.poll()
        closed.register(LINK.socket, select.POLLHUP)
        reported = 0
        while not closed.poll(WATCH_MILLISECONDS):
            running = self.running
            if (used := memory_in_use()) > self.memory_max:
                where = f" in {running.name}()" if running else ""
                message = f"Python uses {used >> 20} MiB{where}, more than its limit of {self.memory_max >> 20} MiB"
                LINK.fail(Failure(INVALID, message, "raise the function's 'memory'"))
            done = len(running.results) if running else 0
            if done and done != reported:
                LINK.send(PROGRESS)
            reported = done
        os._exit(0)


# what runs is what was submitted, and not a file that happens to be in the current directory
sys.path[:] = [folder for folder in sys.path if folder]
Worker(int(sys.argv[1])).serve()
