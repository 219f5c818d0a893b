"""Runs in a container. `/download` sends numbered lines until the file /tmp/finish exists."""

import os
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        line = 0
        while self.path == "/download" and not os.path.exists("/tmp/finish"):
            self.send_chunk(f"{line}\n")
            line += 1
            time.sleep(0.2)
        self.send_chunk("end")
        self.send_chunk("")

    def send_chunk(self, text: str) -> None:
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("", 80), Handler).serve_forever()
