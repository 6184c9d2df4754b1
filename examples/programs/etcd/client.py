"""Appends to lists and reads them through etcd's JSON gateway. Each element is a key, and revisions give their order."""
import json
from base64 import b64decode, b64encode

from operations import Operation, request, serve


def call(op: Operation, method: str, **fields: str) -> dict:
    body = json.dumps({name: b64encode(text.encode()).decode() for name, text in fields.items()})
    status, text = request(op["node"], 2379, "POST", f"/v3/kv/{method}", body)
    if status != 200:
        raise OSError(f"status {status}: {text}")
    return json.loads(text)


def perform(op: Operation) -> list[str] | None:
    if op["f"] == "append":
        call(op, "put", key=f"{op['key']}/{op['value']}", value=str(op["value"]))
        return None
    pairs = call(op, "range", key=f"{op['key']}/", range_end=f"{op['key']}0").get("kvs", [])
    return [b64decode(pair["value"]).decode() for pair in sorted(pairs, key=lambda pair: int(pair["create_revision"]))]


serve(perform)
