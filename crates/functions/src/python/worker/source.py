"""Runs the generators of a source. Each fills a bounded buffer, from which another thread answers the engine's requests for rows."""

from __future__ import annotations

import asyncio
import inspect
import json
import reprlib
import threading
from collections import defaultdict, deque
from collections.abc import AsyncIterable, Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from itertools import groupby
from typing import Any

import pyarrow as pa

from .chunks import Converter, Records, form_of
from .link import INVALID, UNAVAILABLE, Failure
from .table import READY_PACKAGE, TableCode

# The names of splits in checkpoints: that of a source without the method `splits`, and the prefix of all others.
ONLY_SPLIT = "generator"
SPLIT_PREFIX = "split "

CHUNK_ITEMS = 8192
CHUNK_BYTES = 2 << 20
# A buffer starts small, because the size of the rows is not known yet.
FIRST_CAPACITY = 16
# The longest time for which a row waits for others.
LINGER_SECONDS = 0.01
# The time that generators get for their `finally` blocks when the run ends.
STOP_SECONDS = 1.0

ENCODER = json.JSONEncoder(sort_keys=True)


class Source(TableCode):
    main = "read"

    def __init__(self, declared: dict[str, Any], columns: pa.Schema, source: bytes) -> None:
        super().__init__(declared, columns, source)
        self.recovery: str = declared["call"]["recovery"]
        self.check_methods()
        self.converter = Converter(self.name, columns, [column["name"] for column in declared["columns"]])
        self.readers: dict[str, Reader] = {}
        self.threads: defaultdict[str, ThreadPoolExecutor] = defaultdict(lambda: ThreadPoolExecutor(1))

    def supplied_parameters(self) -> list[str]:
        return ["position"]

    def check_methods(self) -> None:
        """Makes sure that the code can keep the guarantee which EXPLAIN states."""
        needs = {
            "position": ("position" in self.parameters, "parameter `position`"),
            "acknowledge": (self.has_method("acknowledge"), "method `acknowledge`"),
        }
        if all(is_there for is_there, _ in needs.values()):
            raise self.invalid("it has both a position and a method `acknowledge`", "confirm positions in `commit(self, position)`")
        for recovery, (is_there, part) in needs.items():
            if is_there and recovery != self.recovery:
                raise self.invalid(f"it has a {part}, but 'recovery' is '{self.recovery}'", f"add 'recovery' = '{recovery}' to WITH")
            if not is_there and recovery == self.recovery:
                raise self.invalid(f"'recovery' is '{recovery}', but it has no {part}", "add that, or leave the option out")
        if self.has_method("commit") and self.recovery != "position":
            raise self.invalid("it has a method `commit`, but no position", "add the parameter `position` to `read`")
        if self.is_class and self.has_method("splits") != ("split" in self.parameters):
            raise self.invalid("it needs both a method `splits` and a parameter `split` of `read`, or neither", "add the missing one")

    def schedule(self, request: dict[str, Any], answer: Callable[[], None]) -> None:
        may_hang = request["method"] in ("open", "read")
        self.threads[request["arguments"]["split"] if may_hang else ""].submit(answer)

    def splits(self) -> list[pa.RecordBatch]:
        names = [ONLY_SPLIT]
        if self.has_method("splits"):
            created = self.create()
            try:
                names = [SPLIT_PREFIX + self.json_of(split, "split") for split in self.wait(created.splits())]
            finally:
                self.dispose(created)
        if not names and not self.declared["call"]["may_end"]:
            raise Failure(UNAVAILABLE, f"{self.name} has no splits", "a table with 'bounded' = 'false' needs at least one")
        return [pa.record_batch({"name": pa.array(list(dict.fromkeys(names)), pa.string())})]

    def json_of(self, value: Any, subject: str) -> str:
        try:
            return ENCODER.encode(value)
        except (TypeError, ValueError):
            message = f"{self.name} has given the {subject} {reprlib.repr(value)}, which cannot be stored as JSON"
            raise Failure(INVALID, message, "use a number, a string, or a list or dict of these") from None

    def open(self, split: str, position: str | None, is_resumed: bool, keeps_receipts: bool) -> None:
        if (split == ONLY_SPLIT) == self.has_method("splits"):
            message = f"{self.name} has gained or lost the method `splits` since the checkpoint, so its positions no longer apply"
            raise Failure(INVALID, message, "rename the table to read it from the start")
        arguments = {} if split == ONLY_SPLIT else {"split": json.loads(split.removeprefix(SPLIT_PREFIX))}
        if self.recovery == "position":
            default = inspect.signature(self.main_of(self.entry)).parameters["position"].default
            first = None if default is inspect.Parameter.empty else default
            arguments["position"] = first if position is None else json.loads(position)
        # A ready source without a position needs this to notice that its server has forgotten it.
        if self.declared["code"]["file"].startswith(READY_PACKAGE) and "is_resumed" in self.parameters:
            arguments["is_resumed"] = is_resumed
        self.readers[split] = Reader(self, arguments, keeps_receipts)
        self.readers[split].created.result()

    def read(self, split: str) -> list[Any]:
        return self.readers[split].next_chunk()

    def commit(self, split: str, items: int, position: str | None) -> None:
        """The first `items` of this run are durable."""
        reader = self.readers[split]
        created = reader.created.result()
        if self.recovery == "acknowledge":
            if receipts := reader.take_receipts(items):
                self.wait(created.acknowledge(receipts))
        elif self.has_method("commit") and position is not None:
            takes_split = "split" in inspect.signature(created.commit).parameters
            value = json.loads(position)
            self.wait(created.commit(split=reader.arguments["split"], position=value) if takes_split else created.commit(value))

    def close(self) -> None:
        readers = list(self.readers.values())
        for reader in readers:
            reader.stop()
        wait([reader.finished for reader in readers], STOP_SECONDS)
        for reader in readers:
            if reader.created.done() and not reader.created.exception():
                self.dispose(reader.created.result())


class Reader:
    """One generator and its buffer.

    The generator only appends to the buffer's lists, and the answering thread only removes their first items. So an item needs no lock.
    """

    def __init__(self, source: Source, arguments: dict[str, Any], keeps_receipts: bool) -> None:
        self.source = source
        self.arguments = arguments
        self.items: list[Any] = []
        self.positions: list[str | None] = []
        # A query acknowledges nothing, so its receipts would pile up.
        self.receipts: deque[Any] = deque(maxlen=None if keeps_receipts else 0)
        self.acknowledged = 0
        self.bytes_added = self.bytes_taken = 0
        self.capacity = FIRST_CAPACITY
        # The number of items at which the generator takes the lock, to wake the answering thread or to wait for it.
        self.threshold = 0
        self.permits: list[Iterator[dict[str, Any]]] = []
        self.changed = threading.Condition()
        self.has_room = asyncio.Event()
        self.task: asyncio.Task[Any] | None = None
        self.is_stopped = False
        self.created: Future[Any] = Future()
        self.finished: Future[None] = Future()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        source = self.source
        try:
            self.created.set_result(source.create())
            values = source.wait(source.main_of(self.created.result())(**self.arguments))
            if isinstance(values, AsyncIterable):
                source.wait(self.consume_async(values))
            elif isinstance(values, Iterable) and not isinstance(values, (str, bytes, Mapping)) and not hasattr(values, "columns"):
                self.consume(values)
            else:
                raise Failure(INVALID, f"{source.name} has returned {reprlib.repr(values)}", "a source yields its rows")
            if not source.declared["call"]["may_end"]:
                raise Failure(UNAVAILABLE, f"{source.name} has ended", "this counts as an outage, because 'bounded' is 'false'")
            self.finished.set_result(None)
        except BaseException as error:
            self.finished.set_exception(error)
            if not self.created.done():
                self.created.set_exception(error)
        self.wake()

    def consume(self, values: Iterable[Any]) -> None:
        takes_runs = self.source.recovery == "none" and self.source.converter.is_flat
        try:
            for kind, run in groupby(values, type):
                for value in run:
                    if self.add(value) and not self.wait_for_room():
                        return
                    if takes_runs and kind is dict:
                        self.add_run(run)  # noqa: B031
                        if not self.wait_for_room():
                            return
        finally:
            if inspect.isgenerator(values):
                values.close()

    def add_run(self, dicts: Iterator[dict[str, Any]]) -> None:
        """Appends dicts up to the threshold, in a loop that runs in C. Emptying `permits` ends that loop after its next dict."""
        with self.changed:
            self.permits = [dicts] * (self.threshold - len(self.items))
        self.items.extend(map(dict.copy, map(next, self.permits)))

    def wait_for_room(self) -> bool:
        """False if the generator has to stop."""
        with self.changed:
            self.changed.wait_for(self.may_continue)
        return not self.is_stopped

    async def consume_async(self, values: AsyncIterable[Any]) -> None:
        self.task = asyncio.current_task()
        try:
            async for value in values:
                if self.add(value):
                    # A generator that never waits must not starve the others.
                    await asyncio.sleep(0)
                    while not self.may_continue():
                        await self.has_room.wait()
                        self.has_room.clear()
        finally:
            if inspect.isasyncgen(values):
                await values.aclose()

    def add(self, value: Any) -> bool:
        """Appends an item. True if the generator has to ask whether it may continue."""
        source = self.source
        if source.recovery != "none":
            if type(value) is not tuple or len(value) != 2:
                second = "position" if source.recovery == "position" else "receipt"
                raise Failure(
                    INVALID, f"{source.name} has yielded {reprlib.repr(value)} without a {second}", f"write `yield row, {second}`"
                )
            value, mark = value
            if source.recovery == "position":
                self.positions.append(str(mark) if type(mark) is int else source.json_of(mark, "position"))
            else:
                self.positions.append(None)
                self.receipts.append(mark)
        if type(value) is dict and source.converter.is_flat:
            self.items.append(value.copy())
            return len(self.items) >= self.threshold
        item = source.converter.item_of(value)
        # Even an empty item counts, so that a buffer without bytes has only dicts.
        item.size += 1
        self.bytes_added += item.size
        self.items.append(item)
        return len(self.items) >= self.threshold or self.is_full()

    def is_full(self) -> bool:
        return len(self.items) >= self.capacity or self.bytes_added - self.bytes_taken >= CHUNK_BYTES

    def may_continue(self) -> bool:
        with self.changed:
            self.threshold = self.capacity if self.items else 0
            self.changed.notify_all()
            return self.is_stopped or not self.is_full()

    def interrupt(self) -> None:
        """Makes the generator take the lock after its next item. The caller holds that lock."""
        self.threshold = 0
        self.permits.clear()

    def wake(self) -> None:
        with self.changed:
            self.changed.notify_all()
        if self.task:
            self.source.loop.call_soon_threadsafe(self.has_room.set)

    def next_chunk(self) -> list[Any]:
        """Waits for an item, and returns it with those that follow soon. Returns no tables at the end of the generator."""
        with self.changed:
            self.interrupt()
            self.changed.wait_for(lambda: self.items or self.finished.done())
            self.changed.wait_for(lambda: self.is_full() or self.finished.done(), LINGER_SECONDS)
            items = self.items[:]
        if not items:
            self.finished.result()
            return []
        are_dicts = self.bytes_added == self.bytes_taken
        if not are_dicts:
            form = form_of(items[0])
            del items[next((index for index, item in enumerate(items) if form_of(item) != form), len(items)) :]
        tables = self.source.converter.chunk_of(items, are_dicts, self.positions[: len(items)])
        with self.changed:
            del self.items[: len(items)], self.positions[: len(items)]
            self.bytes_taken += 0 if are_dicts else sum(item.size for item in items if type(item) is Records)
            fitting = CHUNK_BYTES * len(items) // (tables[1].nbytes or 1) if are_dicts else CHUNK_ITEMS
            self.threshold = self.capacity = max(1, min(fitting, self.capacity * 4, CHUNK_ITEMS))
        self.wake()
        return tables

    def take_receipts(self, items: int) -> list[Any]:
        count, self.acknowledged = items - self.acknowledged, items
        return [self.receipts.popleft() for _ in range(count)]

    def stop(self) -> None:
        with self.changed:
            self.is_stopped = True
            self.interrupt()
        if self.task:
            self.source.loop.call_soon_threadsafe(self.task.cancel)
        self.wake()
