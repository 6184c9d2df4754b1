"""Passes each operation to server.py."""
import json
import socket

from operations import Operation, serve


def perform(op: Operation) -> object:
    with socket.create_connection((op["node"], 7000), timeout=5) as connection:
        connection.sendall(json.dumps(op).encode() + b"\n")
        line = connection.makefile("rb").readline()
    if not line.endswith(b"\n"):
        raise OSError("the connection is closed")
    return json.loads(line)


serve(perform)
