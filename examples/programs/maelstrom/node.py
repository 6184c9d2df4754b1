"""A node for Maelstrom's workload lin-kv. The first node has the data, and the others forward requests to it.

With the argument `cache`, a node answers a read with the last value that it has seen, which may be stale.
"""
import json
import sys

values: dict[int, int] = {}
forwarded: dict[int, dict] = {}


def send(to: str, body: dict) -> None:
    print(json.dumps({"src": own, "dest": to, "body": body}), flush=True)


def execute(body: dict) -> dict:
    key, kind = body["key"], body["type"]
    if kind != "write" and key not in values:
        return {"type": "error", "code": 20}
    if kind == "cas" and values[key] != body["from"]:
        return {"type": "error", "code": 22}
    values[key] = body.get("to", body.get("value", values.get(key)))
    return {"type": kind + "_ok", "value": values[key]}


for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    if body["type"] == "init":
        own, first = body["node_id"], body["node_ids"][0]
        send(message["src"], {"type": "init_ok", "in_reply_to": body["msg_id"]})
    elif "in_reply_to" in body:
        request = forwarded[body["in_reply_to"]]
        if "cache" in sys.argv and "value" in body:
            values[request["body"]["key"]] = body["value"]
        send(request["src"], body | {"in_reply_to": request["body"]["msg_id"]})
    elif own == first or (body["type"] == "read" and body["key"] in values):
        send(message["src"], execute(body) | {"in_reply_to": body["msg_id"]})
    else:
        forwarded[len(forwarded)] = message
        send(first, body | {"msg_id": len(forwarded) - 1})
