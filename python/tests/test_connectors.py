"""Sources and sinks of the user's own. tools/feeds has the slow tests, and those of the ready ones."""

import json
import signal

import highwater_sql as hw

RUN = ("run", "p.sql", "--no-progress", "--log", "warn")
CHECKPOINTS = "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '50 ms';"
FILES = "WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json')"


def source(columns, name, options=""):
    return f"CREATE TABLE t ({columns}) WITH ('connector' = 'python', 'source' = 'own.py:{name}' {options});"


def test_every_kind_of_item_gives_the_same_rows(project):
    project.write(
        "own.py",
        """
        import dataclasses, datetime, decimal, json, pyarrow as pa
        def items(last: int):
            typed = lambda n: {"userId": n, "at": datetime.datetime(2026, 1, 2, 3, 4, 5), "price": decimal.Decimal("1.50")}
            loose = lambda n: {"USERID": str(n), "at": "2026-01-02T03:04:05", "price": 1.5, "other": [1]}
            reused = typed(0)
            for reused["userId"] in range(3):
                yield reused
            yield json.dumps(loose(3))
            yield json.dumps([loose(4), loose(5)]).encode()
            yield [loose(6), typed(1.5), typed(7) | {"other": object()}]
            yield pa.RecordBatch.from_pylist([typed(8)], pa.schema({"userId": "int32", "at": "timestamp[ns]", "price": pa.decimal128(9, 2)}))
            yield pa.Table.from_pylist([loose(9)])
            yield []
            yield dataclasses.make_dataclass("Sale", typed(0))(**typed(last))
        """,
    )
    table = source("userId BIGINT, at TIMESTAMP, price DECIMAL(9, 2)", "items", ", 'arg.last' = '10', 'on_error' = 'skip'")
    rows = project.rows(table, "SELECT userId, extract(second FROM at) AS s, price FROM t")
    assert sorted(rows) == [[n, 5, 1.5] for n in range(11)]


def test_a_missing_key_is_null_unless_it_is_there_in_another_case(project):
    # The message keeps the two lists in separate chunks.
    project.write("own.py", """def rows(): return [[{"a": 1, "c": 0}, {"b": 2}], '{"a": 3}', [{"a": 4, "b": 4}, {"A": 5}]]""")
    assert project.rows(source("a INT, b INT", "rows"), "SELECT * FROM t") == [[1, None], [3, None], [4, 4], [5, None], [None, 2]]


def test_nan_is_null_except_in_a_float(project):
    project.write(
        "own.py",
        """
        nan = float("nan")
        def rows():
            yield {"n": 2.0, "NAME": "NaN", "x": 0.5, "day": "2026-01-02", "inner": {"counts": [nan, 1], "x": nan}}
            yield {"n": nan, "NAME": nan, "x": nan, "day": nan, "inner": nan}
        """,
    )
    table = source("n INT, name STRING, x DOUBLE, day DATE, `inner` ROW<counts ARRAY<INT>, x FLOAT>", "rows")
    expected = [[2, "NaN", 0.5, "2026-01-02", {"counts": [None, 1], "x": "NaN"}], [None, None, "NaN", None, None]]
    assert project.rows(table, "SELECT * FROM t") == expected
    assert project.rows(table, "SELECT name FROM t") == [["NaN"], [None]]


def test_positions_and_batch_ids_survive_a_kill_and_a_rescale(project):
    project.write(
        "own.py",
        """
        import asyncio, json, os
        def note(name, value):
            with open(name, "a") as file:
                file.write(json.dumps(value, separators=(",", ":")) + "\\n")

        class Pages:
            def splits(self):
                return [0, 1000] + [2000] * os.path.exists("killed")
            async def read(self, split, position=0):
                for page in range(position, 30):
                    if page == 10 and not os.path.exists("killed"):
                        await asyncio.Event().wait()
                    yield [{"n": split + 3 * page + row} for row in range(3)], page + 1
            async def commit(self, split, position):
                note("commits", [split, position])

        def write(batch):
            note("batches", [batch.id, [row["n"] for row in batch]])
        """,
    )
    sink = "CREATE TABLE o WITH ('connector' = 'python', 'sink' = 'own.py:write', 'batch.rows' = '7', 'single-writer' = 'true')"
    project.write("p.sql", CHECKPOINTS + source("n INT", "Pages", ", 'recovery' = 'position'") + f"{sink} AS SELECT * FROM t;")
    explained = project.run("show", "plan", "p.sql").stdout
    assert "exactly once: the generator resumes" in explained and "a repeated batch has the same ID" in explained
    killed = project.run(*RUN, "--workers=1", "--no-restart", HIGHWATER_FAIL="publish.flushed@1:kill")
    assert project.lines("batches"), killed.stderr
    project.write("killed", "")
    done = project.run(*RUN, "--workers=2")
    assert done.returncode == 0, done.stderr
    calls = [json.loads(line) for line in project.lines("batches")]
    batches = dict(calls)
    assert len(batches) < len(calls) and all(batches[id] == rows and len(rows) <= 7 for id, rows in calls)
    assert sorted(n for rows in batches.values() for n in rows) == [split + n for split in (0, 1000, 2000) for n in range(90)]
    assert dict(map(json.loads, project.lines("commits"))) == {0: 30, 1000: 30, 2000: 30}


def test_a_hanging_generator_blocks_neither_its_rows_nor_checkpoints_nor_a_stop(project):
    project.write(
        "own.py",
        """
        import os, pathlib, threading
        class Queue:
            def read(self):
                yield {"n": 1}, os.getpid()
                threading.Event().wait()
            def acknowledge(self, receipts):
                pathlib.Path("receipts").write_text(" ".join(map(str, receipts)))
        """,
    )
    table = source("n INT", "Queue", ", 'recovery' = 'acknowledge'")
    project.write("p.sql", f"{CHECKPOINTS} {table} CREATE TABLE o {FILES} AS SELECT * FROM t;")
    job = project.start(*RUN)
    [pid] = project.wait_for(lambda: project.lines("receipts"))
    job.send_signal(signal.SIGTERM)
    assert job.wait(120) == 0
    assert project.written() == [{"n": 1}]
    project.wait_for_end_of(pid)


def test_a_keyed_sink_gets_deletes_and_outlasts_an_outage(project):
    project.write(
        "own.py",
        """
        import json, os, pathlib, time
        def votes():
            yield [{"name": "a"}, {"name": "b"}]
            while not os.path.exists("written"):
                time.sleep(0.01)
            yield {"name": "a"}

        calls = []
        class Store:
            async def write(self, batch):
                calls.append([batch.id, sorted(row["name"] for row in batch.rows), batch.deletes])
                if len(calls) == 1:
                    raise ConnectionResetError
                pathlib.Path("written").touch()
            def close(self):
                pathlib.Path("calls").write_text(json.dumps(calls))
        """,
    )
    sink = "CREATE TABLE o (name STRING PRIMARY KEY, n BIGINT) WITH ('connector' = 'python', 'sink' = 'own.py:Store');"
    query = "INSERT INTO o SELECT name, count(*) FROM t GROUP BY name HAVING count(*) = 1;"
    project.write("p.sql", source("name STRING", "votes") + sink + query)
    done = project.run(*RUN, "--workers=1")
    assert done.returncode == 0, done.stderr
    failed, first, second = json.loads((project.folder / "calls").read_text())
    assert failed == first and first[0] != second[0]
    assert (first[1:], second[1:]) == ([["a", "b"], []], [[], [{"name": "a"}]])


def test_a_refused_batch_comes_in_parts_that_a_restart_derives_again(project):
    project.write(
        "own.py",
        """
        import json, highwater_sql
        def write(batch):
            numbers = [row["n"] for row in batch]
            if len(numbers) > 3 or 13 in numbers:
                raise highwater_sql.RefusedBatchError("too large")
            with open("batches", "a") as file:
                print(json.dumps([batch.id, numbers], separators=(",", ":")), file=file)
        """,
    )
    sink = "CREATE TABLE o WITH ('connector' = 'python', 'sink' = 'own.py:write', 'batch.rows' = '10') AS SELECT * FROM t;"
    project.write("p.sql", CHECKPOINTS + project.table("n INT", [{"n": n} for n in range(30)]) + sink)
    failed = project.run(*RUN, "--workers=1")
    assert failed.returncode == 3 and "write refuses a single row: too large" in failed.stderr, failed.stderr
    done = project.run(*RUN, "--workers=2", "--skip-refused")
    assert done.returncode == 0, done.stderr
    calls = [json.loads(line) for line in project.lines("batches")]
    batches = dict(calls)
    assert len(batches) < len(calls) and all(batches[id] == rows for id, rows in calls)
    assert [n for rows in batches.values() for n in rows] == [n for n in range(30) if n != 13]


def test_a_sink_heeds_retry_after_and_gets_smaller_batches_after_a_timeout(project):
    project.write(
        "own.py",
        """
        import json, os, pathlib, time, urllib.error, pyarrow as pa
        def rows():
            yield pa.table({"n": range(8)})
            while not os.path.exists("calls"):
                time.sleep(0.01)
            yield pa.table({"n": range(8)})

        calls = []
        def write(batch):
            calls.append([batch.id, len(batch.rows), time.monotonic()])
            if len(calls) == 1:
                raise urllib.error.HTTPError("", 504, "", {"Retry-After": "2"}, None)
            pathlib.Path("calls").write_text(json.dumps(calls))
        """,
    )
    sink = "CREATE TABLE o WITH ('connector' = 'python', 'sink' = 'own.py:write', 'batch.rows' = '8') AS SELECT * FROM t;"
    project.write("p.sql", source("n BIGINT", "rows") + sink)
    done = project.run(*RUN, "--workers=1")
    assert done.returncode == 0, done.stderr
    ids, sizes, times = zip(*json.loads((project.folder / "calls").read_text()))
    assert ids[0] == ids[1] and sizes == (8, 8, 4, 4)
    assert times[1] >= times[0] + 2


def test_a_sink_that_is_written_at_least_once_can_skip_refused_rows(project):
    project.write(
        "own.py",
        """
        import highwater_sql
        def write(batch):
            if refused := {index: "odd" for index, row in enumerate(batch) if row["n"] % 2}:
                raise highwater_sql.RefusedRowsError(refused)
            with open("rows", "a") as file:
                print(*(row["n"] for row in batch), file=file)
        """,
    )
    sink = "CREATE TABLE o WITH ('connector' = 'python', 'sink' = 'own.py:write', 'delivery' = 'at-least-once') AS SELECT * FROM t;"
    project.write("p.sql", CHECKPOINTS + project.table("n INT", [{"n": n} for n in range(5)]) + sink)
    done = project.run(*RUN, "--workers=1", "--skip-refused")
    assert done.returncode == 0 and project.lines("rows") == ["0", "2", "4"], done.stderr


def test_a_query_acknowledges_and_commits_nothing_but_an_insert_does(project, monkeypatch):
    project.write(
        "own.py",
        """
        def note(line):
            with open("notes", "a") as file:
                print(line, file=file)
        class Queue:
            def read(self):
                yield {"n": 1}, "receipt"
            def acknowledge(self, receipts):
                note(*receipts)
        class Log:
            def read(self, position):
                yield {"n": 2}, "position"
            def commit(self, position):
                note(position)
        """,
    )
    queue = source("n INT", "Queue", ", 'recovery' = 'acknowledge', 'bounded' = 'true'")
    log = source("n INT", "Log", ", 'recovery' = 'position', 'bounded' = 'true'").replace("TABLE t", "TABLE u")
    query = "SELECT n FROM t UNION ALL SELECT n FROM u"
    monkeypatch.chdir(project.folder)
    assert sorted(hw.sql(queue + log + query).to_arrow()["n"].to_pylist()) == [1, 2]
    assert project.lines("notes") == []

    mqtt = "CREATE TABLE m (n INT) WITH ('connector' = 'python', 'source' = 'mqtt', 'arg.topic' = 'a', 'arg.client-id' = 'plant');"
    project.write("p.sql", f"{queue} {log} {mqtt} CREATE TABLE o (n INT) {FILES}; CREATE TABLE b (n INT) WITH ('connector' = 'blackhole');")
    refused = project.run("sql", "p.sql", "-c", f"INSERT INTO o {query}")
    assert refused.returncode == 2 and 'would be acknowledged before the files of "o" are complete' in refused.stderr
    assert project.lines("notes") == []
    done = project.run("sql", "p.sql", "--format=json", "-c", query, "-c", f"INSERT INTO b {query}", "-c", "SELECT n FROM m")
    assert sorted(json.loads(line)["n"] for line in done.stdout.splitlines()) == [1, 2]
    assert sorted(project.lines("notes")) == ["position", "receipt"]
    assert done.returncode == 2 and "cannot read a persistent MQTT session" in done.stderr, done.stderr
