"""Services that are down for a while, and what functions write with `logging`."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest


@pytest.fixture
def service():
    """Answers the first request for `/STATUS/…` with that status, and later ones with 200."""
    seen = set()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200 if self.path in seen else int(self.path.split("/")[1]))
            seen.add(self.path)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def declared(project, url, statuses):
    code = f"""
        import urllib.request, highwater_sql
        def fetch(n, caller): return urllib.request.urlopen(f"{url}/{{n}}/{{caller}}").status
        def plain(n): return fetch(n, "plain")
        def batched(n): return [fetch(value, "batched") for value in n.to_pylist()]
        async def awaited(n): return fetch(n, "awaited")
        def marked(n):
            try:
                return fetch(n, "marked")
            except OSError:
                raise highwater_sql.TemporaryError("not yet") from None
        """
    project.write("f.py", code)
    calls = {"plain": "row", "batched": "arrow", "awaited": "async", "marked": "row"}
    functions = (
        f"CREATE FUNCTION {name}(n INT) RETURNS INT LANGUAGE python AS 'f.py' WITH ('call' = '{call}');" for name, call in calls.items()
    )
    return project.table("n INT", [{"n": status} for status in statuses]) + "".join(functions)


def test_each_kind_of_call_is_repeated_after_429_and_5xx(project, service):
    query = "SELECT plain(n) AS a, batched(n) AS b, awaited(n) AS c FROM t"
    assert project.rows(declared(project, service, [429, 200, 503]), query) == [[200] * 3] * 3


@pytest.mark.parametrize(
    ("name", "call", "headers"),
    [
        ("plain", "row", {"Retry-After": "Sun, 06 Nov 1994 08:50:03 GMT", "Date": "Sun, 06 Nov 1994 08:50:00 GMT"}),
        ("awaited", "async", {"retry-after": "3"}),
    ],
)
def test_retry_after_pauses_all_calls_even_beyond_the_timeout(project, name, call, headers):
    code = f"""
        import time, urllib.error
        refused_at = []
        def plain(n):
            if not refused_at:
                refused_at.append(time.monotonic())
                raise urllib.error.HTTPError("", 429, "", {headers}, None)
            return time.monotonic() >= refused_at[0] + 3
        async def awaited(n): return plain(n)
        """
    project.write("f.py", code)
    # The rate keeps other calls from beginning together with the refused one.
    options = "'call' = 'async', 'rate' = '2'" if call == "async" else "'call' = 'row'"
    function = f"CREATE FUNCTION {name}(n INT) RETURNS BOOLEAN LANGUAGE python AS 'f.py' WITH ({options}, 'timeout' = '2 s');"
    table = project.table("n INT", [{"n": n} for n in range(3)])
    assert project.rows(table + function, f"SELECT {name}(n) AS has_waited FROM t", "--workers=1") == [[True]] * 3


def test_another_status_is_the_fault_of_its_row(project, service):
    done = project.query(declared(project, service, [404]), "SELECT plain(n) AS a FROM t")
    assert done.returncode == 3 and "plain(n=404) raised HTTPError" in done.stderr, done.stderr


def test_an_explicit_setting_applies_to_all_but_marked_exceptions(project, service):
    declarations = declared(project, service, [503]) + "SET 'expression_errors' = 'null';"
    assert project.rows(declarations, "SELECT plain(n) AS a, marked(n) AS b FROM t") == [[None, 200]]


def test_an_outage_beyond_the_timeout_restarts_the_pipeline_and_logging_reaches_its_log(project):
    code = """
        import logging, os
        is_down = not os.path.exists("called")
        def f(n):
            open("called", "w").close()
            if is_down:
                raise ConnectionResetError("gone")
            logging.info("scored %d", n)
            return n
        """
    project.write("f.py", code)
    project.write(
        "p.sql",
        project.table("n INT", [{"n": 7}])
        + """SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store';
        CREATE FUNCTION f(n INT) RETURNS INT LANGUAGE python AS 'f.py' WITH ('timeout' = '2 s');
        CREATE TABLE o WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json') AS SELECT f(n) AS n FROM t;""",
    )
    done = project.run("run", "p.sql")
    assert done.returncode == 0 and project.written() == [{"n": 7}], done.stderr
    assert "f(): calls are repeated for up to 2s after ConnectionResetError: gone" in done.stderr
    assert "f.py: scored 7" in done.stderr
