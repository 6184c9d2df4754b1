"""Nodes for Maelstrom's other workloads. The first argument names the workload, and a second one, `bug`, adds a typical mistake."""
import itertools
import json
import os
import select
import sys
import time
from collections.abc import Iterator
from typing import Any

Body = dict[str, Any]
WORKLOAD, HAS_BUG = sys.argv[1], "bug" in sys.argv
GOSSIP_SECONDS = 0.5


class Node:
    """Handles one request at a time, and keeps the others while it waits for a service."""

    def __init__(self) -> None:
        self.inbox: list[Body] = []
        self.rest, self.numbers = b"", itertools.count(1)
        self.name, self.neighbors = "", list[str]()
        # The elements of a set, or the deltas of a counter, each under a key of its own.
        self.state: dict[str, int] = {}

    def send(self, to: str, body: Body) -> None:
        print(json.dumps({"src": self.name, "dest": to, "body": body}), flush=True)

    def receive(self, timeout: float | None) -> None:
        if select.select([0], [], [], timeout)[0]:
            *lines, self.rest = (self.rest + (os.read(0, 1 << 16) or sys.exit())).split(b"\n")
            self.inbox += map(json.loads, lines)

    def ask(self, service: str, **body: Any) -> Body:
        number = next(self.numbers)
        self.send(service, body | {"msg_id": number})
        while not (replies := [it for it in self.inbox if it["body"].get("in_reply_to") == number]):
            self.receive(None)
        self.inbox.remove(replies[0])
        return dict(replies[0]["body"])

    def versions(self, service: str, key: str, initial: Any) -> Iterator[Any]:
        while True:
            yield self.ask(service, type="read", key=key).get("value", initial)

    def swap(self, service: str, key: str, old: Any, new: Any) -> bool:
        request = {"type": "cas", "key": key, "from": old, "to": new, "create_if_not_exists": True}
        return bool(self.ask(service, **request)["type"] == "cas_ok")

    def store(self, key: str, old: Any, new: Any) -> bool:
        """The mistake is to write without comparing."""
        return bool(self.ask("lin-kv", type="write", key=key, value=new)) if HAS_BUG else self.swap("lin-kv", key, old, new)

    def gossip(self) -> None:
        for neighbor in self.neighbors if self.state else []:
            self.send(neighbor, {"type": "gossip", "state": self.state})

    def replicated(self, body: Body) -> Body:
        """broadcast, g-set and pn-counter. The mistake is to gossip only once."""
        if body["type"] == "read":
            values = list(self.state.values())
            return {"messages": values, "value": sum(values) if WORKLOAD == "pn-counter" else values}
        self.state[f"{self.name} {next(self.numbers)}"] = next(body[key] for key in ("message", "element", "delta") if key in body)
        self.gossip()
        return {}

    def counter(self, body: Body) -> Body:
        """g-counter on seq-kv. The mistake is to read without a write before it, which may return an old value."""
        if body["type"] == "add":
            next(old for old in self.versions("seq-kv", "sum", 0) if self.swap("seq-kv", "sum", old, old + body["delta"]))
            return {}
        if not HAS_BUG:
            self.ask("seq-kv", type="write", key=self.name, value=next(self.numbers))
        return {"value": next(self.versions("seq-kv", "sum", 0))}

    def kafka(self, body: Body) -> Body:
        if body["type"] == "send":
            key = body["key"]
            return {"offset": next(len(old) for old in self.versions("lin-kv", key, []) if self.store(key, old, [*old, body["msg"]]))}
        if body["type"] == "poll":
            logs = {key: list(enumerate(next(self.versions("lin-kv", key, [])))) for key in body["offsets"]}
            return {"msgs": {key: log[body["offsets"][key] :][:10] for key, log in logs.items()}}
        self.state |= body.get("offsets", {})
        return {"offsets": self.state} if "keys" in body else {}

    def transaction(self, body: Body) -> Body:
        for old in self.versions("lin-kv", "all", {}):
            new, results = dict(old), []
            for kind, key, value in body["txn"]:
                if kind != "r":
                    new[str(key)] = [*new.get(str(key), []), value] if kind == "append" else value
                results.append([kind, key, new.get(str(key)) if kind == "r" else value])
            if self.store("all", old, new):
                break
        return {"txn": results}

    def handle(self, body: Body) -> Body:
        match body["type"], WORKLOAD:
            case "init", _:
                self.name, self.neighbors = body["node_id"], [it for it in body["node_ids"] if it != body["node_id"]]
                return {}
            case "topology", _:
                self.neighbors = body["topology"][self.name]
                return {}
            case "echo", _:
                return {"message" if HAS_BUG else "echo": body["echo"]}
            case "generate", _:
                return {"id": next(self.numbers) if HAS_BUG else [self.name, next(self.numbers)]}
            case "txn", _:
                return self.transaction(body)
            case _, "kafka":
                return self.kafka(body)
            case _, "g-counter":
                return self.counter(body)
        return self.replicated(body)

    def run(self) -> None:
        due = time.monotonic()
        while True:
            if time.monotonic() >= due:
                due = time.monotonic() + GOSSIP_SECONDS
                if not HAS_BUG and WORKLOAD != "kafka":
                    self.gossip()
            self.receive(max(0.001, due - time.monotonic()))
            while self.inbox:
                message = self.inbox.pop(0)
                body = message["body"]
                if body["type"] != "gossip":
                    self.send(message["src"], self.handle(body) | {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]})
                elif body["state"].keys() - self.state.keys():
                    self.state |= body["state"]
                    self.gossip()


Node().run()
