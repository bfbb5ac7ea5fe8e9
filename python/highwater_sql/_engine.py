"""The process that runs a query or a pipeline. src/cli/python_api.rs is the other end."""

from __future__ import annotations

import json
import os
import socket
import struct
import subprocess
import sys
import threading
import weakref
from importlib import metadata
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._errors import InvalidError, UnavailableError, error_of

NUMBER = struct.Struct("<Q")


def program() -> Path:
    """The program that was installed with this module, whether or not its folder is on the path."""
    for file in metadata.files("highwater-sql") or []:
        if file.name == "highwater" and (path := Path(file.locate()).resolve()).is_file():
            return path
    raise FileNotFoundError("the program of the package highwater-sql is gone: install its wheel again")


def encoded(table: pa.Table) -> pa.Buffer:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return sink.getvalue()


def decoded(stream: bytes) -> pa.Table:
    return pa.ipc.open_stream(stream).read_all()


class Engine:
    def __init__(self) -> None:
        self.socket, theirs = socket.socketpair()
        self.reader = self.socket.makefile("rb")
        self.lock = threading.Lock()
        with theirs:
            # Ctrl-C reaches only the caller, so that it has no effect while a notebook does something else
            self.process = subprocess.Popen(
                [program(), "python-api"],
                stdin=theirs.fileno(),
                env={"HIGHWATER_PYTHON": sys.executable, **os.environ},
                start_new_session=True,
            )
        self.close = weakref.finalize(self, Engine.release, os.getpid(), self.process, self.reader, self.socket)

    @staticmethod
    def release(owner: int, process: subprocess.Popen[bytes], *connections: Any) -> None:
        """The processes of functions end with the engine. A fork of the caller does not own it."""
        if os.getpid() == owner:
            process.kill()
            process.wait()
            for connection in connections:
                connection.close()

    def ask(self, request: str, *tables: pa.Table, **arguments: Any) -> tuple[Any, list[pa.Table]]:
        parts = [json.dumps({"request": request, **arguments}).encode(), *map(encoded, tables)]
        with self.lock:
            if not self.close.alive:
                raise InvalidError("the pipeline is closed")
            try:
                first, *streams = self.exchange(parts)
            except (ConnectionError, EOFError):
                self.close()
                raise UnavailableError(f"Highwater's process has ended with status {self.process.returncode}") from None
            except BaseException:
                # an interrupted request cannot be taken back
                self.close()
                raise
        header = json.loads(first)
        if header and "error" in header:
            raise error_of(header["kind"], header["error"])
        return header, [decoded(stream) for stream in streams]

    def exchange(self, parts: list[Any]) -> list[bytes]:
        self.socket.sendall(NUMBER.pack(len(parts)))
        for part in parts:
            self.socket.sendall(NUMBER.pack(len(part)))
            self.socket.sendall(part)
        return [self.read(self.read_number()) for _ in range(self.read_number())]

    def read_number(self) -> int:
        return int(NUMBER.unpack(self.read(NUMBER.size))[0])

    def read(self, count: int) -> bytes:
        if len(data := self.reader.read(count)) < count:
            raise EOFError
        return data
