"""The main loop of a client of eraft-testbed. It reads one operation per line, and prints one result per line."""
import json
import os
import socket
import sys
import threading
from collections.abc import Callable

Operation = dict  # such as {"id": 7, "node": "etcd2", "f": "write", "key": 1, "value": 7}


class Rejected(Exception):
    """The operation has had no effect, and never will."""


def serve(perform: Callable[[Operation], object]) -> None:
    """Calls `perform` for each operation. Each has a thread, so one that hangs does not delay the others."""

    def run(op: Operation) -> None:
        try:
            result = {"type": "ok", "value": perform(op)}
        except Rejected as error:
            result = {"type": "fail", "error": str(error)}
        except (OSError, json.JSONDecodeError) as error:
            result = {"type": "info", "error": str(error)}  # It may have had an effect.
        os.write(1, json.dumps({"id": op["id"], **result}).encode() + b"\n")

    for line in sys.stdin:
        threading.Thread(target=run, args=[json.loads(line)]).start()


def request(node: str, port: int, method: str, path: str, body: str = "") -> tuple[int, str]:
    """Sends an HTTP request, and returns the status and the body. Importing `http.client` would slow down each run."""
    try:
        connection = socket.create_connection((node, port), timeout=5)
    except OSError as error:
        raise Rejected(error) from error
    with connection:
        connection.sendall(f"{method} {path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        head, separator, content = connection.makefile("rb").read().decode().partition("\r\n\r\n")
    length = head.lower().partition("content-length:")[2].split()[:1]
    if not separator or (length and int(length[0]) != len(content)):
        raise OSError("the response is incomplete")
    return int(head.split()[1]), content
