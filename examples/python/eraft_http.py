"""A client for eraft's HTTP API that needs only the standard library.

Keys are strings or bytes, and values are bytes. Failed requests are retried, and each write takes effect at most once.
A client holds one connection, so each thread needs its own client.
"""

import hashlib
import http.client
import json
import threading
import time
import uuid
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from eraft_retry import NotExecuted, Unknown, retry
from eraft_types import Compare, Item, Key, Op, Result, fields

# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15
POLL_SECONDS = 30

Headers = dict[str, str]


class Reply(NamedTuple):
    status: int
    body: bytes
    headers: http.client.HTTPMessage


@dataclass(frozen=True)
class Event:
    """A write under a watched prefix. The value is None if the key was deleted or has expired."""

    key: bytes
    version: int
    value: bytes | None = None


@dataclass
class Lease:
    """A lease that is renewed in the background."""

    id: str
    valid_until: float

    def is_alive(self) -> bool:
        """False once the lease may have ended. A pause of this process can outdate the answer at any moment."""
        return _now() < self.valid_until


@dataclass(frozen=True)
class Lock:
    """Add `guard` to transactions that need the lock, and pass the fencing token `token` to other systems."""

    token: int
    guard: Compare
    lease: Lease


class Client:
    def __init__(self, address: str, retry_seconds: float = 60) -> None:
        """`address` is the HOST:PORT of any node, or of a load balancer."""
        self.address = address
        self.connection = http.client.HTTPConnection(address, timeout=ATTEMPT_SECONDS)
        self.retry_seconds = retry_seconds

    def get(self, key: Key) -> bytes | None:
        """Returns the value, or None if the key does not exist."""
        reply = self._request("GET", _path("kv", key))
        return None if reply.status == 404 else reply.body

    def get_item(self, key: Key) -> Item | None:
        """Like `get`, but also returns the key's version."""
        status, body, headers = self._request("GET", _path("kv", key) + "?versions")
        if status == 404:
            return None
        version, created, ttl_ms = (int(headers.get(f"Eraft-{name}", 0)) for name in ("Version", "Created", "Ttl-Ms"))
        return Item(version, created, body, headers.get("Eraft-Lease"), ttl_ms or None)

    def scan(self, prefix: Key) -> Iterator[tuple[bytes, Item]]:
        """Yields the keys that start with `prefix`, in order. A scan is not a snapshot."""
        after = ""
        while after is not None:
            query = urlencode({"prefix": prefix, "after": after, "versions": "true"})
            page = json.loads(self._request("GET", f"/v1/kv?{query}").body)
            for item in map(_decode, page["items"]):
                yield item.pop("key"), Item(**item)
            after = page["next"]

    def wait(self, key: Key, known: bytes | None, seconds: float) -> bytes | None:
        """Returns the value as soon as it differs from `known`, or `known` after `seconds`. None is a missing key."""
        headers = {} if known is None else {"If-None-Match": _etag(known)}
        reply = self._request("GET", f"{_path('kv', key)}?wait={round(seconds * 1000)}ms", None, headers, seconds)
        return {200: reply.body, 304: known, 404: None}[reply.status]

    def watch_prefix(self, prefix: Key, cursor: str = "") -> Iterator[tuple[list[Event], str]]:
        """Yields each batch of writes with the cursor after it. Without a `cursor`, the first batch is empty and immediate.

        Raises `NotExecuted` with the code "events_gone" if events were lost.
        """
        while True:
            query = urlencode({"prefix": prefix, "wait": POLL_SECONDS})
            batch = json.loads(self._request("POST", f"/v1/watch?{query}", cursor.encode(), wait=POLL_SECONDS).body)
            cursor = batch["cursor"]
            yield [Event(it["key"], it["version"], it.get("value")) for it in map(_decode, batch["events"])], cursor

    def put(self, key: Key, value: bytes, *, ttl: float | None = None, lease: str | None = None) -> None:
        """Sets the key. It is deleted after `ttl` seconds or with `lease`; without them, it never expires."""
        query = urlencode({name: it for name, it in [("ttl", ttl), ("lease", lease)] if it is not None})
        self._write("PUT", _path("kv", key) + (query and f"?{query}"), value)

    def append(self, key: Key, value: bytes) -> None:
        self._write("POST", _path("append", key), value)

    def delete(self, key: Key) -> bool:
        """Returns whether the key existed."""
        return self._write("DELETE", _path("kv", key), None).status != 404

    def compare_and_set(self, key: Key, expected: bytes | None, value: bytes) -> bool:
        """Sets the key if its value is `expected`, where None is a missing key. Returns whether it did."""
        condition = {"If-None-Match": "*"} if expected is None else {"If-Match": _etag(expected)}
        return self._write("PUT", _path("kv", key), value, condition).status != 412

    def transact(self, compare: Iterable[Compare] = (), then: Iterable[Op] = (), otherwise: Iterable[Op] = ()) -> Result:
        """Atomically executes `then` if all comparisons hold, and `otherwise` if one does not."""
        request = {"compare": [*map(_encode, compare)], "then": [*map(_encode, then)], "else": [*map(_encode, otherwise)]}
        reply = json.loads(self._write("POST", "/v1/txn", json.dumps(request).encode()).body)
        return Result(reply["succeeded"], [item and Item(**_decode(item)) for item in reply["results"]])

    def grant(self, ttl: float, key: Key | None = None) -> str:
        """Returns a new lease, which ends once it has not been renewed for `ttl` seconds. It is stored in the shard of `key`."""
        query = urlencode({"ttl": ttl} if key is None else {"ttl": ttl, "key": key})
        return str(json.loads(self._request("POST", f"/v1/leases?{query}").body)["lease"])

    def renew(self, lease: str) -> None:
        """Raises `NotExecuted` with the code "lease_not_found" if the lease has ended."""
        self._request("POST", _path("leases", lease) + "/renew")

    def revoke(self, lease: str) -> None:
        """Ends the lease and deletes its keys."""
        self._request("DELETE", _path("leases", lease))

    @contextmanager
    def lease(self, ttl: float, key: Key | None = None) -> Iterator[Lease]:
        """Grants a lease, keeps it alive during the `with` block, and revokes it afterwards."""
        # A tenth of the time is a margin for clock drift.
        trusted, sent = 0.9 * ttl, _now()
        lease, stop = Lease(self.grant(ttl, key), sent + trusted), threading.Event()

        def keep_alive() -> None:
            client = Client(self.address, ttl)
            while not stop.wait(ttl / 3):
                sent = _now()
                with suppress(NotExecuted, Unknown):
                    client.renew(lease.id)
                    lease.valid_until = sent + trusted

        threading.Thread(target=keep_alive, daemon=True).start()
        try:
            yield lease
        finally:
            stop.set()
            self.revoke(lease.id)

    @contextmanager
    def lock(self, key: Key, value: bytes = b"", ttl: float = 10) -> Iterator[Lock]:
        """Waits in the queue of `key`, through any outage, and holds the key with `value` during the `with` block."""
        while True:
            token = None
            try:
                with self.lease(ttl, key) as lease:
                    token = self._acquire(key, value, lease)
                    yield Lock(token, Compare(key, created=token), lease)
                    return
            except (NotExecuted, Unknown) as error:
                is_final = isinstance(error, NotExecuted) and not error.temporary and error.code != "lease_not_found"
                if token or is_final:
                    raise

    def _acquire(self, key: Key, value: bytes, lease: Lease) -> int:
        path = f"{_path('locks', key)}?lease={lease.id}&wait={POLL_SECONDS}"
        while True:
            token: int | None = json.loads(self._request("POST", path, value, wait=POLL_SECONDS).body)["token"]
            if token and lease.is_alive():
                return token
            # After an outage, the lease can be trusted again only from its next renewal on.
            time.sleep(0.1 if token else 0)

    def _write(self, method: str, path: str, body: bytes | None, condition: Headers | None = None) -> Reply:
        return self._request(method, path, body, {"Idempotency-Key": str(uuid.uuid4()), **(condition or {})})

    def _request(
        self, method: str, path: str, body: bytes | None = None, headers: Headers | None = None, wait: float = 0
    ) -> Reply:
        return retry(lambda: self.attempt(method, path, body, headers or {}, wait), self.retry_seconds + wait)

    def attempt(self, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        """Sends a request once. Returns the reply if it is a definite result."""
        try:
            self.connection.request(method, path, body, headers)
            self.connection.sock.settimeout(ATTEMPT_SECONDS + wait)
            response = self.connection.getresponse()
            reply = Reply(response.status, response.read(), response.headers)
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Unknown(repr(error)) from error
        if reply.status in (200, 204, 304):
            return reply
        # A proxy sends the same statuses as eraft, so only eraft's error code proves anything.
        problem = json.loads(reply.body) if reply.headers.get_content_type() == "application/problem+json" else {}
        code = problem.get("code")
        if code in (None, "outcome_unknown"):
            raise Unknown(f"HTTP {reply.status}: {problem.get('detail', 'no eraft error code')}")
        if code in ("key_not_found", "condition_failed"):
            return reply
        raise NotExecuted(code, problem["detail"], temporary=reply.status in (429, 503))


def _now() -> float:
    """Reads a clock that keeps running while the machine is suspended, which `time.monotonic` does not on Linux and macOS."""
    clock = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    return time.monotonic() if clock is None else time.clock_gettime(clock)


def _path(route: str, key: Key) -> str:
    return f"/v1/{route}/{quote(key, safe='')}"


def _etag(value: bytes) -> str:
    return f'"{hashlib.sha256(value).hexdigest()}"'


def _encode(element: Compare | Op) -> dict[str, Any]:
    encoded = fields(element)
    for name in {"key", "value"} & encoded.keys():
        data = encoded.pop(name)
        encoded[f"{name}_base64"] = b64encode(data).decode()
    return encoded


def _decode(element: dict[str, Any]) -> dict[str, Any]:
    """Turns the key and the value into bytes."""
    for name in ("key", "value"):
        if name in element:
            element[name] = element[name].encode()
        elif f"{name}_base64" in element:
            element[name] = b64decode(element.pop(f"{name}_base64"))
    return element
