"""Accepts orders into an outbox, and delivers each of them at least once."""

import socket
import sqlite3
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

db = sqlite3.connect("orders.db", isolation_level=None)
db.executescript("PRAGMA synchronous = EXTRA; CREATE TABLE IF NOT EXISTS outbox (seq INTEGER PRIMARY KEY, name TEXT)")


class Orders(BaseHTTPRequestHandler):
    timeout = 2

    def do_PUT(self) -> None:
        db.execute("INSERT INTO outbox (name) VALUES (?)", (self.path[1:],))
        self.send_response(204)
        self.end_headers()


def deliver() -> None:
    for seq, name in db.execute("SELECT seq, name FROM outbox ORDER BY seq").fetchall():
        with socket.create_connection(("warehouse", 6379), timeout=1) as connection:
            connection.sendall(f"SADD shipments {name}\r\n".encode())
            if not connection.recv(64).startswith(b":"):
                raise ConnectionError("the warehouse has not confirmed the order")
        db.execute("DELETE FROM outbox WHERE seq = ?", (seq,))


server = HTTPServer(("", 8000), Orders)
server.timeout = 1
failures = 0
while failures < 30:
    server.handle_request()
    try:
        deliver()
        failures = 0
    except OSError as error:
        failures += 1
        print(f"delivery failed: {error}", file=sys.stderr)
sys.exit("the warehouse is unreachable")
