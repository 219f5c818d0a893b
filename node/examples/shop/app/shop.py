"""`shop.py web` takes orders and lists them. `shop.py worker` stores the queued orders."""

import json
import os
import signal
import sys
import uuid
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs

import psycopg2
import redis

queue = redis.Redis(host="redis")


def query(statement, parameters=None):
    password = Path("/run/secrets/db_password").read_text().strip()
    connection = psycopg2.connect(host="db", user="postgres", password=password)
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, parameters)
        return cursor.fetchall() if cursor.description else None


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/orders":
            return self.send_error(404)
        rows = query("SELECT id, item, currency FROM orders ORDER BY created")
        self.reply(200, [{"id": row[0], "item": row[1], "currency": row[2]} for row in rows])

    def do_POST(self):
        if self.path != "/orders":
            return self.send_error(404)
        form = parse_qs(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        if "item" not in form:
            return self.send_error(400, "item is required")
        order = {"id": uuid.uuid4().hex, "item": form["item"][0], "currency": os.environ["CURRENCY"]}
        queue.rpush("orders", json.dumps(order))
        self.reply(202, order)

    def reply(self, status, value):
        body = f"{json.dumps(value)}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def web():
    ThreadingHTTPServer(("", 8000), Handler).serve_forever()


def worker():
    while True:
        if entry := queue.blpop(["orders"], timeout=5):
            order = json.loads(entry[1])
            query("INSERT INTO orders VALUES (%(id)s, %(item)s, %(currency)s)", order)
            print("stored", order["id"])


if __name__ == "__main__":
    # The first process of a container ignores the signals that it has no handler for.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    {"web": web, "worker": worker}[sys.argv[1]]()
