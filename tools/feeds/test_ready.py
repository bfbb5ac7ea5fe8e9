"""The ready sources and sinks against real servers, through kills of the pipeline and of the server."""

import itertools
import json
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit
from uuid import uuid4

import highwater_sql as hw
import httpx
import pyarrow as pa
import pytest
from highwater_sql import RefusedBatchError, RefusedRowsError, TemporaryError
from highwater_sql.connectors import clickhouse, elasticsearch, http_poll, mqtt, opensearch, sse, websocket
from test_clickhouse_types import FITTING, NOON, array_of
from test_connectors import CHECKPOINTS, FILES, RUN
from websockets.exceptions import ConnectionClosed
from websockets.sync.server import serve

HERE = Path(__file__).parent
ROWS = 600

NUMBERS = f"""
    import os, time
    def numbers(position=0):
        for n in range(position, {ROWS}):
            while n == {ROWS // 2} and not os.path.exists("second-half"):
                time.sleep(0.01)
            time.sleep(0.005)
            yield {{"n": n}}, n + 1
"""
NUMBERS_TABLE = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'python', 'source' = 'own.py:numbers', 'recovery' = 'position');"
# Each key is inserted and updated, and one in three is deleted by its last row.
SUMS = "SELECT 'it''s ' || (n % 30), sum(n) FROM t GROUP BY 'it''s ' || (n % 30) HAVING count(*) < 20 OR min(n) % 3 > 0"
EXPECTED_SUMS = {f"it's {key}": sum(range(key, ROWS, 30)) for key in range(30) if key % 3}


def options(side, name, **arguments):
    return (
        f"WITH ('connector' = 'python', '{side}' = '{name}'"
        + "".join(f", 'arg.{key}' = '{value}'" for key, value in arguments.items())
        + ")"
    )


class Server:
    def __init__(self, project, *command):
        self.project = project
        self.port = project.free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.folder = tempfile.TemporaryDirectory()
        self.command = [*command, str(self.port), self.folder.name]

    def start(self):
        with open(self.project.folder / "server.log", "a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        self.project.wait_for(self.is_open)
        return self

    def is_open(self):
        assert self.process.poll() is None, (self.project.folder / "server.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    __enter__ = start

    def __exit__(self, *_):
        kill(self.process)
        self.folder.cleanup()


def kill(process):
    process.kill()
    process.wait()


@contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.socket.getsockname()[1]}"
        server.shutdown()


def copy_to_files(project, columns, table_options):
    files = FILES.replace(")", ", 'sink.rolling.interval' = '50 ms')")
    project.write("p.sql", f"{CHECKPOINTS} CREATE TABLE t ({columns}) {table_options}; CREATE TABLE o {files} AS SELECT * FROM t;")


def run_until(project, rows):
    """Starts the pipeline, and returns it when it has written so many different rows."""
    job = project.start(*RUN, "--no-restart", "--workers=1")
    project.wait_for(lambda: job.poll() is not None or len({row["n"] for row in project.written()}) >= rows)
    assert job.poll() is None, (project.folder / "log").read_text()
    return job


def numbers_written(project):
    return sorted(row["n"] for row in project.written())


class Feed(BaseHTTPRequestHandler):
    """Serves numbers without end. It refuses every fourth request, and ends each stream in the middle of an event."""

    requests = itertools.count(1)

    def do_GET(self):
        status = 401 if self.headers["X-Key"] != "k" else 200 if next(self.requests) % 4 else 503
        self.send_response(status)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        with suppress(ConnectionError):
            if status == 200:
                getattr(self, urlsplit(self.path).path[1:])()

    def events(self):
        first = int(self.headers.get("Last-Event-ID", -1)) + 1
        for n in range(first, first + 70):
            self.wfile.write(f': comment\n\nevent: ping\ndata: x\n\nid: {n}\ndata: {{"n":\ndata: {n}}}\n\n'.encode())
            time.sleep(0.003)
        self.wfile.write(f'id: {first + 70}\ndata: {{"n":\n'.encode())

    def pages(self):
        query = dict(parse_qsl(urlsplit(self.path).query))
        first = int(query.get("after", -1)) + 1
        self.wfile.write(json.dumps({"data": {"items": [{"n": first + n} for n in range(int(query["size"]))]}}).encode())

    def current(self):
        self.wfile.write(json.dumps([{"n": self.server.value}]).encode())
        self.server.answers += 1


@pytest.mark.parametrize(
    ("name", "path", "arguments"),
    [
        ("sse", "events", {"types": "message"}),
        ("http-poll", "pages?size=20", {"records": "data.items", "cursor": "n", "cursor-parameter": "after"}),
    ],
)
def test_a_web_feed_is_read_exactly_once(project, name, path, arguments):
    with serving(ThreadingHTTPServer(("127.0.0.1", 0), Feed)) as address:
        copy_to_files(project, "n INT", options("source", name, url=f"http://{address}/{path}", **arguments, **{"header.X-Key": "k"}))
        for _ in range(3):
            kill(run_until(project, len(project.written()) + 150))
        project.write("p.sql", (project.folder / "p.sql").read_text().replace(f"/{path}", f"/other/{path}"))
        assert "has read the " + name in project.run(*RUN, "--no-restart").stderr
    assert numbers_written(project) == list(range(len(project.written())))


def test_polling_skips_unchanged_responses_also_after_a_kill(project):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Feed)
    server.value = server.answers = 0
    with serving(server) as address:
        url = f"http://{address}/current"
        copy_to_files(project, "n INT", options("source", "http-poll", url=url, interval=0.02, **{"header.X-Key": "k"}))
        kill(run_until(project, 1))
        server.answers = 0
        job = run_until(project, 1)
        project.wait_for(lambda: server.answers > 15)
        server.value = 1
        project.wait_for(lambda: 1 in numbers_written(project))
        kill(job)
    assert numbers_written(project) == [0, 1]


class Pages(BaseHTTPRequestHandler):
    """Answers each request with the next of its server's `pages`."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(self.server.pages.pop(0)).encode())


def test_a_page_without_records_is_empty_unless_the_path_is_misspelt(caplog):
    def first_records(position, *pages):
        caplog.clear()
        server.pages = [*pages, {"data": {"items": [{"n": 7}]}}]
        return next(http_poll.responses(position, f"http://{address}/", 0, "data.items", "n"))[0]

    server = ThreadingHTTPServer(("127.0.0.1", 0), Pages)
    with serving(server) as address:
        empty = [{}, {"data": None}, {"data": {"total": 0}}]
        assert first_records({"cursor": "6"}, *empty) == [{"n": 7}] and "no field" not in caplog.text
        assert first_records(None, *empty) == [{"n": 7}] and caplog.text.count("no field 'data.items'") == 1
        elsewhere = {"data": {"rows": [{"n": 1}]}}
        assert first_records(None, {"data": {"items": []}}, elsewhere) == [{"n": 7}] and "no field" in caplog.text
        with pytest.raises(ValueError, match="no field 'data.items', but a list elsewhere"):
            first_records(None, elsewhere)


class Redirects(BaseHTTPRequestHandler):
    """Notes the key of each request. It redirects a path that its server's `moved` has, and answers others with an event."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.keys.append(self.headers["X-Key"])
        location, body = self.server.moved.get(self.path), b"data: 1\n\n"
        self.send_response(302 if location else 200)
        if location:
            self.send_header("Location", location)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.parametrize("source", [http_poll.responses, sse.events, websocket.messages])
def test_headers_do_not_follow_a_redirect_to_another_origin(source):
    own, other = (ThreadingHTTPServer(("127.0.0.1", 0), Redirects) for _ in range(2))
    own.keys, other.keys = [], []
    scheme = "ws" if source is websocket.messages else "http"
    with serving(own) as own_address, serving(other) as other_address:
        own.moved = {"/": "/old", "/old": f"{scheme}://{other_address}/"}
        other.moved = {"/": "/new"}
        if source is websocket.messages:
            with pytest.raises(ValueError, match="another origin"):
                next(source(f"ws://{own_address}/", header={"X-Key": "k"}))
        else:
            next(source(None, f"http://{own_address}/", header={"X-Key": "k"}))
    assert (own.keys, other.keys) == (["k", "k"], [] if source is websocket.messages else [None, None])


def test_a_login_argument_without_effect_is_refused(project):
    address = f"127.0.0.1:{project.free_port()}"
    with_users = [
        lambda **login: mqtt.Publisher(f"mqtt://{address}", "t", **login),
        lambda **login: mqtt.Subscriber(f"mqtt://{address}", ["t"], "a", **login),
        lambda **login: opensearch.Index([f"http://{address}"], "t", **login),
        lambda **login: elasticsearch.Index([f"http://{address}"], "t", **login),
    ]
    for connect in [*with_users, lambda **login: clickhouse.Table(f"http://{address}", "t", **login)]:
        with pytest.raises(ValueError, match="'arg.ca-file' has no effect without TLS"):
            connect(ca_file="ca.pem")
    for connect in with_users:
        with pytest.raises(ValueError, match="'arg.password' has no effect without a user"):
            connect(password="made-up")


def test_a_websocket_subscribes_on_each_connection(project):
    numbers = itertools.count()

    def send_numbers(connection):
        with suppress(ConnectionClosed):
            assert connection.recv() == "subscribe"
            for n in itertools.islice(numbers, 40):
                connection.send(json.dumps({"n": n}))

    with serving(serve(send_numbers, "127.0.0.1", 0)) as address:
        copy_to_files(project, "n INT", options("source", "websocket", url=f"ws://{address}", send="subscribe"))
        kill(run_until(project, 100))
        kill(run_until(project, len(project.written()) + 200))
    written = numbers_written(project)
    assert written[:100] == list(range(100)) and len(set(written)) == len(written)


def test_mqtt_loses_no_message(project):
    with Server(project, HERE / "mosquitto.sh") as broker:
        url = f"mqtt://127.0.0.1:{broker.port}"
        copy_to_files(project, "n INT, topic STRING", options("source", "mqtt", url=url, topic="n/#", client_id="a", topic_field="topic"))
        # This run takes no checkpoint, so it must acknowledge nothing.
        subscriber = project.start(*RUN, "--no-restart", "--set", "checkpoint_interval=1h")
        project.wait_for(lambda: "n/#" in project.lines("server.log"))
        project.write("own.py", NUMBERS)
        sink = f"CREATE TABLE o {options('sink', 'mqtt', url=url, topic='n/{n}')} AS SELECT * FROM t;"
        project.write("send.sql", "SET 'pipeline.name' = 'send';" + CHECKPOINTS + NUMBERS_TABLE + sink)
        sender = project.start("run", "send.sql", "--no-restart")
        time.sleep(5)
        kill(subscriber)
        kill(run_until(project, 100))
        kill(sender)
        sender = project.start("run", "send.sql", "--no-restart")
        subscriber = run_until(project, ROWS // 2)
        broker.process.terminate()
        broker.process.wait()
        project.write("second-half", "")
        project.wait_for(lambda: "cannot write now" in (project.folder / "log").read_text())
        broker.start()
        assert sender.wait(120) == 0
        project.wait_for(lambda: len(set(numbers_written(project))) == ROWS)
        kill(subscriber)
    assert all(row["topic"] == f"n/{row['n']}" for row in project.written())
    # Without acknowledgements, the first message would have come on each connection.
    assert numbers_written(project).count(0) <= 2


def test_a_lost_mqtt_session_is_reported(project):
    def warnings():
        return (project.folder / "log").read_text().count("has no session for the client 'a'")

    def deliver(n):
        """The message is retained, so it also reaches a later subscription."""
        publisher = mqtt.Publisher(url, "n", retain=True)
        publisher.write(SimpleNamespace(rows=[{}], messages=[json.dumps({"n": n}).encode()]))
        publisher.close()
        project.wait_for(lambda: n in numbers_written(project))

    def lose_sessions():
        kill(broker.process)
        broker.start()

    with Server(project, HERE / "mosquitto.sh") as broker:
        url = f"mqtt://127.0.0.1:{broker.port}"
        copy_to_files(project, "n INT", options("source", "mqtt", url=url, topic="n", client_id="a"))
        for n in (1, 2):
            job = project.start(*RUN, "--no-restart")
            deliver(n)
            kill(job)
        assert warnings() == 0
        lose_sessions()
        project.start(*RUN, "--no-restart")
        deliver(3)
        assert warnings() == 1
        lose_sessions()
        deliver(4)
        assert warnings() == 2


def test_a_query_of_mqtt_has_a_session_of_its_own(project):
    with Server(project, HERE / "mosquitto.sh") as broker:
        url = f"mqtt://127.0.0.1:{broker.port}"
        project.write("send.sql", f"CREATE TABLE o {options('sink', 'mqtt', url=url, topic='n', retain='true')} AS SELECT 7 AS n;")
        assert project.run("run", "send.sql").returncode == 0
        project.write("p.sql", f"CREATE TABLE t (n INT) {options('source', 'mqtt', url=url, topic='n', client_id='plant')};")
        query = "SELECT n FROM t /*+ OPTIONS('arg.client_id' = '') */ LIMIT 1"
        shown = project.run("sql", "p.sql", "--format=json", "-c", query)
        assert hw.sql((project.folder / "p.sql").read_text() + query).to_arrow().to_pylist() == [{"n": 7}]
    assert json.loads(shown.stdout) == {"n": 7}, shown.stderr
    assert "plant" not in (project.folder / "server.log").read_text()


def test_mqtt_heeds_the_limits_of_the_broker(project, monkeypatch):
    monkeypatch.setenv("MOSQUITTO_SETTINGS", "max_inflight_messages 2\nmax_packet_size 300")
    with Server(project, HERE / "mosquitto.sh") as broker:
        sink = mqtt.Publisher(f"mqtt://127.0.0.1:{broker.port}", "rooms/{room}")
        assert sink.in_flight_max == 2
        # The topic has 7 bytes, and the packet 8 of its own.
        sink.write(SimpleNamespace(rows=[{"room": "a"}] * 50, messages=[b"x" * 285] * 50))
        with pytest.raises(RefusedRowsError) as refusal:
            sink.write(SimpleNamespace(rows=[{"room": room} for room in "a#\nb"], messages=[b"", b"", b"", b"x" * 286]))
        assert sorted(refusal.value.reasons) == [1, 2, 3]
        sink.close()
        with pytest.raises(ValueError, match="must not"):
            mqtt.Publisher(f"mqtt://127.0.0.1:{broker.port}", "rooms/#")


def write_through_kills(project, server, plain, keyed, count_rows):
    project.write("own.py", NUMBERS)
    sinks = f"""
        CREATE TABLE plain {plain} AS SELECT n, TIMESTAMP '2026-01-02 03:04:05.5' AS at, parse_json('{{"a":1}}') AS free FROM t;
        CREATE TABLE keyed (k STRING PRIMARY KEY, total BIGINT) {keyed};
        INSERT INTO keyed {SUMS};"""
    project.write("p.sql", CHECKPOINTS + NUMBERS_TABLE + sinks)
    for _ in range(2):
        killed = project.run(*RUN, "--no-restart", "--workers=1", HIGHWATER_FAIL="publish.flushed@2:kill")
        assert killed.returncode == -9, killed.stderr
    job = project.start(*RUN, "--no-restart", "--workers=2")
    project.wait_for(lambda: count_rows() >= ROWS // 2)
    kill(server.process)
    project.write("second-half", "")
    project.wait_for(lambda: "cannot publish" in (project.folder / "log").read_text())
    server.start()
    assert job.wait(300) == 0, (project.folder / "log").read_text()


def documents(server, index):
    httpx.post(f"{server.url}/_refresh", timeout=60)
    return httpx.get(f"{server.url}/{index}/_search?size=10000", timeout=60).json().get("hits", {}).get("hits", [])


class AsElasticsearch(BaseHTTPRequestHandler):
    """Passes requests on to OpenSearch, with the headers that Elasticsearch's client insists on."""

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with suppress(httpx.TransportError, ConnectionError):
            answer = httpx.put(self.server.target + self.path, content=body, headers={"Content-Type": "application/x-ndjson"}, timeout=60)
            self.send_response(answer.status_code)
            self.send_header("X-Elastic-Product", "Elasticsearch")
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(answer.content)

    do_POST = do_PUT


def test_opensearch_has_each_document_once(project):
    proxy = ThreadingHTTPServer(("127.0.0.1", 0), AsElasticsearch)
    with Server(project, HERE / "opensearch.sh") as server, serving(proxy) as address:
        proxy.target = server.url
        plain = options("sink", "opensearch", url=server.url, index="plain")
        keyed = options("sink", "elasticsearch", url=f"http://{address}", index="keyed")
        write_through_kills(project, server, plain, keyed, lambda: len(documents(server, "plain")))
        assert sorted(hit["_source"]["n"] for hit in documents(server, "plain")) == list(range(ROWS))
        assert {hit["_id"]: hit["_source"]["total"] for hit in documents(server, "keyed")} == EXPECTED_SUMS
        assert httpx.get(f"{server.url}/plain/_mapping").json()["plain"]["mappings"]["properties"]["at"] == {"type": "date"}

        table = project.table("n STRING", [{"n": "many"}, {"n": "-1"}, {"n": "-2"}])
        project.write("refused.sql", f"SET 'checkpoint_store' = 'other'; {table} CREATE TABLE o {plain} AS SELECT * FROM t;")
        refused = project.run("run", "refused.sql")
        assert refused.returncode == 3 and "mapper_parsing_exception" in refused.stderr
        assert project.run("run", "refused.sql", "--skip-refused").returncode == 0
        assert len(documents(server, "plain")) == ROWS + 2


def test_the_limits_of_opensearch_are_no_bad_documents(project):
    def batch(*sizes):
        messages = [json.dumps({"text": "x " * (size // 2)}).encode() for size in sizes]
        return SimpleNamespace(key=[], deletes=[], row_ids=[str(size) for size in sizes], messages=messages)

    with Server(project, HERE / "opensearch.sh") as server:
        project.wait_for(lambda: httpx.get(f"{server.url}/_cluster/health", timeout=60).is_success)
        opensearch.Index([server.url], "first").write(batch(10))
        with pytest.raises(RefusedBatchError):
            opensearch.Index([server.url], "first").write(batch(5 << 20, 6 << 20))
        httpx.put(f"{server.url}/_cluster/settings", json={"transient": {"cluster.max_shards_per_node": 1}}, timeout=60).raise_for_status()
        with pytest.raises(TemporaryError, match="shards open"):
            opensearch.Index([server.url], "second").write(batch(10))


def test_clickhouse_has_each_row_once(project):
    with Server(project, sys.executable, HERE / "clickhouse.py") as server:

        def query(statement):
            return httpx.post(server.url, content=statement, timeout=60).raise_for_status().text

        engine = "MergeTree ORDER BY n SETTINGS non_replicated_deduplication_window = 1000"
        query("CREATE DATABASE shop")
        query(f"CREATE TABLE shop.plain (at DateTime64(3, 'UTC'), n UInt32, free String) ENGINE = {engine}")
        query("CREATE TABLE shop.keyed (k String, total Int64) ENGINE = ReplacingMergeTree ORDER BY k")
        plain, keyed = (options("sink", "clickhouse", url=server.url, database="shop", table=table) for table in ("plain", "keyed"))
        write_through_kills(project, server, plain, keyed, lambda: int(query("SELECT count() FROM shop.plain")))
        assert query("SELECT * FROM shop.plain ORDER BY n").splitlines() == [
            f'2026-01-02 03:04:05.500\t{n}\t{{"a":1}}' for n in range(ROWS)
        ]
        assert {
            k: int(total) for k, total in json.loads(query("SELECT * FROM shop.keyed FINAL FORMAT JSONCompact"))["data"]
        } == EXPECTED_SUMS


def test_clickhouse_gets_large_batches_in_parts_and_no_row_twice(project):
    with Server(project, sys.executable, HERE / "clickhouse.py") as server:
        engine = "MergeTree PARTITION BY n ORDER BY n SETTINGS non_replicated_deduplication_window = 1000"
        table = ClickHouseTable(server, f"(n Int64, CONSTRAINT lucky CHECK n != 213) ENGINE = {engine}")
        sink = f"CREATE TABLE o {options('sink', 'clickhouse', url=server.url, table='o')} AS SELECT * FROM t;"
        project.write("p.sql", CHECKPOINTS + project.table("n BIGINT", [{"n": n} for n in range(250)]) + sink)
        refused = project.run(*RUN)
        assert refused.returncode == 3 and "lucky" in refused.stderr, refused.stderr
        assert project.run(*RUN, "--no-restart", "--skip-refused", HIGHWATER_FAIL="publish.flushed@1:kill").returncode == -9
        assert project.run(*RUN, "--skip-refused").returncode == 0
        assert table.query("SELECT n FROM o ORDER BY n") == [str(n) for n in range(250) if n != 213]

        table = ClickHouseTable(
            server,
            "(at DateTime64(6), n Int64, m Int64 MATERIALIZED intDiv(1, n)) ENGINE = ReplacingMergeTree ORDER BY (at, n)",
            ["at", "n"],
        )
        with pytest.raises(RefusedBatchError, match="TOO_BIG_AST"):
            table.write({"at": [NOON], "n": [1]}, [{"at": NOON, "n": n} for n in range(10_000)])
        with pytest.raises(RefusedBatchError, match="ILLEGAL_DIVISION"):
            table.write({"at": [NOON], "n": [0]})


class ClickHouseTable:
    """The sink `clickhouse` without a pipeline, over a new table."""

    def __init__(self, server, definition, key=()):
        self.server = server
        self.key = list(key)
        self.query("DROP TABLE IF EXISTS o")
        self.query(f"CREATE TABLE o {definition}")
        self.sink = clickhouse.Table(server.url, "o")

    def query(self, statement):
        return httpx.post(self.server.url, content=statement, timeout=60).raise_for_status().text.splitlines()

    def write(self, rows, deletes=(), precisions=None, is_at_least_once=False):
        declared = {"key": self.key, "precisions": precisions or {}, "is_at_least_once": is_at_least_once}
        self.sink.write(SimpleNamespace(arrow=pa.table(rows), deletes=list(deletes), id=str(uuid4()), **declared))


def test_clickhouse_stores_what_the_sink_accepts_exactly(project):
    with Server(project, sys.executable, HERE / "clickhouse.py") as server:
        for kind, value, printed in FITTING:
            table = ClickHouseTable(server, f"(v {kind}) ENGINE = Memory")
            table.write({"v": array_of(value)}, is_at_least_once=True)
            assert table.query("SELECT toString(v) FROM o FORMAT TSVRaw") == [printed], kind
            if not re.match("Array|Map|Tuple|Nullable|Time", kind) and not clickhouse.rounds(array_of(value).type, 0, kind):
                table = ClickHouseTable(server, f"(v {kind}) ENGINE = ReplacingMergeTree ORDER BY v", ["v"])
                table.write({"v": array_of(value)}, precisions={"v": 0})
                table.write({"v": array_of(value)[:0]}, [{"v": array_of(value)[0].as_py()}])
                assert table.query("SELECT count() FROM o") == ["0"], kind

        table = ClickHouseTable(server, "(at DateTime64(3), n Int32) ENGINE = ReplacingMergeTree ORDER BY at", ["at"])
        with pytest.raises(RefusedRowsError) as refusal:
            table.write({"at": [NOON] * 3, "n": [1, 5_000_000_000, None]}, [{"at": NOON.replace(microsecond=1)}], {"at": 3})
        reasons = refusal.value.reasons
        assert reasons[1].startswith("column 'n' of `default`.`o` has the type Int32, which cannot hold 5000000000 exactly; ")
        assert sorted(reasons) == [1, 2, 3] and table.query("SELECT * FROM o") == []


def test_clickhouse_refuses_a_version_column_that_an_update_can_lower(project):
    with Server(project, sys.executable, HERE / "clickhouse.py") as server:

        def table(version):
            return ClickHouseTable(server, f"(k Int64, n UInt32, v UInt32 {version}) ENGINE = ReplacingMergeTree(v) ORDER BY k", ["k"])

        table("DEFAULT toUInt32(now())").write({"k": [1], "n": [2]})
        with pytest.raises(ValueError, match="highest 'v', so an update that lowers 'v'"):
            table("DEFAULT toUInt32(now())").write({"k": [1], "n": [2], "v": [2]})
        with pytest.raises(ValueError, match="highest 'v', so an update that lowers 'n'"):
            table("MATERIALIZED n + 1").write({"k": [1], "n": [2]})


def test_clickhouse_refuses_a_table_that_would_keep_a_repeated_batch(project):
    def insert(more=""):
        sink = options("sink", "clickhouse", url=server.url, table="o").replace(")", f"{more})")
        project.write("p.sql", f"CREATE TABLE o {sink} AS SELECT 1 AS n;")
        return project.run(*RUN, "--no-restart")

    with Server(project, sys.executable, HERE / "clickhouse.py") as server:
        table = ClickHouseTable(server, "(n Int64) ENGINE = MergeTree ORDER BY n")
        refused = insert()
        assert refused.returncode != 0 and table.query("SELECT n FROM o") == []
        table.query(re.search("run (ALTER TABLE .*?), or accept", refused.stderr)[1])
        assert insert().returncode == 0 and table.query("SELECT n FROM o") == ["1"]

        table = ClickHouseTable(server, "(n Int64) ENGINE = Memory")
        assert "the engine Memory has no deduplication" in insert().stderr
        assert insert(", 'delivery' = 'at-least-once'").returncode == 0 and table.query("SELECT n FROM o") == ["1"]
        ClickHouseTable(server, "(n Int64) ENGINE = ReplacingMergeTree ORDER BY n").write({"n": [1]})


def test_clickhouse_refuses_a_key_column_with_fewer_digits_than_are_declared(project):
    def insert(kind):
        sink = options("sink", "clickhouse", url=server.url, table="o")
        project.write("p.sql", f"CREATE TABLE o (at {kind} PRIMARY KEY) {sink}; INSERT INTO o VALUES (TIMESTAMP '2026-01-02 03:04:05');")
        return project.run(*RUN, "--no-restart")

    with Server(project, sys.executable, HERE / "clickhouse.py") as server:
        table = ClickHouseTable(server, "(at DateTime('UTC')) ENGINE = ReplacingMergeTree ORDER BY at")
        assert "would round different keys to one" in insert("TIMESTAMP(3)").stderr
        assert insert("TIMESTAMP(0)").returncode == 0 and table.query("SELECT at FROM o") == ["2026-01-02 03:04:05"]


def test_clickhouse_keeps_one_row_for_each_key(project):
    columns = "(a Int64, `b c` Int64, n Int64) ENGINE = ReplacingMergeTree"
    with Server(project, sys.executable, HERE / "clickhouse.py") as server:
        for order in ["a", "(a, `b c`, n)", "(a, intDiv(`b c`, 10))", "tuple()"]:
            with pytest.raises(ValueError, match="ORDER BY"):
                ClickHouseTable(server, f"{columns} ORDER BY {order}", ["a", "b c"]).write({"a": [1], "b c": [1], "n": [1]})
        table = ClickHouseTable(server, f"{columns} PARTITION BY n ORDER BY (`b c`, a % 2, a)", ["a", "b c"])
        table.write({"a": [1, 2, 3], "b c": [1, 1, 1], "n": [5, 5, 5]})
        table.write({"a": [1, 2], "b c": [1, 1], "n": [4, 5]})
        assert table.query("SELECT a, n FROM o ORDER BY a") == ["1\t4", "2\t5", "3\t5"]
