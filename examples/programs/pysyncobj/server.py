"""A replicated store of lists on PySyncObj. A request and its result are one line of JSON each."""
import json
import socketserver
import sys

from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated


class Lists(SyncObj):
    def __init__(self, own: str, others: list[str]) -> None:
        conf = SyncObjConf(journalFile="journal", appendEntriesUseBatch=False, connectionRetryTime=1,
                           onStateChanged=lambda _, state: print("is", ["follower", "candidate", "leader"][state]))
        self.lists: dict[int, list[int]] = {}
        super().__init__(f"{own}:4321", [f"{other}:4321" for other in others], conf)

    @replicated
    def execute(self, op: dict) -> list[int]:
        """Reads also go through the log, so they are linearizable."""
        elements = self.lists.setdefault(op["key"], [])
        elements += [op["value"]] if op["f"] == "append" else []
        return list(elements)


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        try:
            self.wfile.write(json.dumps(store.execute(json.loads(self.rfile.readline()), sync=True, timeout=2)).encode() + b"\n")
        except (SyncObjException, OSError, ValueError):
            pass  # The client sees a closed connection.


store = Lists(sys.argv[1], [host for host in sys.argv[2:] if host != sys.argv[1]])
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("0.0.0.0", 7000), Handler).serve_forever()
