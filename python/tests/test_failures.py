"""Exceptions, wrong results, and processes that hang, grow or die."""

import signal
import sys
from collections import Counter

import pytest

ROWS = [{"n": n} for n in [3, 0, 1]]


def declared(project, code, returns="BIGINT", options="", rows=ROWS, table_options=""):
    project.write("f.py", code)
    function = f"CREATE FUNCTION f(n BIGINT) RETURNS {returns} LANGUAGE python AS 'f.py' {options};"
    return project.table("n BIGINT", rows, table_options) + function


def test_an_exception_names_the_record_the_arguments_and_the_line(project):
    done = project.query(declared(project, "def f(n):\n    return 6 // n\n"), "SELECT f(n) AS m FROM t")
    assert done.returncode == 3
    for part in ["t.jsonl", "line 2", "f(n=0) raised ZeroDivisionError", "(at f.py:2 in f)"]:
        assert part in done.stderr, done.stderr
    assert "<string>" not in done.stderr


def test_an_exception_is_null_or_a_bad_record_by_the_setting(project):
    code = "def f(n):\n    open('calls', 'a').write(f'{n} ')\n    return 6 // n"
    query = "SELECT n, f(n) AS m FROM t"
    assert project.rows(declared(project, code) + "SET 'expression_errors' = 'null';", query) == [[0, None], [1, 6], [3, 2]]
    skipping = "SET 'expression_errors' = 'bad_record';"
    assert project.rows(declared(project, code, table_options=", 'on_error' = 'skip'") + skipping, query) == [[1, 6], [3, 2]]

    (project.folder / "calls").unlink()
    assert project.rows(declared(project, code, rows=ROWS[:1], table_options=", 'on_error' = 'skip'") + skipping, query) == [[3, 2]]
    assert project.lines("calls") == ["3"], "a source must not try the function beforehand"


@pytest.mark.parametrize(
    ("body", "returns", "message"),
    [
        ("return n / 2", "BIGINT", "f(n=3) has returned 1.5, which is no BIGINT"),
        ("return n * 100", "TINYINT", "f(n=3) has returned 300, which is no TINYINT"),
        ("return 'ab'", "ARRAY<STRING>", "'ab' is no list"),
        ("return [{'a': 0.5}]", "ARRAY<ROW<a INT>>", "it is no whole number"),
        ("return {'b': 1}", "ROW<a INT>", "the ROW has no field 'b'"),
        ("return n", "TIMESTAMP(3)", "it is a number"),
        ("import datetime; return datetime.datetime(2026, 1, 1)", "TIMESTAMP_LTZ", "it has no time zone"),
        ("import datetime; return datetime.datetime(2026, 1, 1, 12)", "DATE", "it has a time of day"),
        ("return 1e300", "FLOAT", "it is too large"),
        ("return n", "TIMESTAMP(3) CALLED ON NULL INPUT WITH ('call' = 'arrow')", "it is a number"),
        ("return n.cast('double')", "DECIMAL(10, 2) WITH ('call' = 'arrow')", "a result of f() is no DECIMAL(10, 2)"),
        ("return n", "BOOLEAN WITH ('call' = 'arrow')", "a result of f() is no BOOLEAN"),
        ("return next(iter([]))", "BIGINT", "StopIteration"),
        ("raise SystemExit(0)", "BIGINT", "SystemExit"),
    ],
)
def test_no_result_is_silently_another_value(project, body, returns, message):
    done = project.query(declared(project, f"def f(n): {body}", returns), "SELECT f(n) AS m FROM t")
    assert done.returncode == 3 and message in done.stderr, done.stderr


@pytest.mark.parametrize(
    ("code", "options", "message"),
    [
        ("def f(n) return", "", "SyntaxError"),
        ("import nothing_like_this", "", "No module named 'nothing_like_this'"),
        ("def g(n): pass", "", "f.py has no function 'f'"),
        ("def f(a, b): pass", "", "it is declared with 1 argument"),
        ("async def f(n): pass", "", "it is async"),
        ("def f(n): return [1, 2, 3, 4]", "WITH ('call' = 'arrow')", "f() has returned [1, 2, 3, 4] for"),
        ("import time\ndef f(n): x = b'x' * 400_000_000; time.sleep(50)", "WITH ('memory' = '200 MiB')", "its limit of 200 MiB"),
    ],
)
def test_a_wrong_function_ends_the_run_whatever_the_setting(project, code, options, message):
    done = project.query(declared(project, code, options=options) + "SET 'expression_errors' = 'null';", "SELECT f(n) AS m FROM t")
    assert done.returncode == 2 and message in done.stderr, done.stderr


def test_a_missing_interpreter_is_named(project):
    done = project.query(declared(project, "def f(n): return n"), "SELECT f(n) AS m FROM t", HIGHWATER_PYTHON="/nowhere")
    assert done.returncode == 2 and "Python cannot be started as '/nowhere'" in done.stderr, done.stderr


def test_the_timeout_is_for_a_call_and_not_for_a_batch(project):
    code = "import os, time\ndef f(n):\n    open('pids', 'a').write(f'{os.getpid()} ')\n    time.sleep(n / 10)\n    return n"
    options, query = "WITH ('timeout' = '4 s')", "SELECT f(n) AS m FROM t"
    assert len(project.rows(declared(project, code, options=options, rows=[{"n": 1}] * 50), query)) == 50
    done = project.query(declared(project, code, options=options, rows=[{"n": 9000}]), query)
    assert done.returncode == 4 and "f() has not returned within 4s" in done.stderr, done.stderr
    project.wait_for_end_of(project.lines("pids")[-1])


def test_python_ends_in_the_middle_of_a_call_when_the_run_is_killed(project):
    code = "import os\ndef f(n):\n    print(os.getpid(), file=open('pids', 'a'), flush=True)\n    while True: pass"
    project.write("p.sql", declared(project, code) + "SELECT f(n) FROM t;")
    run = project.start("run", "p.sql")
    [pid] = project.wait_for(lambda: project.lines("pids"))
    run.send_signal(signal.SIGKILL)
    project.wait_for_end_of(pid)


def test_deaths_and_a_rescale_lose_and_double_nothing_although_answers_are_random(project):
    code = """
        import os, random, signal, time
        def f(n):
            time.sleep(0.002)
            if n % 500 == 499 and not os.path.exists(f"died at {n}"):
                open(f"died at {n}", "w").close()
                os.kill(os.getpid(), signal.SIGKILL)
            return random.randrange(5)
        """
    project.write(
        "p.sql",
        declared(project, code, rows=[{"n": n} for n in range(2000)], table_options=", 'split.bytes' = '4 KiB'")
        + """SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'tick' = '50 rows'; SET 'checkpoint_interval' = '2 epochs';
        CREATE VIEW drawn AS SELECT n, f(n) AS lot FROM t;
        CREATE TABLE o WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json') AS SELECT * FROM drawn;
        CREATE TABLE c WITH ('connector' = 'file', 'path' = 'counts/', 'format' = 'json') AS
        SELECT lot, count(*) AS n FROM drawn GROUP BY lot EMIT FINAL;""",
    )
    first = project.start("run", "p.sql")
    project.wait_for((project.folder / "died at 999").exists)
    first.terminate()
    first.wait()
    done = project.run("run", "p.sql", "--workers", "2")
    assert done.returncode == 0 and len(list(project.folder.glob("died at*"))) == 4, done.stderr
    assert sorted(row["n"] for row in project.written()) == list(range(2000))
    assert {row["lot"]: row["n"] for row in project.written("counts")} == Counter(row["lot"] for row in project.written())


def test_a_server_runs_python_only_if_it_is_told_to_and_keeps_the_code(project, monkeypatch):
    def serve(*arguments):
        port = project.serve("server", "--dir", f"server{len(project.jobs)}", *arguments)
        monkeypatch.setenv("HIGHWATER_SERVER", f"http://127.0.0.1:{port}")
        project.wait_for(lambda: project.run("status").returncode == 0)

    view = "CREATE MATERIALIZED VIEW total AS SELECT sum(f(n)) AS m FROM t;"
    project.write("p.sql", declared(project, "def f(n): return n * 1000", table_options=", 'scan.follow' = 'true'") + view)
    serve()
    refused = project.run("submit", "p.sql")
    assert refused.returncode == 2 and "the server does not let pipelines run Python" in refused.stderr, refused.stderr

    serve("--python", sys.executable)
    assert project.run("submit", "p.sql", "--wait").returncode == 0
    (project.folder / "f.py").unlink()
    assert project.run("start", "p", "--restart").returncode == 0
    with open(project.folder / "t.jsonl", "a") as rows:
        rows.write('{"n": 5}\n')
    project.wait_for(lambda: "9000" in project.run("show", "rows", "p", "SELECT m FROM total").stdout)
    assert project.run("show", "rows", "p", "SELECT f(m) FROM total").returncode == 2, "who may only read runs no Python"
