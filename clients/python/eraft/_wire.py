"""The encoding of requests and replies in the HTTP API."""

import hashlib
import http.client
import json
from base64 import b64decode, b64encode
from typing import Any, NamedTuple
from urllib.parse import quote

from ._errors import NotExecuted
from ._types import Compare, Item, Key, Op, Result, to_bytes

Headers = dict[str, str]


class Reply(NamedTuple):
    status: int
    body: bytes
    headers: http.client.HTTPMessage


def idempotency_header(idempotency_key: str) -> str:
    """Returns the text that `http.client` sends as the key's UTF-8 bytes."""
    if not isinstance(idempotency_key, str):
        raise TypeError(f"an idempotency key must be a str, not {type(idempotency_key).__name__}; convert it with str()")
    if not idempotency_key or not idempotency_key.isprintable():
        raise NotExecuted("invalid_request", f"the idempotency key {idempotency_key!r} is empty or not printable", temporary=False)
    return idempotency_key.encode().decode("latin-1")


def key_result(reply: Reply) -> Result:
    """Returns the reply to a request for one key as the result of a transaction."""
    version, created, ttl_ms = (int(reply.headers.get(f"Eraft-{name}", 0)) for name in ("Version", "Created", "Ttl-Ms"))
    item = Item(version, created, reply.body, reply.headers.get("Eraft-Lease"), max(1, ttl_ms) if "Eraft-Ttl-Ms" in reply.headers else None)
    return Result(reply.status != 412, [None if reply.status == 404 else item])


def transaction_result(reply: Reply) -> Result:
    result = json.loads(reply.body)
    return Result(result["succeeded"], [item and Item(**decode(item)) for item in result["results"]])


def key_path(route: str, key: Key) -> str:
    return f"/v1/{route}/{quote(to_bytes(key), safe='')}"


def etag(value: bytes) -> str:
    return f'"{hashlib.sha256(value).hexdigest()}"'


def set_fields(element: Compare | Op) -> dict[str, Any]:
    """Returns the fields that are set, with the key as bytes."""
    return {name: value for name, value in vars(element).items() if value is not None} | {"key": to_bytes(element.key)}


def encode(element: Compare | Op) -> dict[str, Any]:
    encoded = set_fields(element)
    for name in {"key", "value"} & encoded.keys():
        data = encoded.pop(name)
        encoded[f"{name}_base64"] = b64encode(data).decode()
    return encoded


def decode(element: dict[str, Any]) -> dict[str, Any]:
    """Turns the key and the value into bytes."""
    for name in ("key", "value"):
        if name in element:
            element[name] = element[name].encode()
        elif f"{name}_base64" in element:
            element[name] = b64decode(element.pop(f"{name}_base64"))
    return element
