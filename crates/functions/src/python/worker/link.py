"""The socket to Highwater, and the errors that go over it."""

from __future__ import annotations

import json
import os
import re
import socket
import struct
import sys
import threading
import traceback
from typing import NoReturn

HEADER = struct.Struct("<cQQ")
CODE, LOAD, CALL = b"S", b"L", b"C"
RESULT, BAD_ROW, INVALID, UNAVAILABLE, PROGRESS = b"R", b"E", b"I", b"U", b"P"
LOG = b"G"
# The number of a frame that is for all open requests.
ALL = 0

# With a smaller buffer, the two processes take more turns for a large answer.
SOCKET_BYTES = 1 << 20
FRAMES_MAX = 8
MESSAGE_CHARACTERS_MAX = 1000
# This program, and the parts of Python through which it imports and calls the user's code.
HIDDEN_FILES = re.compile(r"<highwater>|<frozen importlib|/importlib/__init__\.py$|/concurrent/futures/")


class Failure(Exception):
    """An answer that is no result."""

    def __init__(self, kind: bytes, message: str, advice: str) -> None:
        self.kind = kind
        self.message = message.encode(errors="replace").decode()
        self.body = json.dumps({"message": self.message, "help": advice}).encode()


class Link:
    """Standard input is left empty for the functions."""

    def __init__(self) -> None:
        self.socket = socket.socket(fileno=os.dup(0))
        self.reader = self.socket.makefile("rb")
        self.writer = self.socket.makefile("wb")
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BYTES)
        self.sending = threading.Lock()
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    def send(self, kind: bytes, number: int, *body: bytes) -> None:
        try:
            with self.sending:
                self.writer.writelines([HEADER.pack(kind, number, sum(map(len, body))), *body])
                self.writer.flush()
        except ConnectionError:
            os._exit(0)

    def receive(self) -> tuple[bytes, int, bytes]:
        try:
            kind, number, length = HEADER.unpack(self.reader.read(HEADER.size))
            return kind, number, self.reader.read(length)
        except (struct.error, ConnectionError):
            os._exit(0)

    def fail(self, failure: Failure) -> NoReturn:
        self.send(failure.kind, ALL, failure.body)
        os._exit(1)


def described(error: BaseException) -> str:
    """`error` with its traceback, on one line as all of Highwater's messages are."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if not HIDDEN_FILES.search(frame.filename)]
    places = [f"{os.path.basename(frame.filename)}:{frame.lineno} in {frame.name}" for frame in frames]
    if len(places) > FRAMES_MAX:
        places[FRAMES_MAX // 2 : -FRAMES_MAX // 2] = ["…"]
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:MESSAGE_CHARACTERS_MAX]
    return f"{text} (at {' > '.join(places)})" if places else text


LINK = Link()

try:
    import pyarrow  # noqa: F401
except ImportError as missing:
    LINK.fail(Failure(INVALID, f"{sys.executable} cannot import pyarrow: {missing}", f"{sys.executable} -m pip install pyarrow"))
