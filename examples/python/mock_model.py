"""Stands in for a hosted model. It labels a text by its keywords, and answers 429 above five requests a second."""

import json
import time
from collections import deque
from http.server import BaseHTTPRequestHandler, HTTPServer

PORT = 8000
REQUESTS_PER_SECOND = 5
LABELS = {"refund": "billing", "invoice": "billing", "parcel": "delivery"}

accepted_at: deque[float] = deque(maxlen=REQUESTS_PER_SECOND)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        text = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"]
        now = time.monotonic()
        if len(accepted_at) == REQUESTS_PER_SECOND and now - accepted_at[0] < 1:
            self.send_error(429)
            return
        accepted_at.append(now)

        label = next((label for keyword, label in LABELS.items() if keyword in text), "other")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"label": label}).encode())


if __name__ == "__main__":
    HTTPServer(("127.0.0.1", PORT), Handler).serve_forever()
