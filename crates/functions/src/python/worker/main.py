"""Answers Highwater's requests, and watches the process meanwhile."""

from __future__ import annotations

import asyncio
import json
import os
import resource
import select
import sys
import threading
from collections.abc import Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, NoReturn

import pyarrow as pa

from .aggregate import AggregateFunction
from .asynchronous import AsyncFunction
from .function import Function
from .keyed import KeyedFunction
from .link import ALL, CODE, INVALID, LINK, LOAD, PROGRESS, RESULT, Failure, described
from .logs import forward_logging
from .scalar import ArrowFunction, RowFunction
from .sink import Sink
from .source import Source
from .table import TableCode

# How often memory is checked and progress is reported.
WATCH_MILLISECONDS = 100

KINDS = {"row": RowFunction, "arrow": ArrowFunction, "aggregate": AggregateFunction, "keyed": KeyedFunction}
TABLE_KINDS = {"source": Source, "sink": Sink}


def decoded(body: bytes) -> tuple[dict[str, Any], list[pa.RecordBatch]]:
    """The first line of a request, and its tables."""
    end = body.index(b"\n")
    # a copy is aligned
    source, tables = pa.BufferReader(body[end + 1 :]), []
    while source.tell() < source.size():
        tables.extend(pa.ipc.open_stream(source))
    return json.loads(body[:end]), tables


def encoded(tables: Sequence[pa.RecordBatch | pa.Table]) -> list[Any]:
    """The pieces of an answer, among which are the tables' own buffers."""
    pieces: list[Any] = []
    sink = pa.PythonFile(SimpleNamespace(write=pieces.append, closed=False), mode="w")
    for table in tables:
        with pa.ipc.new_stream(sink, table.schema) as writer:
            writer.write(table)
    return pieces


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
        self.owner = "function"
        self.functions: dict[str, Function] = {}
        self.running: Function | None = None

    def serve(self) -> NoReturn:
        threading.Thread(target=self.watch, daemon=True).start()
        code = b""
        while True:
            kind, number, body = LINK.receive()
            if kind == CODE:
                code = body
                continue
            request, tables = decoded(body)
            try:
                if kind != LOAD:
                    self.running = self.functions[request["name"]]
                    LINK.send(RESULT, number, *encoded(getattr(self.running, request["method"])(*tables)))
                elif request["call"]["kind"] in TABLE_KINDS:
                    self.serve_table(number, TABLE_KINDS[request["call"]["kind"]](request, tables[0].schema, code))
                elif request["call"]["kind"] == "async":
                    asyncio.run(self.serve_async(number, request, tables[0].schema, code))
                else:
                    self.functions[request["name"]] = KINDS[request["call"]["kind"]](request, tables[0].schema, code)
                    LINK.send(RESULT, number)
            except Failure as failure:
                LINK.send(failure.kind, number, failure.body)
            self.running = None

    def serve_table(self, number: int, table: TableCode) -> NoReturn:
        """A source or a sink has the process to itself."""

        def answer(number: int, request: dict[str, Any], tables: list[pa.RecordBatch]) -> None:
            try:
                LINK.send(RESULT, number, *encoded(getattr(table, request["method"])(*tables, **request["arguments"]) or []))
            except BaseException as error:
                failure = table.failure_of(error)
                LINK.send(failure.kind, number, failure.body)

        self.owner = "table"
        LINK.send(RESULT, number)
        while True:
            _, number, body = LINK.receive()
            request, tables = decoded(body)
            table.schedule(request, partial(answer, number, request, tables))

    async def serve_async(self, number: int, declared: dict[str, Any], columns: pa.Schema, code: bytes) -> NoReturn:
        """An async function has the process to itself. It is loaded here, since clients of services need a running loop."""
        self.running = function = AsyncFunction(declared, columns, code)
        LINK.send(RESULT, number)
        loop = asyncio.get_running_loop()
        open_requests: set[asyncio.Task[None]] = set()

        async def answer(number: int, table: pa.RecordBatch) -> None:
            try:
                LINK.send(RESULT, number, *encoded(await function.call_concurrently(table)))
            except Failure as failure:
                LINK.send(failure.kind, number, failure.body)
            except BaseException as error:
                LINK.fail(
                    Failure(INVALID, f"{function.name}() has broken the event loop: {described(error)}", "let it cancel no other tasks")
                )

        def begin(number: int, table: pa.RecordBatch) -> None:
            task = loop.create_task(answer(number, table))
            open_requests.add(task)
            task.add_done_callback(open_requests.discard)

        def receive() -> NoReturn:
            while True:
                _, number, body = LINK.receive()
                loop.call_soon_threadsafe(begin, number, *decoded(body)[1])

        threading.Thread(target=receive, daemon=True).start()
        while True:
            await asyncio.sleep(WATCH_MILLISECONDS / 1000)
            # the loop ends calls that take too long, so it only has to show that it turns
            function.calls += len(open_requests)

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
                LINK.fail(Failure(INVALID, message, f"raise the {self.owner}'s 'memory'"))
            if running and running.calls != reported:
                reported = running.calls
                LINK.send(PROGRESS, ALL)
        os._exit(0)


forward_logging()
Worker(int(sys.argv[1])).serve()
