"""The module: queries over frames, fed pipelines, functions from type hints, and the client."""

import functools
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, NamedTuple, TypedDict

import highwater_sql as hw
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

START = datetime.fromisoformat("2026-01-01 10:00")
# No broker listens there: fed and captured tables open nothing.
KAFKA = "'properties.bootstrap.servers' = '127.0.0.1:1', 'topic' = 't'"
ORDERS = f"""CREATE TABLE orders (shop STRING, cents BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
    WITH ('connector' = 'kafka', {KAFKA}, 'format' = 'json');"""
UPSERTS = f"WITH ('connector' = 'upsert-kafka', {KAFKA}, 'key.format' = 'json', 'value.format' = 'json')"
TOTALS = "CREATE MATERIALIZED VIEW totals AS SELECT shop, sum(cents) AS cents FROM orders GROUP BY shop;"


def values(rows):
    return [tuple(row.values()) for row in rows]


@pytest.mark.parametrize("frame_of", [pd.DataFrame, pl.DataFrame, pa.Table.from_pylist, list])
def test_a_frame_comes_back_as_it_went(frame_of):
    full = {"n": 2**60 + 1, "Text": "ä", "at": START, "utc": START.replace(tzinfo=UTC), "day": date(2026, 1, 2)}
    rows = [full | {"price": Decimal("1.50"), "tags": ["a"], "pair": {"x": 1}}, full | {"price": None, "tags": None, "pair": None}]
    result = hw.sql("SELECT * FROM Frame", Frame=frame_of(rows))
    assert result == rows
    assert result.to_polars()["n"].to_list() == result.to_pandas()["n"].tolist() == [full["n"]] * 2


def test_pandas_keeps_its_named_index_its_categories_and_exact_integers():
    frame = pd.DataFrame({"k": pd.Categorical(["b", "a"]), "n": pd.array([2**60 + 1, None]), "x": [float("nan"), 1.5]}).set_index("k")
    result = hw.sql("SELECT k, n, x FROM t ORDER BY k DESC", t=frame)
    assert values(result) == [("b", 2**60 + 1, None), ("a", None, 1.5)]
    assert result.to_pandas()["n"][0] == 2**60 + 1


def test_nan_in_the_records_of_pandas_is_null_except_in_a_float():
    records = pd.DataFrame({"n": [1, None], "name": ["a", None], "x": [0.5, None]}).to_dict("records")
    query = "SELECT n IS NULL, name IS NULL, isnan(x) FROM t ORDER BY x"
    assert values(hw.sql(query, t=records)) == [(False, False, False), (False, True, True)]
    declared = "CREATE TABLE t (n BIGINT, name STRING, x DOUBLE) WITH ('connector' = 'file', 'path' = 't.jsonl', 'format' = 'json');"
    assert values(hw.sql(declared + query, t=records)) == [(False, False, False), (True, True, True)]


def test_a_declared_frame_has_event_time_and_none_of_its_rows_is_late(rng):
    seconds = [rng.randrange(600) for _ in range(20_000)]
    frame = {"shop": ["a"] * len(seconds), "ts": [START + timedelta(seconds=second) for second in seconds]}
    query = "SELECT window_start, count(*) FROM tumble(orders, ts, INTERVAL '1' MINUTE) GROUP BY window_start"
    expected = Counter(START + timedelta(minutes=second // 60) for second in seconds)
    assert dict(values(hw.sql(ORDERS + query, orders=frame, workers=2))) == expected


class Word(NamedTuple):
    place: int
    word: str


@dataclass
class Size:
    letters: int
    upper: list[str]


def test_functions_are_declared_by_their_hints():
    factor = 3

    @hw.function
    def words(line: str) -> Iterator[Word]:
        yield from enumerate(line.split())

    @hw.function
    def size(word: str) -> Size:
        return Size(len(word) * factor, [word.upper()])

    @hw.function
    def doubled(n: Annotated[pa.Array, "BIGINT"]) -> Annotated[pa.Array, "BIGINT"]:
        return pc.add(n, n)

    @hw.function(name="or_else", concurrency=2)
    async def fallback(line: str | None) -> str:
        return line or "none"

    assert size("a") == Size(3, ["A"])
    query = """SELECT doubled(place) AS p, size(word) AS s FROM (SELECT or_else(line) AS line FROM t)
        CROSS JOIN LATERAL TABLE(words(line)) AS w (place, word) ORDER BY word LIMIT 2"""
    result = hw.sql(query, t={"line": ["to be", None]}, functions=[words, size, doubled, fallback])
    assert values(result) == [(2, {"letters": 6, "upper": ["BE"]}), (0, {"letters": 12, "upper": ["NONE"]})]


class User(TypedDict):
    userId: int
    sizes: list[Size]


@functools.cache
def factorial(n):
    return n * factorial(n - 1) if n else 1


def test_records_arrive_as_their_hints_name_them_or_are_refused():
    def grown(user: User) -> Iterator[User]:
        yield user | {"userId": user["userId"] + factorial(user["sizes"][0].letters)}

    query = "SELECT u.id FROM t CROSS JOIN LATERAL TABLE(grown(x)) AS u (id, sizes)"
    user = {"sizes": [{"upper": ["A"], "letters": 3}], "userId": 7}
    assert hw.sql(query, t={"x": [user]}, functions=[grown]) == [{"id": 13}]
    with pytest.raises(hw.InvalidError, match="grown"):
        hw.sql(query, t={"x": [{"sizes": user["sizes"], "user_id": 7}]}, functions=[grown])
    with pytest.raises(TypeError, match="a record is a TypedDict"):
        hw.function(state={"size": Size})(grown)


@pytest.mark.parametrize(
    ("query", "rows"),
    [
        ("SELECT DISTINCT ON (k) k, n FROM t ORDER BY k DESC, n LIMIT 2", [(3, 2), (2, 0)]),
        ("SELECT k, first_value(n ORDER BY n, n DESC), array_agg(n ORDER BY k, k) FROM t WHERE k = 1 GROUP BY k", [(1, 1, [1, 3])]),
        ("SELECT a.n, b.n FROM t a JOIN t b ON a.k = b.k AND a.n < b.n", [(1, 3)]),
        (f"CREATE TABLE t (k INT, n INT, PRIMARY KEY (k) NOT ENFORCED) {UPSERTS}; SELECT count(*), sum(n) FROM t", [(3, 5)]),
        ("SELECT max(ts + took) FROM t", [(START + timedelta(days=2),)]),
        (
            """CREATE TABLE t (WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
            SELECT count(*) FROM tumble(t, ts, INTERVAL '1' HOUR) GROUP BY window_start""",
            [(4,)],
        ),
    ],
)
def test_queries_over_a_frame(query, rows):
    frame = pd.DataFrame({"k": [2, 1, 3, 1], "n": range(4), "ts": START, "took": timedelta(days=2)})
    assert values(hw.sql(query, t=frame)) == rows


def test_no_value_of_a_frame_is_silently_another():
    definition = """CREATE TABLE t (k INT, d DATE, ts TIMESTAMP(3), r ROW<total INT, m MAP<STRING, INT>>) WITH ('connector' = 'memory');
        CREATE TABLE o (k INT, d DATE, ts TIMESTAMP(3), r ROW<total INT, m MAP<STRING, INT>>, PRIMARY KEY (k) NOT ENFORCED)
        WITH ('connector' = 'memory'); INSERT INTO o SELECT * FROM t;"""
    wrong = [{"d": ["2026-01-01 05:00:00"]}, {"ts": [START.date(), START]}, {"r": [{"m": {"a": 1.5}}]}, {"r": [{"totl": 1}]}]
    with hw.start(definition) as pipeline:
        for frame in [*wrong, pd.DataFrame({"k": pd.period_range("2026-01", periods=1, freq="M")}), {"k": [1], "d": []}]:
            with pytest.raises(hw.DataError):
                pipeline.feed("t", frame)
        pipeline.feed("t", [{"k": 1}, {"k": 1, "d": "1969-01-02", "ts": pd.NaT, "r": {"Total": 2, "m": {"a": 1.0}}}])
        assert values(pipeline.query("SELECT * FROM o")) == [(1, date(1969, 1, 2), None, {"total": 2, "m": {"a": 1}})]


def test_errors_are_exceptions_with_the_words_and_places_of_the_command_line():
    def inverse(n: int) -> int:
        return 1 // n

    with pytest.raises(hw.InvalidError, match=r"(?s)<sql>:2:\d+.*did you mean .?cents"):
        hw.sql("SELECT\n  cnts FROM t", t={"cents": [1]}, functions=[inverse])
    with pytest.raises(hw.DataError, match=r"frame 't', row 2.*inverse\(n=0\) raised ZeroDivisionError.*test_api.py:\d+ in inverse"):
        hw.sql("SELECT inverse(n) FROM t", t={"n": [1, None, 0]}, functions=[inverse], workers=2)
    with pytest.raises(hw.InvalidError, match="table 'orders' is unbounded"):
        hw.sql(ORDERS + "SELECT * FROM orders")
    with pytest.raises(hw.InvalidError, match="did you mean 'orders'"):
        hw.start(ORDERS + TOTALS, feed=["order"])
    with pytest.raises(TypeError, match="n of f has no type hint"):
        hw.function(name="f")(lambda n: n)


@pytest.mark.parametrize("workers", [1, 3])
def test_each_frame_is_complete_when_feed_returns(rng, workers):
    sinks = f"""CREATE TABLE counts (shop STRING, n BIGINT, PRIMARY KEY (shop) NOT ENFORCED) {UPSERTS};
        CREATE TABLE newest (shop STRING, cents BIGINT, PRIMARY KEY (shop) NOT ENFORCED) {UPSERTS};
        CREATE TABLE minutes (n BIGINT) WITH ('connector' = 'kafka', {KAFKA}, 'format' = 'json', 'delivery' = 'exactly-once');
        INSERT INTO counts SELECT shop, count(*) FROM orders GROUP BY shop;
        INSERT INTO newest SELECT shop, cents FROM orders;
        INSERT INTO minutes SELECT count(*) FROM tumble(orders, ts, INTERVAL '1' MINUTE) GROUP BY window_start;"""
    fed, followed = [], Counter()
    with hw.start(ORDERS + TOTALS + sinks, feed="orders", workers=workers) as pipeline:
        changes = pipeline.subscribe("totals")
        for minute in range(15):
            time = START + timedelta(minutes=minute)
            rows = [{"shop": rng.choice("abcd"), "cents": rng.randrange(9), "ts": time} for _ in range(rng.randrange(5))]
            pipeline.feed("orders", rows)
            fed += rows
            assert dict(values(pipeline.query("SELECT * FROM counts"))) == Counter(row["shop"] for row in fed)
            assert dict(values(pipeline.query("SELECT * FROM newest"))) == {row["shop"]: row["cents"] for row in fed}
            for _, changed in changes:
                for *row, diff in values(changed):
                    followed[tuple(row)] += diff
            assert sorted(followed.elements()) == values(pipeline.query("SELECT * FROM totals"))
            pipeline.advance(time + timedelta(minutes=1))
            assert sum(row["n"] for row in pipeline.query("SELECT n FROM minutes")) == len(fed)


def test_a_frame_that_does_not_fit_is_refused_and_the_pipeline_goes_on():
    with hw.start(ORDERS + TOTALS, feed=["orders"]) as pipeline:
        row = {"shop": "a", "cents": 2.0, "ts": "2026-01-01 10:00:00"}
        for wrong, message in [({"cents": 1.5}, 'row 1: column "cents": 1.5 does not fit'), ({"ts": "noon"}, "noon does not fit")]:
            with pytest.raises(hw.DataError, match=message):
                pipeline.feed("orders", [row, row | wrong])
        with pytest.raises(hw.DataError, match='did you mean "cent"'):
            pipeline.feed("orders", [{"shop": "a", "cent": 1, "ts": START}])
        with pytest.raises(hw.InvalidError, match="never deleted"):
            pipeline.delete("orders", [row])
        pipeline.feed("orders", [row])
        pipeline.end()
        assert values(pipeline.query("SELECT * FROM totals")) == [("a", 2)]
        with pytest.raises(hw.InvalidError, match="has ended"):
            pipeline.feed("orders", [row])


def test_a_change_stream_takes_upserts_and_deletions_by_key():
    stock = f"CREATE TABLE stock (id INT, n INT NOT NULL, tags MAP<STRING, INT>, PRIMARY KEY (id) NOT ENFORCED) {UPSERTS};"
    with hw.start(stock + "CREATE MATERIALIZED VIEW seen AS SELECT * FROM stock;", feed=["stock"]) as pipeline:
        pipeline.feed("stock", [{"id": 1, "n": 1}, {"id": 2, "n": 2}, {"id": 1, "n": 3, "tags": {"a": 1}}])
        pipeline.delete("stock", [{"id": 2}])
        assert values(pipeline.query("SELECT * FROM seen")) == [(1, 3, {"a": 1})]


def test_a_change_stream_without_a_key_deletes_only_rows_that_it_has():
    changes = f"CREATE TABLE t (n INT, note STRING) WITH ('connector' = 'kafka', {KAFKA}, 'format' = 'debezium-json');"
    with hw.start(changes + "CREATE MATERIALIZED VIEW c AS SELECT count(*) FROM t;", feed=["t"]) as pipeline:
        pipeline.feed("t", {"n": [1, 1, 2]})
        for absent in ([{"n": 3}], [{"n": 1}, {"n": 2}, {"n": 2}], [{"n": 1, "note": "other"}]):
            with pytest.raises(hw.DataError, match="the table has no such row"):
                pipeline.delete("t", absent)
        pipeline.delete("t", {"n": [1, 1]})
        assert values(pipeline.query("SELECT * FROM c")) == [(1,)]


def test_a_deletion_without_a_key_finds_an_equal_row_in_another_form():
    changes = """CREATE TABLE t (x DOUBLE, tags ARRAY<MAP<STRING, DOUBLE>>) WITH (
      'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');
    SET 'unbounded_state' = 'true';
    CREATE MATERIALIZED VIEW texts AS SELECT CAST(x AS STRING) AS x, map_keys(tags[1]) AS keys FROM t;"""
    nan = float("nan")
    with hw.start(changes, feed=["t"]) as pipeline:
        pipeline.feed("t", [{"x": x, "tags": [[("a", nan), ("b", -0.0)]]} for x in (-0.0, 0.0, -0.0, -nan)])
        pipeline.delete("t", [{"x": 0.0, "tags": [[("a", nan), ("b", -0.0)]]}])
        pipeline.delete("t", [{"x": x, "tags": [[("b", 0.0), ("a", -nan)]]} for x in (0.0, nan)])
        assert values(pipeline.query("SELECT * FROM texts")) == [("-0", ["a", "b"])]


def test_dictionaries_are_a_map_where_the_query_declares_one():
    table = "CREATE TABLE t (tags MAP<STRING, INT>, at ROW<x INT>) WITH ('connector' = 'memory');"
    rows = [{"tags": {"a": 1}, "at": {"x": 2}}, {"tags": {"b": 3}, "at": None}]
    assert hw.sql(table + "SELECT * FROM t ORDER BY tags['a']", t=rows) == rows
    assert values(hw.sql(table + "SELECT count(tags) FROM t", t=pd.DataFrame([{"tags": {"a": 1}}, {}]))) == [(1,)]
    backed_by_arrow = pd.Series([[("a", 1)], None], dtype=pd.ArrowDtype(pa.map_(pa.string(), pa.int32())))
    assert values(hw.sql(table + "SELECT count(tags) FROM t", t=pd.DataFrame({"tags": backed_by_arrow}))) == [(1,)]


def test_only_the_tables_in_write_are_written(project):
    tables = "".join(
        f"CREATE TABLE {name} WITH ('connector' = 'file', 'path' = '{project.folder / name}/', 'format' = 'json') AS SELECT * FROM t;"
        for name in ("out", "other")
    )
    with hw.start("CREATE TABLE t (n INT) WITH ('connector' = 'memory');" + tables, write=["out"]) as pipeline:
        pipeline.feed("t", {"n": [1]})
    assert project.written() == [{"n": 1}]
    assert not (project.folder / "other").exists()


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL])
def test_no_process_is_left_when_the_script_is_interrupted_in_a_call(project, how):
    project.write(
        "script.py",
        """
        import os, time, highwater_sql as hw
        def hang(n: int) -> int:
            print(os.getpid(), os.getppid(), file=open("pids", "w"), flush=True)
            time.sleep(900)
        try:
            hw.sql("SELECT hang(n) FROM t", t={"n": [1]}, functions=[hang])
        except KeyboardInterrupt:
            time.sleep(900)  # as a notebook goes on
        """,
    )
    project.jobs.append(subprocess.Popen([sys.executable, "script.py"], cwd=project.folder, preexec_fn=take_interrupts))  # noqa: PLW1509
    pids = project.wait_for(lambda: project.lines("pids"))
    os.kill(project.jobs[0].pid, how)
    for pid in pids:
        project.wait_for_end_of(pid)


def take_interrupts():
    """A shell starts its background jobs, and so perhaps these tests, with Ctrl-C ignored."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def test_the_client_submits_with_the_code_queries_and_subscribes(project, monkeypatch):
    client = hw.Client(f"http://127.0.0.1:{project.serve('server', '--dir', 'server', '--python', sys.executable)}")
    monkeypatch.chdir(project.folder)
    project.write("f.py", "def f(n): return n * 2**58")
    definition = (
        project.table("n BIGINT", [{"n": 1}], ", 'scan.follow' = 'true'")
        + """CREATE FUNCTION f(n BIGINT) RETURNS BIGINT LANGUAGE python AS 'f.py';
        CREATE MATERIALIZED VIEW total AS SELECT sum(f(n)) + 1 AS m FROM t;"""
    )
    client.submit(definition, name="p", dry_run=True)
    assert client.pipelines() == []
    assert client.submit(definition, name="p", wait=True)["version"] == 1
    project.wait_for(lambda: client.query("p", "SELECT m FROM total") == [{"m": 2**58 + 1}])
    changes = client.subscribe("p", "total")
    assert values(next(changes)[1]) == [(2**58 + 1, 1)]
    with Path("t.jsonl").open("a") as rows:
        rows.write('{"n": 1}\n')
    assert values(next(changes)[1]) == [(2**58 + 1, -1), (2**59 + 1, 1)]
    changes.close()
    with pytest.raises(hw.InvalidError, match="did you mean"):
        client.query("p", "SELECT * FROM totl")
    with pytest.raises(hw.InvalidError, match="did you mean"):
        next(client.subscribe("p", "totl"))
    with Path("t.jsonl").open("a") as rows:
        rows.write('{"n": "x"}\n{"n": 1}\n')
    advice = project.wait_for(lambda: client.describe("p").get("error"))["help"]
    assert "skips" in client.repair("p", skip_record=[advice.split("--skip-record ")[1].split("`")[0]], wait=True)["effects"][0]
    project.wait_for(lambda: client.query("p", "SELECT m FROM total") == [{"m": 3 * 2**58 + 1}])
    client.stop("p")
    client.remove("p")
    assert client.pipelines() == []


def test_fields_have_the_lower_case_keys_of_0_3_0_and_are_found_as_declared():
    function = """CREATE FUNCTION seen(home ROW<zipCode STRING>) RETURNS ROW<asBefore STRING, asJson VARIANT> LANGUAGE python AS $$
        import pickle

        def seen(home):
            renamed = home.copy()
            renamed["zipCode"] = renamed.pop("zipcode")
            uses = [(lambda zipcode: zipcode)(**home), *home.keys(), *home.items(), dict(home), renamed]
            assert type(pickle.loads(pickle.dumps(home))) is dict and home["zipCode"] == home.get("zipCode") == "01"
            return {"asBefore": repr(uses), "asJson": home}
    $$;"""
    [row] = hw.sql(function + "SELECT homes, seen(homes[1]) AS seen FROM people", people=[{"homes": [{"zipCode": "01"}]}])
    assert list(row["homes"][0]) == ["zipcode"]
    assert row["homes"] == [{"zipCode": "01"}]
    before = "['01', 'zipcode', ('zipcode', '01'), {'zipcode': '01'}, {'zipCode': '01'}]"
    assert row["seen"].declared() == {"asBefore": before, "asJson": {"zipCode": "01"}}


def test_rows_of_views_are_found_by_the_names_of_the_definition():
    definition = """SET 'unbounded_state' = 'true'; CREATE TABLE t (Price INT, shipTo ROW<zipCode STRING>) WITH ('connector' = 'memory');
        CREATE MATERIALIZED VIEW v AS SELECT * FROM t;"""
    rows = [{"Price": 1, "shipTo": {"zipCode": "01"}}]
    with hw.start(definition) as pipeline:
        pipeline.feed("t", rows)
        result = pipeline.query("SELECT * FROM v")
    assert result == rows
    assert [(list(row), row["shipTo"]["zipCode"]) for row in result] == [(["price", "shipto"], "01")]


def test_a_peek_takes_no_messages_from_a_queue(project, monkeypatch):
    monkeypatch.chdir(project.folder)
    project.write("own.py", "class Queue:\n    def read(self): yield {'n': 1}, 1\n    def acknowledge(self, receipts): pass")
    table = "CREATE TABLE t (n INT) WITH ('connector' = 'python', 'source' = 'own.py:Queue', 'recovery' = 'acknowledge');"
    with pytest.raises(hw.InvalidError, match="cannot read a queue"):
        hw.sql(table + "SELECT * FROM t LIMIT 1")


def test_a_limit_peeks_at_a_topic(project):
    topic = (
        f"'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = '127.0.0.1:{project.serve('broker')}', 'format' = 'json'"
    )
    project.write("fill.sql", f"CREATE TABLE t (n STRING) WITH ({topic}); INSERT INTO t VALUES ('1'), ('bad'), ('2'), ('3'), ('4');")
    assert project.run("run", "fill.sql", "--workers", "1").returncode == 0
    tables = f"""CREATE TABLE bad (reason STRING) WITH ('connector' = 'print');
        CREATE TABLE t (n INT) WITH ({topic}, 'scan.startup.mode' = 'earliest-offset', 'on_error' = 'dead_letter(bad)');"""
    assert hw.sql(tables + "SELECT * FROM t LIMIT 2 OFFSET 1") == [{"n": 2}, {"n": 3}]
    assert hw.sql(tables + "SELECT * FROM t WHERE n > 3 LIMIT 5") == [{"n": 4}]
    for query in ["SELECT * FROM t", "SELECT * FROM t ORDER BY n LIMIT 1", "SELECT count(*) FROM t LIMIT 1"]:
        with pytest.raises(hw.InvalidError, match=r"(?s)never complete.*scan\.bounded\.mode"):
            hw.sql(tables + query)


@pytest.mark.parametrize(
    ("hint", "advice"),
    [(pd.Series, "to_pandas"), (dict, "for a MAP"), (set[int], "for an ARRAY"), (type("Model", (), {"model_validate": 0}), "model_dump")],
)
def test_an_unsupported_hint_gets_advice_for_its_kind(hint, advice):
    def score(value: hint) -> int: ...

    with pytest.raises(TypeError, match=advice):
        hw.function(score)


def test_an_authority_for_a_server_without_tls_is_refused():
    with pytest.raises(hw.InvalidError, match="`ca` has no effect"):
        hw.Client("http://127.0.0.1:1", ca="ca.pem")


def test_submit_says_how_to_declare_functions():
    with pytest.raises(hw.InvalidError, match="CREATE FUNCTION"):
        hw.Client("http://127.0.0.1:1").submit("SELECT 1", functions=[len])
