"""`shop.py web` takes orders and lists them. `shop.py worker` stores the queued orders.

An order is acknowledged only after the worker has committed it.
"""

import json
import os
import signal
import sys
import time
import uuid
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs

import psycopg2
import redis

WAIT_SECONDS = 8
# A machine that loses power closes no connections, so every request needs a timeout.
DATABASE = "host=db user=postgres connect_timeout=5 keepalives_idle=2 keepalives_interval=1"
queue = redis.Redis(host="redis", socket_connect_timeout=5, socket_timeout=WAIT_SECONDS + 2)


def query(statement, parameters=None):
    password = Path("/run/secrets/db_password").read_text().strip()
    connection = psycopg2.connect(DATABASE, password=password)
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
        if not queue.blpop([f"stored:{order['id']}"], timeout=WAIT_SECONDS):
            return self.send_error(504, "the order is not confirmed")
        self.reply(201, order)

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
        try:
            if entry := queue.blpop(["orders"], timeout=WAIT_SECONDS):
                store(json.loads(entry[1]))
        except (psycopg2.OperationalError, redis.RedisError) as error:
            print(error, file=sys.stderr)
            time.sleep(1)


def store(order):
    query("INSERT INTO orders VALUES (%(id)s, %(item)s, %(currency)s)", order)
    print("stored", order["id"])
    receipt = f"stored:{order['id']}"
    queue.pipeline().rpush(receipt, 1).expire(receipt, WAIT_SECONDS).execute()


if __name__ == "__main__":
    # The first process of a container ignores the signals that it has no handler for.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    {"web": web, "worker": worker}[sys.argv[1]]()
