"""The tests use the program of the installed wheel, each in a folder of its own. python/check.sh runs them."""

import json
import os
import random
import socket
import subprocess
import textwrap
import time
from pathlib import Path

import highwater_sql
import pytest


class Project:
    def __init__(self, folder):
        self.folder = folder
        self.jobs = []

    def write(self, name, text):
        (self.folder / name).write_text(textwrap.dedent(text))

    def table(self, columns, rows, options=""):
        """The statement of a table `t` with these rows."""
        (self.folder / "t.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
        return f"CREATE TABLE t ({columns}) WITH ('connector' = 'file', 'path' = 't.jsonl', 'format' = 'json' {options});"

    def run(self, *arguments, **environment):
        command = [highwater_sql.program(), *arguments]
        return subprocess.run(
            command, check=False, cwd=self.folder, env=os.environ | environment, capture_output=True, text=True, timeout=120
        )

    def start(self, *arguments):
        with open(self.folder / "log", "a") as log:
            self.jobs.append(subprocess.Popen([highwater_sql.program(), *arguments], cwd=self.folder, stdout=log, stderr=log))
        return self.jobs[-1]

    def free_port(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            return free.getsockname()[1]

    def serve(self, service, *arguments, port=None):
        """Starts the broker or a server, and returns its port when that is open."""
        port = port or self.free_port()
        if service == "server":
            self.start("server", *arguments, "--port", str(port))
        else:
            self.start("dev", "broker", *arguments, "--listen", f"127.0.0.1:{port}")

        def is_open():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        self.wait_for(is_open)
        return port

    def query(self, declarations, query, *arguments, **environment):
        sink = "CREATE TABLE o WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json') AS"
        self.write("p.sql", f"{textwrap.dedent(declarations)}\n{sink} {query};")
        return self.run("run", "p.sql", "--no-progress", "--log", "warn", *arguments, **environment)

    def written(self, table="out"):
        return [json.loads(line) for part in sorted((self.folder / table).glob("part-*")) for line in part.read_text().splitlines()]

    def rows(self, declarations, query, *arguments):
        """The values of the query's rows, in any order."""
        done = self.query(declarations, query, *arguments)
        assert done.returncode == 0, done.stderr
        rows = [list(row.values()) for row in self.written()]
        for part in (self.folder / "out").glob("part-*"):
            part.unlink()
        return sorted(rows, key=json.dumps)

    def lines(self, name):
        path = self.folder / name
        return path.read_text().split() if path.exists() else []

    def wait_for(self, look):
        deadline = time.monotonic() + 120
        while not (found := look()):
            assert time.monotonic() < deadline, self.lines("log")
            time.sleep(0.05)
        return found

    def wait_for_end_of(self, pid):
        def has_ended():
            try:
                return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
            except FileNotFoundError, ProcessLookupError:
                return True

        self.wait_for(has_ended)


@pytest.fixture(scope="session")
def without_pandas(tmp_path_factory):
    """A folder that hides pandas from a process that has it on its path."""
    folder = tmp_path_factory.mktemp("without_pandas")
    (folder / "pandas.py").write_text("raise ModuleNotFoundError('the tests hide pandas')")
    return folder


@pytest.fixture
def project(tmp_path, without_pandas, monkeypatch):
    # Workers need only pyarrow. It imports pandas if it can, which is two thirds of the cost of starting one.
    monkeypatch.setenv("PYTHONPATH", str(without_pandas), prepend=os.pathsep)
    project = Project(tmp_path)
    yield project
    for job in project.jobs:
        job.terminate()
        job.wait()


@pytest.fixture
def rng():
    seed = int(os.environ.get("HIGHWATER_SEED") or (random.getrandbits(32) if os.environ.get("HIGHWATER_SOAK") else 1))
    print(f"HIGHWATER_SEED={seed}")
    return random.Random(seed)
