"""Issues increasing numbers. A restart skips the rest of the reserved block."""

import json
import os
import signal
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

SETTINGS = json.loads(Path("settings.json").read_text())
STATE = Path("reserved")
DIRECTORY = os.open(".", os.O_RDONLY)


class Tickets(BaseHTTPRequestHandler):
    timeout = 2
    issued = reserved = int(STATE.read_text()) if STATE.exists() else 0

    def do_POST(self) -> None:
        if Tickets.issued == Tickets.reserved:
            limit = Tickets.reserved + SETTINGS["block"]
            with open("reserved.tmp", "w") as file:
                print(limit, file=file, flush=True)
                os.fsync(file.fileno())
            os.replace("reserved.tmp", STATE)
            os.fsync(DIRECTORY)
            Tickets.reserved = limit
        Tickets.issued += 1
        self.reply(f"{Tickets.issued}\n")

    def do_GET(self) -> None:
        self.reply("ok\n")

    def reply(self, text: str) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
HTTPServer(("", SETTINGS["port"]), Tickets).serve_forever()
