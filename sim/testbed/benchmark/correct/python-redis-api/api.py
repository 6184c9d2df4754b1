"""PUT /NAME signs a user up, and GET /NAME says whether the user exists."""

import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def redis(command: str) -> bytes:
    with socket.create_connection(("redis", 6379), timeout=2) as connection, connection.makefile("rb") as replies:
        connection.sendall(f"{command}\r\n".encode())
        reply = replies.readline()
    if not reply.endswith(b"\r\n") or reply.startswith(b"-"):
        raise ConnectionError(f"Redis has answered {reply!r}")
    return reply.strip()


class Api(BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        self.answer(f"SET user:{self.path[1:]} active")

    def do_GET(self) -> None:
        self.answer("PING" if self.path == "/health" else f"EXISTS user:{self.path[1:]}")

    def answer(self, command: str) -> None:
        try:
            status = 404 if redis(command) == b":0" else 204
        except OSError:
            status = 503
        self.send_response(status)
        self.end_headers()


redis("PING")  # Fail early if the configuration is wrong.
ThreadingHTTPServer(("", 8000), Api).serve_forever()
