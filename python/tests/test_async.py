"""Async functions: their limits, their retries, and checkpoints beside slow calls."""

import signal


def declared(project, code, options, rows):
    project.write("f.py", code)
    function = f"CREATE FUNCTION f(n BIGINT) RETURNS DOUBLE LANGUAGE python AS 'f.py' WITH ('call' = 'async', {options});"
    return project.table("n BIGINT", [{"n": n} for n in range(rows)]) + function


def test_as_many_calls_are_open_as_the_concurrency_allows(project):
    code = """
        import asyncio
        open_calls = 0
        async def f(n):
            global open_calls
            open_calls += 1
            seen = open_calls
            await asyncio.sleep(0.05)
            open_calls -= 1
            return seen
        """
    rows = project.rows(declared(project, code, "'concurrency' = '7'", 100), "SELECT f(n) AS seen FROM t", "--workers", "2")
    assert (len(rows), max(rows)) == (100, [7])


def test_calls_begin_no_faster_than_the_rate(project):
    code = "import time\nasync def f(n): return time.monotonic()"
    times = [time for [time] in project.rows(declared(project, code, "'rate' = '20'", 41), "SELECT f(n) AS began FROM t")]
    assert max(times) - min(times) > 1.5


def test_a_call_that_fails_or_hangs_is_repeated_as_often_as_is_allowed(project):
    code = """
        import asyncio, collections
        tries = collections.Counter()
        async def f(n):
            tries[n] += 1
            if tries[n] == 1:
                await asyncio.sleep(900)
            if tries[n] == 2:
                raise RuntimeError("busy")
            return tries[n]
        """
    query = "SELECT f(n) AS tries FROM t"
    assert project.rows(declared(project, code, "'timeout' = '3 s', 'retries' = '2'", 2), query) == [[3], [3]]
    done = project.query(declared(project, code, "'timeout' = '3 s', 'retries' = '1'", 2), query)
    assert done.returncode == 3 and "RuntimeError: busy" in done.stderr, done.stderr


def test_checkpoints_go_on_beside_a_backlog_and_a_kill_loses_and_doubles_nothing(project):
    code = "import asyncio, os\nasync def f(n):\n    await asyncio.sleep(0.2 * os.path.exists('slow'))\n    return n"
    project.write("slow", "")
    project.write(
        "p.sql",
        declared(project, code, "'concurrency' = '10'", 20_000)
        + """SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
        CREATE TABLE o WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json', 'sink.rolling.bytes' = '1')
        AS SELECT f(n) AS n FROM t;""",
    )
    run = project.start("run", "p.sql")
    # a whole batch would take longer than this waits
    project.wait_for(lambda: len(project.written()) > 100)
    run.send_signal(signal.SIGKILL)
    run.wait()
    (project.folder / "slow").unlink()
    done = project.run("run", "p.sql", "--workers", "2")
    assert done.returncode == 0, done.stderr
    assert sorted(row["n"] for row in project.written()) == list(range(20_000))
