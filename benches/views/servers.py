"""Highwater and PostgreSQL, each with the same rows in `accounts`."""

import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import psycopg
from processes import Failure

ACCOUNTS = "SELECT id, 'region-' || (id % 20) AS region, max(id * 7919 % 100003) AS cents FROM ids GROUP BY id"

# The second view keeps the pipeline running.
PIPELINE = """
CREATE TABLE ids (id BIGINT) WITH (
  'connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{rows}');
CREATE MATERIALIZED VIEW accounts AS {accounts};
CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
CREATE MATERIALIZED VIEW uptime AS SELECT count(*) AS seconds FROM ticks;
"""


@dataclass(frozen=True)
class Server:
    """A connection, and the process that serves it together with its children."""

    connection: psycopg.Connection[Any]
    pid: int

    def cpu_seconds(self) -> float:
        pids = [self.pid, *(child.pid for child in psutil.Process(self.pid).children(recursive=True))]
        # Linux derives the CPU clock of a process from its id. The times in /proc have steps of 10 ms.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)

    def wait_until_idle(self) -> None:
        """Gives checkpoints and compactions up to half a minute to finish."""
        for _ in range(15):
            before = self.cpu_seconds()
            time.sleep(2)
            if self.cpu_seconds() - before < 0.1:
                return


def free_ports() -> tuple[int, int]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(done.stderr.strip())
    return done.stdout.strip()


@contextmanager
def highwater(program: Path, rows: int, folder: Path, timeout_seconds: int) -> Iterator[Server]:
    api_port, sql_port = free_ports()
    definition = folder / "bank.sql"
    definition.write_text(PIPELINE.format(rows=rows, accounts=ACCOUNTS))
    command = [str(program), "server", f"--port={api_port}", f"--postgres={sql_port}", f"--dir={folder / 'server'}", "--log=warn"]
    deadline = time.monotonic() + timeout_seconds
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:

        def wait_for(database: str, sql: str) -> psycopg.Connection[Any]:
            url = f"postgresql://bench@127.0.0.1:{sql_port}/{database}"
            while process.poll() is None and time.monotonic() < deadline:
                with suppress(psycopg.OperationalError), psycopg.connect(url) as connection:
                    if connection.execute(sql).fetchall() == [(True,)]:
                        return psycopg.connect(url, autocommit=True)
                time.sleep(0.5)
            raise Failure(f"the server has ended, or has not loaded the view in {timeout_seconds} s: raise --timeout")

        try:
            wait_for("postgres", "SELECT true").close()
            run(program, "submit", definition, f"--server=http://127.0.0.1:{api_port}")
            with wait_for("bank", f"SELECT count(*) = {rows} FROM accounts") as connection:
                yield Server(connection, process.pid)
        finally:
            process.terminate()


@contextmanager
def postgres(rows: int, folder: Path) -> Iterator[Server]:
    """The table fits into the shared buffers, and one process runs a query, since parallel workers and JIT add CPU time."""
    script = Path(__file__).parents[2] / "tools/postgres.sh"
    settings = [f"shared_buffers={128 + rows // 10_000}MB", "max_parallel_workers_per_gather=0", "jit=off", "work_mem=256MB", "ssl=off"]
    folder.chmod(0o755)
    url = run(script, "start", folder / "postgres", "--watch-pid", str(os.getpid()), *settings)
    try:
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute(f"CREATE VIEW ids AS SELECT generate_series(1, {rows}::bigint) AS id")
            connection.execute(f"CREATE UNLOGGED TABLE accounts AS {ACCOUNTS} ORDER BY id")
            connection.execute("ALTER TABLE accounts ADD PRIMARY KEY (id)")
            connection.execute("VACUUM ANALYZE accounts")
            connection.execute("CREATE EXTENSION pg_prewarm; SELECT pg_prewarm('accounts'), pg_prewarm('accounts_pkey')")
            yield Server(connection, connection.info.backend_pid)
    finally:
        run(script, "stop", folder / "postgres")
