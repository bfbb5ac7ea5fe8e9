"""The checks of python/tests/test_connectors.py that take too long for every run."""

import time
from collections import Counter

import pytest
from test_connectors import CHECKPOINTS, FILES, RUN, source


@pytest.mark.parametrize(
    ("code", "options", "exit_code", "message"),
    [
        ("def rows(position): yield {}", "", 2, "add 'recovery' = 'position'"),
        ("def rows(): yield {}", ", 'recovery' = 'acknowledge'", 2, "has no method `acknowledge`"),
        ("def rows(position): yield {}", ", 'recovery' = 'position'", 2, "without a position"),
        ("def rows(position): yield {}, {1}", ", 'recovery' = 'position'", 2, "cannot be stored as JSON"),
        ("def rows(symbol): yield {}", ", 'arg.symbl' = 'x'", 2, "did you mean 'arg.symbol'?"),
        ("def rows(limit: int | None): yield {}", ", 'arg.limit' = 'x'", 2, "is not a valid int"),
        ("def rows(): return {'n': 1}", "", 2, "a source yields its rows"),
        ("def rows(): yield 5", "", 3, "has yielded 5, which is not a row"),
        ("def rows(): yield from [{'n': 1}, {'n': 2**40}]", "", 3, "record 2"),
        ("async def rows(key): yield {}[key]", ", 'arg.key' = '${env:KEY}'", 3, "KeyError: '******' (at own.py:1 in rows)"),
        ("def rows(): raise ConnectionError", "", 4, "outage"),
        ("def rows(): yield {}", ", 'bounded' = 'false'", 4, "rows has ended"),
        ("import os\ndef rows(): os._exit(7)", "", 4, "Python has ended"),
    ],
)
def test_mistakes_are_explained(project, code, options, exit_code, message):
    project.write("own.py", code)
    done = project.query(source("n INT", "rows", options), "SELECT * FROM t", KEY="hunter2")
    assert message in done.stderr
    assert done.returncode == exit_code


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_blocked_sink_suspends_the_generator(project, kind):
    project.write(
        "own.py",
        f"""
        import os, time
        {kind} rows():
            with open("yielded", "w", buffering=1) as file:
                for n in range(5000):
                    print(n, file=file)
                    yield {{"text": "x" * 20_000}}
        def write(batch):
            print(len(batch.rows), file=open("written", "a"))
            while not os.path.exists("released"):
                time.sleep(0.01)
        """,
    )
    sink = "CREATE TABLE o WITH ('connector' = 'python', 'sink' = 'own.py:write') AS SELECT * FROM t;"
    project.write("p.sql", "SET 'inflight_bytes' = '4 MiB';" + source("text STRING", "rows") + sink)
    job = project.start(*RUN, "--workers=1")
    project.wait_for(lambda: project.lines("written"))
    time.sleep(2)
    yielded = len(project.lines("yielded"))
    project.write("released", "")
    assert job.wait(120) == 0
    assert yielded < 1500
    assert sum(map(int, project.lines("written"))) == 5000


def test_nothing_is_acknowledged_or_written_before_a_checkpoint(project):
    project.write(
        "own.py",
        """
        import time
        def note(word):
            print(word, file=open("calls", "a"))
        class Queue:
            def read(self):
                try:
                    while True:
                        yield {"n": 1}, None
                        time.sleep(0.02)
                finally:
                    note("finally")
            def acknowledge(self, receipts):
                note("acknowledged " * len(receipts))
            def close(self):
                note("closed")
        def late(batch):
            note("written " * len(batch.rows))
        def early(batch):
            print(*batch.row_ids, file=open("seen", "a"))
        """,
    )
    sinks = """
        CREATE TABLE a WITH ('connector' = 'python', 'sink' = 'own.py:late') AS SELECT * FROM t;
        CREATE TABLE b WITH ('connector' = 'python', 'sink' = 'own.py:early', 'delivery' = 'at-least-once') AS SELECT * FROM t;"""
    project.write("p.sql", CHECKPOINTS.replace("50 ms", "1 h") + source("n INT", "Queue", ", 'recovery' = 'acknowledge'") + sinks)
    job = project.start(*RUN, "--workers=1")
    project.wait_for(lambda: len(project.lines("seen")) > 50)
    assert project.lines("calls") == []
    job.terminate()
    assert job.wait(120) == 0
    rows = len(set(project.lines("seen")))
    assert Counter(project.lines("calls")) == {"acknowledged": rows, "written": rows, "finally": 1, "closed": 1}


def test_a_sink_that_hangs_or_dies_gets_the_batch_again(project):
    project.write(
        "own.py",
        """
        import os, time
        def write(batch):
            print(batch.id, file=open("ids", "a"))
            calls = len(open("ids").readlines())
            time.sleep(1000) if calls == 1 else os._exit(1) if calls == 2 else None
        """,
    )
    sink = "CREATE TABLE o WITH ('connector' = 'python', 'sink' = 'own.py:write', 'timeout' = '3 s') AS SELECT * FROM t;"
    project.write("p.sql", CHECKPOINTS + project.table("n INT", [{"n": 1}]) + sink)
    assert project.run(*RUN).returncode == 0
    assert project.lines("ids") == project.lines("ids")[:1] * 3


@pytest.mark.parametrize(("aggregate", "expected"), [("count(*)", 100_001), ("sum(n)", 100_000 * 100_001 // 2)])
def test_a_large_frame_has_one_position(project, monkeypatch, aggregate, expected):
    monkeypatch.delenv("PYTHONPATH")
    code = "import pandas\ndef rows(position):\n yield pandas.DataFrame({'n': range(100_000)}), 1\n yield {'n': 100_000}, 2"
    project.write("own.py", code)
    table = source("n INT", "rows", ", 'recovery' = 'position', 'bounded' = 'true'")
    assert project.rows(table, f"SELECT {aggregate} AS a FROM t EMIT FINAL") == [[expected]]


def test_nested_values_reach_a_sink_unchanged(project):
    project.write(
        "own.py",
        """
        from datetime import datetime, timezone
        from decimal import Decimal
        ROW = {"userId": 1, "home": {"zipCode": "ä"}, "tags": [b"\\xff", None], "counts": {"a": float("inf")},
               "free": {"x": [Decimal("0.12345678901234567890123"), None]}, "at": datetime(2026, 1, 2, 3, 4, 5, 6, timezone.utc)}
        def rows():
            yield ROW
        def write(batch):
            assert batch.rows == [ROW], batch.rows
            print(batch.messages[0].decode(), file=open("message", "w"))
        """,
    )
    columns = "userId INT NOT NULL, home ROW<zipCode STRING>, tags ARRAY<BYTES>, counts MAP<STRING, DOUBLE>, free VARIANT, at TIMESTAMP_LTZ"
    sinks = f"""CREATE TABLE a WITH ('connector' = 'python', 'sink' = 'own.py:write', 'format' = 'json') AS SELECT * FROM t;
                CREATE TABLE b {FILES} AS SELECT * FROM t;"""
    project.write("p.sql", CHECKPOINTS + source(columns, "rows") + sinks)
    done = project.run(*RUN)
    assert done.returncode == 0, done.stderr
    assert [(project.folder / "message").read_text()] == [part.read_text() for part in project.folder.glob("out/part-*")]
