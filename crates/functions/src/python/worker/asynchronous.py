"""Async functions: the calls of all open requests share one event loop, one limit of concurrency and one of their rate."""

from __future__ import annotations

import asyncio
import inspect
from copy import deepcopy
from itertools import islice
from typing import Any

import pyarrow as pa

from .link import UNAVAILABLE, Failure
from .outages import pauses
from .scalar import Outcomes, RowFunction
from .values import copier


class TimedOut(Exception):
    """Unlike a TimeoutError, it cannot be the function's own."""


def unshared(value: Any) -> Any:
    """`value` for a call that may change it, and be repeated."""
    return deepcopy(value) if type(value).__hash__ is None else value


class AsyncFunction(RowFunction):
    def __init__(self, declared: dict[str, Any], columns: pa.Schema, code: bytes) -> None:
        super().__init__(declared, columns, code)
        self.concurrency: int = declared["call"]["concurrency"]
        self.retries: int = declared["call"]["retries"]
        self.interval: float = 1 / declared["call"]["rate"] if declared["call"]["rate"] else 0
        self.slots = asyncio.Semaphore(self.concurrency)
        self.turn = asyncio.Lock()
        self.next_start = 0.0
        self.copy = copier(self.type)

    async def call_concurrently(self, table: pa.RecordBatch) -> list[pa.RecordBatch]:
        columns, outcomes = self.rows_of(table)
        results: list[Any] = [None] * len(table)
        rows = enumerate(zip(*columns))

        async def take_rows() -> None:
            for row, arguments in rows:
                async with self.slots:
                    results[row] = await self.result_of(row, arguments, outcomes)

        tasks = [asyncio.create_task(take_rows()) for _ in range(min(self.concurrency, len(table)))]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
        return outcomes.of_values(results)

    async def result_of(self, row: int, arguments: tuple[Any, ...], outcomes: Outcomes) -> Any:
        retries = islice(pauses(), self.retries)
        during_outage = None
        while True:
            await self.wait_for_turn()
            result, error = await self.attempt(tuple(map(unshared, arguments)))
            if error is None:
                break
            pause = next(retries, None)
            if pause is not None or self.is_outage(error):
                self.heed_retry_after(error)
            if pause is None and self.is_outage(error):
                during_outage = during_outage or self.pauses_after(error)
                pause = next(during_outage, None)
            if pause is None:
                break
            await asyncio.sleep(pause)
        if isinstance(error, TimedOut):
            message = f"{outcomes.call_of(row)} has not returned within {self.declared['timeout']:g}s"
            raise Failure(UNAVAILABLE, message, "raise the function's 'timeout' or 'retries', or lower its 'concurrency'")
        try:
            if error is not None:
                raise error
            return self.copy(result)
        except (Exception, SystemExit, asyncio.CancelledError) as raised:
            outcomes.raised(row, raised)
            return None

    async def wait_for_turn(self) -> None:
        if self.interval or self.pause_left():
            async with self.turn:
                now = asyncio.get_running_loop().time()
                await asyncio.sleep(self.next_start - now)
                while left := self.pause_left():
                    await asyncio.sleep(left)
                # sleeps end late, which must not lower the rate; a pause must not allow a burst
                now = asyncio.get_running_loop().time()
                self.next_start = max(self.next_start, now - min(self.interval, 0.01) - 0.002) + self.interval

    async def attempt(self, arguments: tuple[Any, ...]) -> tuple[Any, BaseException | None]:
        """The result of one call, or what it has raised."""
        call = asyncio.create_task(self.awaited(arguments))
        try:
            done, _ = await asyncio.wait([call], timeout=self.declared["timeout"])
        finally:
            call.cancel()
        return call.result() if done else (None, TimedOut())

    async def awaited(self, arguments: tuple[Any, ...]) -> tuple[Any, BaseException | None]:
        try:
            called = self.body(*arguments)
            if inspect.isasyncgen(called):
                copy = copier(self.type.field(0).type) if self.type.num_fields else self.copy
                return [copy(row) async for row in called], None
            return await called, None
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            return None, error
