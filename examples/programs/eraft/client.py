"""Appends to lists and reads them through eraft's HTTP API."""
from operations import Operation, request, serve


def perform(op: Operation) -> list[str]:
    if op["f"] == "append":
        status, text = request(op["node"], 5001, "POST", f"/v1/append/{op['key']}", f"{op['value']} ")
    else:
        status, text = request(op["node"], 5001, "GET", f"/v1/kv/{op['key']}")
    if status not in (200, 204, 404):
        raise OSError(f"status {status}: {text}")
    return text.split() if status == 200 else []


serve(perform)
