"""PUT /KEY/VALUE stores an object, and GET / lists all objects."""

import os
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DIRECTORY = os.open(".", os.O_RDONLY)
LOCK = threading.Lock()


class Store(BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        _, key, value = self.path.split("/")
        with LOCK, open("incoming.tmp", "w") as file:
            print(value, file=file, flush=True)
            os.fsync(file.fileno())
            os.replace("incoming.tmp", f"{key}.object")
            os.fsync(DIRECTORY)
        status = 200
        if backup := os.environ.get("BACKUP"):
            try:
                with closing(HTTPConnection(backup, timeout=3)) as connection:
                    connection.request("PUT", self.path)
                    status = connection.getresponse().status
            except OSError:
                status = 503
        self.reply(status, "")

    def do_GET(self) -> None:
        self.reply(200, "".join(f"{path.stem}={path.read_text()}" for path in Path().glob("*.object")))

    def reply(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("", int(sys.argv[1])), Store).serve_forever()
