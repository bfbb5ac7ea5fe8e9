"""A client of `highwater server`. It runs the commands of the program, so it knows their contexts and has their errors."""

from __future__ import annotations

import base64
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from ._engine import decoded, program
from ._errors import EXIT_CODES, Error, error_of
from ._pipeline import Definition, Settings, is_file, texts_of
from ._rows import Rows, changes_of


class Client:
    """Without `url` and `context` it asks the server that the command line would ask. `ca` is the file of a certificate authority."""

    def __init__(
        self, url: str | None = None, *, context: str | None = None, token: str | None = None, ca: str | os.PathLike[str] | None = None
    ) -> None:
        if ca and url and url.lower().startswith("http://"):
            raise error_of("invalid", f"`ca` has no effect, because {url} is not encrypted\nhelp: give a URL that begins with https://")
        self._server = flags(server=url, context=context)
        secrets = {"HIGHWATER_TOKEN": token, "HIGHWATER_CA": ca}
        self._environment = {"NO_COLOR": "1"} | {name: os.fspath(value) for name, value in secrets.items() if value}

    def submit(self, definition: Definition, *, settings: Settings = None, **options: Any) -> Any:
        """Submits a file or SQL, with its Python project. `options` are those of `highwater submit`: `name`, `wait`, `dry_run` and so on."""
        if options.pop("functions", None):
            raise error_of(
                "invalid",
                "a server loads functions from files, so submit() does not take `functions`\n"
                "help: declare each in the definition: CREATE FUNCTION fee(cents BIGINT) RETURNS BIGINT LANGUAGE python AS 'shop.py:fee'",
            )
        arguments = [*flags(**options), *(f"--set={key}={value}" for key, value in texts_of(settings))]
        if is_file(definition):
            return self._json("submit", *arguments, "--", os.fspath(definition))
        return self._json("submit", *arguments, "-", text=str(definition))

    def rollback(self, name: str, **options: Any) -> Any:
        """Returns to the earlier version that ran last, or to the version `to`, with the files that it had."""
        return self._json("rollback", *flags(**options), "--", name)

    def repair(self, name: str, **options: Any) -> Any:
        """Makes the repairs `skip_record`, `reset_watermark` and `refill`, each a text or a list of them. Also takes `wait` and `dry_run`."""
        return self._json("repair", *flags(**options), "--", name)

    def pipelines(self) -> Any:
        return self._json("status")

    def describe(self, name: str) -> Any:
        return self._json("status", "--", name)

    def start(self, name: str, **options: Any) -> Any:
        return self._json("start", *flags(**options), "--", name)

    def stop(self, name: str, **options: Any) -> Any:
        return self._json("stop", *flags(**options), "--", name)

    def remove(self, name: str, **options: Any) -> Any:
        return self._json("rm", *flags(**options), "--", name)

    def query(self, name: str, sql: str) -> Rows:
        """Runs a SELECT over the materialized views of the pipeline `name`."""
        return Rows(decoded(self._run("show rows", "--arrow", "--", name, sql)), sql)

    def subscribe(self, name: str, view: str) -> Iterator[tuple[int, Rows]]:
        """As `Pipeline.subscribe`. It begins with the loop over it, and ends when the pipeline's process does."""
        with self._start("show rows", "--changes", "--", name, view) as process:
            try:
                parts: list[pa.Table] = []
                for line in map(json.loads, process.stdout or []):
                    if problem := line.get("problem"):
                        raise error_of(problem["title"], problem["detail"] + (f"\nhelp: {problem['help']}" if "help" in problem else ""))
                    if "rows" in line:
                        parts.append(decoded(base64.b64decode(line["rows"]["arrow"])))
                    elif any(map(len, parts)):
                        yield line["epoch"], changes_of(pa.concat_tables(parts), view)
                        parts = []
                finish(process)
            finally:
                process.kill()

    def _start(self, command: str, *arguments: str) -> subprocess.Popen[bytes]:
        pipe = subprocess.PIPE
        line = [str(program()), *command.split(), *self._server, *arguments]
        return subprocess.Popen(line, stdin=pipe, stdout=pipe, stderr=pipe, env=os.environ | self._environment)

    def _run(self, *arguments: str, text: str = "") -> bytes:
        with self._start(*arguments) as process:
            try:
                return finish(process, text)
            finally:
                process.kill()

    def _json(self, command: str, *arguments: str, text: str = "") -> Any:
        return json.loads(self._run(command, "--format=json", *arguments, text=text) or "null")


def flags(**options: Any) -> list[str]:
    given = {f"--{name.replace('_', '-')}": value for name, value in options.items() if value is not None and value is not False}
    pairs = [(flag, each) for flag, value in given.items() for each in (value if isinstance(value, (list, tuple)) else [value])]
    return [flag if value is True else f"{flag}={value}" for flag, value in pairs]


def finish(process: subprocess.Popen[bytes], text: str = "") -> bytes:
    """Gives `process` its input, and returns its output. Its notes are passed on."""
    output, notes = process.communicate(text.encode())
    if process.returncode < 0:
        raise Error(f"Highwater's process was killed by signal {-process.returncode}")
    if process.returncode:
        raise error_of(EXIT_CODES.get(process.returncode, ""), notes.decode(errors="replace"))
    sys.stderr.write(notes.decode(errors="replace"))
    return output
