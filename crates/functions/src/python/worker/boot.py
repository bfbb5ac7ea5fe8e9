"""Reads the modules of Highwater's Python worker from standard input, and runs them."""

import json
import os
import struct
import sys
import types


def read(count: int) -> bytes:
    data = b""
    while len(data) < count:
        data += os.read(0, count - len(data)) or os._exit(0)
    return data


# what runs is what was submitted, and not a file that happens to be in the current directory
sys.path[:] = [folder for folder in sys.path if folder]
sys.modules["highwater_worker"] = types.ModuleType("highwater_worker")
for name, source in json.loads(read(struct.unpack("<cQQ", read(17))[2])):
    module = sys.modules[f"highwater_worker.{name}"] = types.ModuleType(f"highwater_worker.{name}")
    module.__package__ = "highwater_worker"
    exec(compile(source, "<highwater>", "exec"), module.__dict__)
