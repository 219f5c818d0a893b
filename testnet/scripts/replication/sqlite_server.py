"""Runs in a container. Executes each line as SQL, and answers with a line once it has committed."""

import os
import signal
import socketserver
import sqlite3
import sys
import traceback
from contextlib import closing


class Session(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        try:
            with closing(sqlite3.connect("/data/db", timeout=600, isolation_level=None)) as db:
                # Deleting the rollback journal commits, and only this level syncs the deletion.
                db.execute("pragma synchronous = extra")
                for line in self.rfile:
                    rows = db.execute(line.decode()).fetchall()
                    self.wfile.write(" ".join(str(row[0]) for row in rows).encode() + b"\n")
        except sqlite3.Error:
            traceback.print_exc()
            os._exit(1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("", int(sys.argv[1])), Session).serve_forever()
