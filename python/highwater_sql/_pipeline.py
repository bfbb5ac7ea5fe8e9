"""Queries over frames, and pipelines that a script feeds."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from datetime import date, datetime, timedelta, timezone
from pathlib import Path
from typing import Any

from ._engine import Engine
from ._errors import DataError, Error
from ._frames import table_of
from ._functions import statements_of
from ._rows import Rows, changes_of

Definition = str | os.PathLike[str]
Settings = Mapping[str, object] | None

WORKERS_MAX = 1024
FILE_ENDINGS = (".sql", ".yaml", ".yml")


def is_file(definition: Definition) -> bool:
    return not isinstance(definition, str) or (
        definition.endswith(FILE_ENDINGS) and (len(definition.split()) == 1 or os.path.exists(definition))
    )


def texts_of(settings: Settings) -> list[tuple[str, str]]:
    return [(key, str(value).lower() if isinstance(value, bool) else str(value)) for key, value in (settings or {}).items()]


def described(definition: Definition, functions: Iterable[Any], settings: Settings, workers: int) -> dict[str, Any]:
    if not 1 <= workers <= WORKERS_MAX:
        raise ValueError(f"workers must be from 1 to {WORKERS_MAX}")
    file, text = (os.fspath(definition), "") if is_file(definition) else (None, definition)
    return {"file": file, "sql": text, "functions": statements_of(functions), "settings": texts_of(settings), "workers": workers}


def sql(query: Definition, /, *, functions: Iterable[Any] = (), settings: Settings = None, workers: int = 1, **frames: Any) -> Rows:
    """Runs a SELECT to its end or its LIMIT. Each of the `frames` is a table, and declarations may come before the SELECT."""
    definition, engine = described(query, functions, settings, workers), Engine()
    try:
        header, declared = engine.ask("declared", definition=definition)
        schemas = {name: table.schema for name, table in zip(header["tables"], declared)}
        tables = [table_of(frame, schemas.get(name.lower())) for name, frame in frames.items()]
        if empty := [name for name, table in zip(frames, tables) if not table.num_columns]:
            raise DataError(f"frame '{empty[0]}' has no columns")
        _, [result] = engine.ask("select", *tables, definition=definition, frames=[name.lower() for name in frames])
    finally:
        engine.close()
    return Rows(result)


def start(
    definition: Definition,
    *,
    feed: Iterable[str] = (),
    write: Iterable[str] = (),
    functions: Iterable[Any] = (),
    settings: Settings = None,
    workers: int = 1,
) -> Pipeline:
    """Starts a pipeline from its file or its SQL, without checkpoints.

    The tables in `feed` get their rows from `Pipeline.feed`. Only those in `write` are written; the others can be queried instead.
    """
    feed, write = ([names] if isinstance(names, str) else list(names) for names in (feed, write))
    return Pipeline(definition=described(definition, functions, settings, workers), feed=feed, write=write)


class Pipeline:
    """A running pipeline. Each method returns when all results of what it was given are there."""

    def __init__(self, **request: Any) -> None:
        self._engine = Engine()
        self._last_error = ""
        try:
            header, tables = self._engine.ask("start", **request)
        except BaseException:
            self._engine.close()
            raise
        self._schemas = {name: table.schema for name, table in zip(header["fed"], tables)}
        file = request["definition"]["file"]
        self._text = Path(file).read_text("utf-8", "replace") if file else request["definition"]["sql"]

    def feed(self, table: str, rows: Any) -> None:
        """Adds `rows` to a fed table, in one epoch. In a change stream with a PRIMARY KEY they replace the rows of their keys."""
        self._give(table, rows, 1)

    def delete(self, table: str, rows: Any) -> None:
        """Deletes `rows` from a fed change stream. With a PRIMARY KEY only that is needed."""
        self._give(table, rows, -1)

    def advance(self, time: date | str, table: str | None = None) -> None:
        """Moves the watermark of all fed tables, or of one, to `time`. Without a zone that is in UTC."""
        moment = time if isinstance(time, datetime) else datetime.fromisoformat(str(time).replace("Z", "+00:00"))
        origin = datetime(1970, 1, 1, tzinfo=timezone.utc if moment.tzinfo else None)
        self._ask("advance", table=table, time=(moment - origin) // timedelta(microseconds=1))

    def end(self, table: str | None = None) -> None:
        """Ends the input of all fed tables, or of one. If all input has an end then, this waits for it."""
        self._ask("end", table=table)

    def query(self, sql: str) -> Rows:
        """Runs a SELECT over the materialized views and the tables that are not written. The rows are sorted."""
        return Rows(self._ask("query", sql=sql)[1][0], f"{self._text} {sql}")

    def subscribe(self, view: str) -> Subscription:
        """The rows of a view, and its changes from now on. `view` can also be a SELECT of its columns with a WHERE."""
        return Subscription(self, self._ask("subscribe", sql=view)[0]["subscription"])

    def close(self) -> None:
        """Stops the pipeline. If it has failed, and no call has told so, this does."""
        try:
            if self._engine.close.alive:
                self._engine.ask("stop")
        except Error as error:
            if str(error) != self._last_error:
                raise
        finally:
            self._engine.close()

    def __enter__(self) -> Pipeline:  # noqa: PYI034
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind:
            self._engine.close()
        self.close()

    def _give(self, table: str, rows: Any, weight: int) -> None:
        frame = table_of(rows, self._schemas.get(table, self._schemas.get(table.lower())))
        # an empty list has no columns, and some may be required
        if frame.num_columns == 0 and table in self._schemas:
            frame = self._schemas[table].empty_table()
        self._ask("feed", frame, table=table, weight=weight)

    def _ask(self, request: str, *tables: Any, **arguments: Any) -> tuple[Any, list[Any]]:
        try:
            return self._engine.ask(request, *tables, **arguments)
        except Error as error:
            self._last_error = str(error)
            raise


class Subscription:
    """Gives `(epoch, changes)` for each epoch with changes, whose column `diff` is 1 for a row that came and -1 for one that went.

    If all tables are fed, a loop over it ends when it has caught up, and a later loop goes on from there. Else it ends with the pipeline.
    """

    def __init__(self, pipeline: Pipeline, number: int) -> None:
        self._pipeline, self._number = pipeline, number

    def __iter__(self) -> Iterator[tuple[int, Rows]]:
        while True:
            header, tables = self._pipeline._ask("poll", subscription=self._number)
            if tables:
                yield header["epoch"], changes_of(tables[0], self._pipeline._text)
            elif not header["wait"]:
                return

    def close(self) -> None:
        """Lets the pipeline forget the changes that were not read."""
        self._pipeline._ask("unsubscribe", subscription=self._number)
