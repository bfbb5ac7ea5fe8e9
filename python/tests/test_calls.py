"""What a function gets and gives, and for which rows it is called."""

import pytest

NUMBERS = [{"n": n, "ts": f"2026-01-01 00:00:0{at}"} for at, n in enumerate([0, 1, 2, 4, None])]
COLUMNS = "n BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts"

# It fails for 0 and NULL, and notes its calls.
INVERSE = """
    CREATE FUNCTION inverse(n BIGINT) RETURNS BIGINT LANGUAGE python AS $$
        def inverse(n):
            with open("calls", "a") as calls:
                print(n, file=calls)
            return 8 // n
    $$;"""


@pytest.mark.parametrize(
    ("query", "rows", "calls"),
    [
        ("SELECT n FROM t WHERE n <> 0 AND inverse(n) BETWEEN 3 AND 5", [2], "124"),
        ("SELECT n FROM t WHERE n IS NULL OR n = 0 OR inverse(n) > 5", [0, 1, None], "124"),
        ("SELECT i FROM (SELECT inverse(n) AS i FROM t WHERE n > 0) WHERE i > 2 AND i < 100", [4, 8], "124"),
        ("SELECT inverse(n) + inverse(n) AS i FROM t WHERE n > 2", [4], "4"),
        ("SELECT CASE WHEN n > 2 THEN inverse(n) WHEN n > 1 THEN -inverse(n) ELSE 0 END AS i FROM t", [-4, 0, 0, 0, 2], "24"),
        ("SELECT CASE n WHEN 4 THEN inverse(inverse(n)) ELSE 0 END AS i FROM t", [0, 0, 0, 0, 4], "24"),
        ("SELECT CASE WHEN n > 2 THEN inverse(n) = 2 ELSE false END AS i FROM t WHERE n <> 1", [False, False, True], "4"),
        ("SELECT if(n > 2, inverse(n), 0) AS i FROM t", [0, 0, 0, 0, 2], "4"),
        ("SELECT coalesce(n, inverse(1)) AS i FROM t", [0, 1, 2, 4, 8], "1"),
        ("SELECT inverse(2) AS i FROM t WHERE n > 1", [4, 4], "22"),
        ("SELECT sum(inverse(n)) FILTER (WHERE n > 0) AS i FROM t EMIT FINAL", [14], "124"),
        ("SELECT count(*) AS i FROM t WHERE n > 0 GROUP BY inverse(n) > 2 EMIT FINAL", [1, 2], "124"),
        ("SELECT sum(inverse(n)) AS i FROM tumble(t, ts, INTERVAL '2' SECOND) WHERE n > 0 GROUP BY window_start", [6, 8], "124"),
        (
            "SELECT max(inverse(n)) AS i FROM hop(t, ts, INTERVAL '1' SECOND, INTERVAL '2' SECOND) WHERE n = 4 GROUP BY window_end",
            [2, 2],
            "4",
        ),
        ("SELECT inverse(count(*)) AS i FROM tumble(t, ts, INTERVAL '4' SECOND) GROUP BY window_start", [2, 8], "14"),
    ],
)
def test_a_call_is_made_once_for_each_row_that_reaches_it(project, query, rows, calls):
    assert project.rows(project.table(COLUMNS, NUMBERS) + INVERSE, query) == [[value] for value in rows]
    assert "".join(sorted(project.lines("calls"))) == calls


def test_nan_in_a_result_is_null_except_in_a_float(project):
    functions = """
        CREATE FUNCTION whole(n BIGINT) RETURNS BIGINT LANGUAGE python AS $$
            def whole(n): return float("nan")
        $$;
        CREATE FUNCTION parts(n BIGINT) RETURNS ROW<name STRING, tags ARRAY<STRING>, x DOUBLE> LANGUAGE python AS $$
            def parts(n): return [float("nan")] * 3
        $$;"""
    rows = project.rows(project.table(COLUMNS, NUMBERS[:1]) + functions, "SELECT whole(n) AS w, parts(n) AS p FROM t")
    assert rows == [[None, {"name": None, "tags": None, "x": "NaN"}]]


def test_planning_runs_no_python(project):
    project.write("p.sql", project.table(COLUMNS, NUMBERS) + INVERSE + "SELECT inverse(1) + n FROM t;")
    for command in [["check"], ["show", "plan"]]:
        done = project.run(*command, "p.sql", HIGHWATER_PYTHON="/nowhere")
        assert done.returncode == 0, done.stderr


def test_values_of_all_types_are_those_of_python_and_come_back_the_same(project):
    values = {
        "BOOLEAN": (True, "True"),
        "TINYINT": (-128, "-128"),
        "BIGINT": (2**63 - 1, str(2**63 - 1)),
        "DOUBLE": (0.1, "0.1"),
        "DECIMAL(10, 2)": (1.25, "Decimal('1.25')"),
        "STRING": ("größe\0", "'größe\\x00'"),
        "BYTES": ("ff00", "b'\\xff\\x00'"),
        "DATE": ("2026-02-28", "datetime.date(2026, 2, 28)"),
        "TIME": ("10:11:12", "datetime.time(10, 11, 12)"),
        "TIMESTAMP(3)": ("1969-12-31 23:59:59.5", "datetime.datetime(1969, 12, 31, 23, 59, 59, 500000)"),
        "ARRAY<INT>": ([1, None], "[1, None]"),
        "MAP<STRING, INT>": ({"a": 1}, "{'a': 1}"),
        "ROW<a INT, b ARRAY<STRING>>": ({"a": None, "b": ["x"]}, "{'a': None, 'b': ['x']}"),
    }
    project.write("f.py", "def same(value): return value\ndef shown(value): return repr(value)")
    rows = [{f"c{at}": value for at, (value, _) in enumerate(values.values())}, {}]
    declarations = project.table(", ".join(f"c{at} {of}" for at, of in enumerate(values)), rows)
    for at, of in enumerate(values):
        declarations += f"""
            CREATE FUNCTION same{at}(v {of}) RETURNS {of} LANGUAGE python AS 'f.py:same';
            CREATE FUNCTION whole{at}(v {of}) RETURNS {of} LANGUAGE python AS 'f.py:same' WITH ('call' = 'arrow');
            CREATE FUNCTION shown{at}(v {of}) RETURNS STRING LANGUAGE python AS 'f.py:shown';"""

    def results_of(function):
        return project.rows(declarations, f"SELECT {', '.join(f'{function}{at}(c{at}) AS c{at}' for at in range(len(values)))} FROM t")

    assert results_of("same") == results_of("whole") == project.rows(declarations, "SELECT * FROM t")
    assert results_of("shown") == [["None"] * len(values), [shown for _, shown in values.values()]]


def test_a_class_is_made_once_and_a_strict_function_sees_no_null(project):
    project.write(
        "f.py",
        """
        import pyarrow.compute as pc

        class Scale:
            def __init__(self):
                print("loading")
                self.factor = 10

            def __call__(self, numbers):
                assert numbers.null_count == 0
                return pc.multiply(numbers, self.factor)
        """,
    )
    function = """SET 'tick' = '2 rows';
        CREATE FUNCTION scale(n BIGINT) RETURNS INT RETURNS NULL ON NULL INPUT LANGUAGE python AS 'f.py:Scale' WITH ('call' = 'arrow');"""
    done = project.query(project.table("n BIGINT", [{"n": n} for n in [None, 1, 2, None, 3]]) + function, "SELECT scale(n) AS m FROM t")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "loading\n")
    assert [row["m"] for row in project.written()] == [None, 10, 20, None, 30]


def test_a_generator_makes_a_table(project):
    function = """
        CREATE FUNCTION words(line STRING) RETURNS TABLE (place INT, word STRING) LANGUAGE python AS $$
            def words(line):
                yield from enumerate(line.split())
        $$;"""
    declarations = project.table("line STRING", [{"line": "to be"}, {"line": ""}]) + function
    query = "SELECT w.place, w.word FROM t CROSS JOIN LATERAL TABLE(words(t.line)) AS w (place, word)"
    assert project.rows(declarations, query) == [[0, "to"], [1, "be"]]


@pytest.mark.parametrize(
    ("returns", "body", "values"),
    [
        ("TABLE (i INT)", "yield from [n, 1]", [1, 2]),
        ("TABLE (i INT, j INT)", "row = {}; yield from (row.update(i=i) or row for i in (n, 1))", [1, 2]),
        ("TABLE (i INT, j INT)", "import dataclasses; yield dataclasses.make_dataclass('R', ['j', 'i'])(0, n)", [2]),
    ],
)
def test_rows_count_as_they_were_when_they_were_yielded(project, returns, body, values):
    function = f"CREATE FUNCTION f(n BIGINT) RETURNS {returns} LANGUAGE python AS $$def f(n): {body}$$;"
    query = f"SELECT i + 0 AS i FROM t CROSS JOIN LATERAL TABLE(f(n)) AS u ({'i, j' if 'j' in returns else 'i'})"
    assert project.rows(project.table("n BIGINT", [{"n": 2}]) + function, query) == [[value] for value in values]


def test_the_readers_of_a_view_share_its_results(project):
    view = "CREATE VIEW v AS SELECT n, inverse(n) AS i, window_start FROM tumble(t, ts, INTERVAL '1' HOUR) WHERE n > 1;"
    query = "SELECT i FROM v UNION ALL SELECT i + n FROM v WHERE n > 2"
    assert project.rows(project.table(COLUMNS, NUMBERS) + INVERSE + view, query) == [[2], [4], [6]]
    assert project.lines("calls") == ["2", "4"]


def test_a_computed_column_calls_a_function(project):
    declarations = INVERSE + project.table("n BIGINT, i AS inverse(n)", [{"n": 2}])
    assert project.rows(declarations, "SELECT i, i + 1 AS j FROM t WHERE i > 1") == [[4, 5]]
    assert project.lines("calls") == ["2"]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT a.n FROM t a JOIN t b ON inverse(a.n) = b.n", "inverse() cannot be called here"),
        ("WITH c AS (SELECT n, inverse(n) AS i FROM t) SELECT a.i, b.i AS j FROM c a JOIN c b ON a.n = b.n", "its query is read twice"),
        ("SELECT n FROM t a WHERE EXISTS (SELECT 1 FROM t b WHERE b.n = a.n AND inverse(b.n) > 0)", "in a correlated subquery"),
        (
            """CREATE TABLE u (n BIGINT, seen AS PROCTIME()) WITH ('connector' = 'datagen');
            CREATE VIEW v AS SELECT inverse(n) AS i, seen FROM u; SELECT i FROM v;
            SELECT max(i) FROM tumble(v, seen, INTERVAL '1' SECOND) GROUP BY window_start""",
            "would call it again",
        ),
        ("SELECT inverse(n * 1.5) FROM t", "function 'inverse' does not take DECIMAL"),
        ("SELECT sum(inverse(n)) OVER (ORDER BY ts) FROM t", "inverse() cannot be called here"),
    ],
)
def test_calls_that_could_not_keep_their_result_are_refused(project, query, message):
    project.write("p.sql", f"{project.table(COLUMNS, NUMBERS)} {INVERSE} {query};")
    done = project.run("check", "p.sql")
    assert done.returncode == 2 and message in done.stderr, done.stderr
