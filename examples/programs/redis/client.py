"""Appends to lists and reads them. With the argument `sentinel`, the node is a Sentinel, which names the master."""
import socket
import sys
from typing import BinaryIO

from operations import Operation, Rejected, serve


def parse(reply: BinaryIO) -> object:
    line = reply.readline().decode()
    if not line.endswith("\r\n"):
        raise OSError("the connection is closed")
    if line[0] == "-":
        raise Rejected(line.strip())
    if line[0] == "*":
        return [parse(reply) for _ in range(int(line[1:]))]
    return parse(reply) if line[0] == "$" else line.strip()


def call(host: str, port: int, command: str) -> object:
    with socket.create_connection((host, port), timeout=5) as connection:
        connection.sendall(command.encode() + b"\r\n")
        return parse(connection.makefile("rb"))


def perform(op: Operation) -> object:
    host = call(op["node"], 26379, "SENTINEL get-master-addr-by-name main")[0] if "sentinel" in sys.argv else op["node"]
    return call(host, 6379, f"RPUSH {op['key']} {op['value']}" if op["f"] == "append" else f"LRANGE {op['key']} 0 -1")


serve(perform)
