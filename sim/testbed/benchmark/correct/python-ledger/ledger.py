"""Books payments. The payment's ID is its idempotency key."""

import sqlite3
from http.server import BaseHTTPRequestHandler, HTTPServer

db = sqlite3.connect("ledger.db")
db.executescript("""
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS payments (id TEXT PRIMARY KEY, cents INTEGER, requests INTEGER DEFAULT 1);
""")


class Ledger(BaseHTTPRequestHandler):
    timeout = 2

    def do_PUT(self) -> None:
        _, _, payment, cents = self.path.split("/")
        # A retry also writes, so its commit syncs a first attempt that was interrupted.
        with db:
            db.execute(
                "INSERT INTO payments (id, cents) VALUES (?, ?) ON CONFLICT DO UPDATE SET requests = requests + 1",
                (payment, int(cents)),
            )
        self.reply("booked\n")

    def do_GET(self) -> None:
        (total,) = db.execute("SELECT coalesce(sum(cents), 0) FROM payments").fetchone()
        self.reply(f"{total}\n")

    def reply(self, text: str) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


HTTPServer(("", 8000), Ledger).serve_forever()
