"""An app with the actor type `Cart`. Its reminders and events fail, so its node has dropped firings and parked events."""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ANSWERS = {
    "/dapr/config": {"entities": ["Cart"]},
    "/dapr/subscribe": [{"pubsubname": "events", "topic": "orders", "route": "/orders"}],
}
FAILURES = {"/orders": 404, "/actors/Cart/mary/method/remind/expire": 500}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.path.endswith("/method/hang"):
            threading.Event().wait(20)
        body = json.dumps(ANSWERS.get(self.path, {})).encode()
        self.send_response(FAILURES.get(self.path, 200))
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = answer

    def log_message(self, *_):
        pass


ThreadingHTTPServer(("127.0.0.1", int(os.environ["APP_PORT"])), Handler).serve_forever()
