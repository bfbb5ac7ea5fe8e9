"""`clickhouse.py PORT DIR` runs ClickHouse's engine from chdb on loopback, behind the part of its HTTP interface that the sink uses."""

import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from chdb.session import Session

SESSION = Session(sys.argv[2])
IN_USE = threading.Lock()
SETTINGS = set(SESSION.query("SELECT name FROM system.settings", "TabSeparated").bytes().decode().split())


def execute(statement: bytes) -> bytes:
    if insert := re.match(rb"(INSERT .*?) FORMAT (\w+)\n", statement):
        with SESSION.send_insert(insert[1].decode(), insert[2].decode()) as inserter:
            inserter.append(statement[insert.end() :])
            inserter.finish()
        return b""
    return bytes(SESSION.query(statement.decode(), "TabSeparated").bytes())


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        parameters = dict(parse_qsl(urlsplit(self.path).query))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        settings = SETTINGS & parameters.keys()
        with IN_USE:
            try:
                for name in settings:
                    SESSION.query(f"SET {name} = '{parameters[name]}'")
                answer = execute((parameters.get("query", "").encode() + b"\n" + body).lstrip())
                self.send_response(200)
            except Exception as error:  # noqa: BLE001
                answer = str(error).encode()
                self.send_response(500)
                self.send_header("X-ClickHouse-Exception-Code", [*re.findall(r"Code: (\d+)", str(error)), "1"][0])
            for name in settings:
                SESSION.query(f"SET {name} = DEFAULT")
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_POST


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
