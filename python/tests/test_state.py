"""Functions whose results or states are kept: over updating rows, aggregates and keyed functions. The oracle is a loop in Python."""

import json
import random
import signal
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import datetime, timedelta

import highwater_sql as hw
import pytest

START = datetime.fromisoformat("2026-01-01 10:00")
EVENTS = "k BIGINT, n BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '10' SECOND"
FED = f"CREATE TABLE t ({EVENTS}) WITH ('connector' = 'memory');"

CODE = """
    import random
    from datetime import timedelta

    def draw(n):
        return random.randrange(10**9)

    class Spread:
        def start(self, state):
            state.seen = []
        def accumulate(self, state, n):
            state.seen.append(n)
        def merge(self, state, other):
            state.seen += other.seen
        def result(self, state):
            return max(state.seen) - min(state.seen) + len(state.seen)

    class Visits:
        def on_row(self, context, n):
            context.state.total = (context.state.total or 0) + n
            for timer in context.timers:
                context.cancel_timer(timer)
            context.set_timer(context.time + timedelta(seconds=20))
        def on_timer(self, context):
            yield context.state.total
            context.clear()
    """
FUNCTIONS = """
    CREATE FUNCTION draw(n BIGINT) RETURNS BIGINT LANGUAGE python AS 'f.py';
    CREATE AGGREGATE FUNCTION spread(n BIGINT) RETURNS BIGINT STATE (seen ARRAY<BIGINT>) LANGUAGE python AS 'f.py:Spread';
    CREATE FUNCTION visits(n BIGINT) RETURNS TABLE (total BIGINT) STATE (total BIGINT) LANGUAGE python AS 'f.py:Visits';"""


def events(rng, count):
    """Rows that are up to 9 seconds out of order."""
    return [{"k": rng.randrange(12), "n": rng.randrange(99), "second": at + rng.randrange(10)} for at in range(count)]


def timed(rows):
    return [{"k": row["k"], "n": row["n"], "ts": str(START + timedelta(seconds=row["second"]))} for row in rows]


def visits_of(rows):
    visits, open_visits = [], {}
    for row in sorted(rows, key=lambda row: row["second"]):
        total, last = open_visits.get(row["k"], (0, row["second"]))
        if row["second"] > last + 20:
            visits.append((row["k"], total))
            total = 0
        open_visits[row["k"]] = (total + row["n"], row["second"])
    return sorted(visits + [(key, total) for key, (total, _) in open_visits.items()])


def spreads_of(rows):
    groups = defaultdict(list)
    for row in rows:
        for window in (row["second"] // 30, row["second"] // 30 - 1):
            groups[row["k"], window].append(row["n"])
    return sorted((key, max(seen) - min(seen) + len(seen)) for (key, _), seen in groups.items())


@pytest.mark.parametrize("state_memory", ["0", "1 GiB"])
def test_kills_and_rescales_change_no_answer(project, rng, state_memory):
    rows = events(rng, 900)
    project.write("f.py", CODE)
    sink = "CREATE TABLE {0} WITH ('connector' = 'file', 'path' = '{0}/', 'format' = '{1}', 'sink.rolling.bytes' = '1') AS".format
    project.write(
        "p.sql",
        f"""SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'tick' = '15 rows'; SET 'checkpoint_interval' = '2 epochs';
        SET 'state_memory' = '{state_memory}'; {project.table(EVENTS, timed(rows))} {FUNCTIONS}
        {sink("visited", "json")} SELECT k, total FROM TABLE(visits(TABLE t PARTITION BY k ORDER BY ts));
        {sink("spreads", "json")} SELECT k, spread(n) AS s FROM hop(t, ts, INTERVAL '30' SECOND, INTERVAL '1' MINUTE) GROUP BY k, window_start;
        {sink("drawn", "debezium-json")} SELECT k, c, draw(c) AS lot FROM (SELECT k, count(*) AS c FROM t GROUP BY k);""",
    )
    for written in sorted(rng.sample(range(1, 250), 3)):
        run = project.start("run", "p.sql", "--workers", str(rng.randint(1, 3)))
        project.wait_for(lambda: len(project.written("spreads")) >= written or run.poll() is not None)  # noqa: B023
        run.send_signal(signal.SIGKILL)
        run.wait()
    done = project.run("run", "p.sql", "--workers", "2")
    assert done.returncode == 0, done.stderr
    assert sorted(tuple(row.values()) for row in project.written("visited")) == visits_of(rows)
    assert sorted(tuple(row.values()) for row in project.written("spreads")) == spreads_of(rows)
    drawn = Counter()
    for change in project.written("drawn"):
        for side, weight in (("before", -1), ("after", 1)):
            if change.get(side):
                drawn[tuple(change[side].values())] += weight
    assert min(drawn.values()) >= 0, "a retraction has another result than its row"
    assert sorted(row[:2] for row in drawn.elements()) == sorted(Counter(row["k"] for row in rows).items())


def test_a_retraction_calls_nothing_and_a_result_goes_with_its_last_row(project):
    calls = project.folder / "calls"

    def draw(n: int) -> int:
        with calls.open("a") as noted:
            print(n, file=noted)
        return random.randrange(10**9)

    view = "CREATE MATERIALIZED VIEW v AS SELECT k, draw(c) AS lot FROM (SELECT k, count(*) AS c FROM t GROUP BY k);"
    with hw.start(FED + view, functions=[draw], workers=2) as pipeline:
        for key in (1, 2, 1, 2, 3):
            pipeline.feed("t", [{"k": key, "ts": START}])
        first, second, _ = pipeline.query("SELECT * FROM v")
    assert first["lot"] == second["lot"]
    assert project.lines("calls") == ["1", "2", "1"]


def test_rows_come_before_the_timers_of_their_time_and_results_have_event_time():
    @hw.function(state={"seen": int})
    class Echo:
        def on_row(self, context: hw.Context, n: int) -> Iterator[str]:
            context.state.seen = n
            context.set_timer(context.time + timedelta(seconds=30))
            yield f"row {n}"

        def on_timer(self, context):
            yield f"timer {context.state.seen}"

    views = """SET 'unbounded_state' = 'true'; CREATE VIEW echoes AS SELECT * FROM TABLE(echo(TABLE t PARTITION BY k ORDER BY ts));
        CREATE MATERIALIZED VIEW seen AS SELECT * FROM echoes;
        CREATE MATERIALIZED VIEW minutes AS SELECT count(*) AS n FROM tumble(echoes, rowtime, INTERVAL '1' MINUTE) GROUP BY window_start;"""
    with hw.start(FED + views, functions=[Echo]) as pipeline:
        pipeline.feed("t", timed([{"k": 1, "n": 2, "second": 30}, {"k": 1, "n": 1, "second": 0}]))
        assert pipeline.query("SELECT echo FROM seen") == [{"echo": "row 1"}]
        pipeline.feed("t", timed([{"k": 1, "n": 9, "second": 5}]))
        pipeline.advance(START + timedelta(minutes=1))
        assert [row["echo"] for row in pipeline.query("SELECT echo FROM seen")] == ["row 1", "row 2", "timer 2"]
        assert pipeline.query("SELECT n FROM minutes") == [{"n": 3}]


def test_timers_in_the_past_fire_each_or_are_cancelled():
    @hw.function(state={"unused": int})
    class Past:
        def on_row(self, context, n: int) -> Iterator[datetime]:
            for seconds in (1, 2, 3):
                context.set_timer(context.time - timedelta(seconds=seconds))
            context.cancel_timer(context.time - timedelta(seconds=2))

        def on_timer(self, context):
            yield context.time

    query = "SELECT past, rowtime FROM past(TABLE t PARTITION BY (k, n) ORDER BY ts) ORDER BY past"
    result = hw.sql(FED + query, t=[{"k": 1, "n": 1, "ts": START}], functions=[Past])
    assert result == [{"past": START - timedelta(seconds=seconds), "rowtime": START} for seconds in (3, 1)]


@pytest.mark.parametrize(("tick", "state_memory"), [("1 rows", "1 GiB"), ("1000 rows", "1 GiB"), ("1000 rows", "0"), ("7 rows", "0")])
def test_the_timers_that_the_end_of_the_input_fires_are_the_same_for_epochs_of_any_size(project, tick, state_memory):
    project.write(
        "f.py",
        """
        from datetime import timedelta

        class Beat:
            def on_row(self, context, n):
                if context.key == 0:
                    context.set_timer(context.time + timedelta(seconds=20))
            def on_timer(self, context):
                yield context.input_has_ended
                if not context.input_has_ended:
                    context.set_timer(context.time + timedelta(seconds=20))
        """,
    )
    rows = [{"k": second, "n": 0, "second": second} for second in range(0, 100, 5)]
    project.write(
        "p.sql",
        f"""SET 'tick' = '{tick}'; SET 'state_memory' = '{state_memory}'; {project.table(EVENTS, timed(rows))}
        CREATE FUNCTION beat(n BIGINT) RETURNS TABLE (ended BOOLEAN) STATE (n BIGINT) LANGUAGE python AS 'f.py:Beat';
        CREATE TABLE out WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json') AS
        SELECT ended, now() >= TIMESTAMP '2026-01-01 00:00:00' AS is_recent FROM TABLE(beat(TABLE t PARTITION BY k ORDER BY ts));""",
    )
    done = project.run("run", "p.sql")
    assert done.returncode == 0, done.stderr
    # the last watermark is at second 85
    assert project.written() == [{"ended": second > 85, "is_recent": True} for second in range(20, 101, 20)]


def test_a_state_that_would_come_back_as_another_type_is_refused():
    @hw.function(state={"seen": dict[int, int]})
    def counted(context, n: int) -> Iterator[int]:
        context.state.seen = Counter([n])

    with pytest.raises(hw.InvalidError, match="a Counter in state.seen, which would come back as a dict"):
        hw.sql(FED + "SELECT * FROM TABLE(counted(TABLE t ORDER BY ts))", t=[{"n": 1, "ts": START}], functions=[counted])


def test_highwater_test_finds_an_aggregate_that_depends_on_order(project):
    code = (
        "class f:\n  def accumulate(_, s, n): s.n = {}\n  def merge(_, s, other): _.accumulate(s, other.n)\n  def result(_, s): return s.n"
    )
    project.write(
        "order_test.sql",
        """CREATE AGGREGATE FUNCTION f(n INT) RETURNS INT STATE (n INT) LANGUAGE python AS 'f.py';
        CREATE TABLE t (n INT) WITH ('connector' = 'memory');
        CREATE MATERIALIZED VIEW v AS SELECT f(n) AS n FROM t;
        INSERT INTO t VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9), (10), (11), (12);
        ASSERT VIEW v IS VALUES (12);""",
    )
    project.write("f.py", code.format("max(s.n or 0, n)"))
    done = project.run("test", "order_test.sql")
    assert done.returncode == 0, done.stdout + done.stderr
    project.write("f.py", code.format("n"))
    done = project.run("test", "order_test.sql", "--seed", "1")
    assert done.returncode == 1 and "order" in done.stdout + done.stderr, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT spread(c) FROM (SELECT k, count(*) AS c FROM t GROUP BY k)", "spread"),
        ("SELECT spread(n) OVER (ORDER BY ts) FROM t", "spread"),
        ("SELECT * FROM TABLE(visits(TABLE t PARTITION BY k ORDER BY n))", "time"),
        ("SET 'table.exec.state.ttl' = '1 h'; SET 'dialect' = 'flink'; SELECT draw(count(*)) FROM u GROUP BY k", "time to live"),
        ("SELECT * FROM TABLE(visits(TABLE t PARTITION BY (k, k) ORDER BY ts))", "twice in PARTITION BY"),
        ("SELECT visits(n) FROM t", "PARTITION BY"),
    ],
)
def test_what_cannot_keep_its_state_is_refused(project, query, message):
    project.write("f.py", CODE)
    project.write("p.sql", f"{project.table(EVENTS, [])} CREATE TABLE u (k INT) WITH ('connector' = 'datagen'); {FUNCTIONS}\n{query};")
    done = project.run("check", "p.sql")
    said = [line for line in done.stderr.splitlines() if "error:" in line or "help:" in line]
    assert done.returncode == 2 and message in json.dumps(said), done.stderr
