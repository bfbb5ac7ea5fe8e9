"""Serves generated payments as server-sent events. A client resumes with Last-Event-ID."""

import argparse
import contextlib
import itertools
import json
import random
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def payment(number: int) -> dict[str, int]:
    drawn = random.Random(number)
    return {"id": number, "cents": round(drawn.lognormvariate(9, 1.5)), "abroad": drawn.random() < 0.2}


class Feed(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            for number in itertools.count(int(self.headers.get("Last-Event-ID", 0)) + 1):
                self.wfile.write(f"id: {number}\ndata: {json.dumps(payment(number))}\n\n".encode())
                time.sleep(0.1)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8700)
    ThreadingHTTPServer(("127.0.0.1", parser.parse_args().port), Feed).serve_forever()
