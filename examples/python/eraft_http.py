"""A client for eraft's HTTP API that needs only the standard library.

Keys are strings or bytes, and values are bytes. Failed requests are retried at the next address, and each write takes effect at
most once. Threads can share a client.

To use it without an installation, copy this file with eraft_retry.py and eraft_types.py. Recording also needs eraft_history.py.
"""

import hashlib
import http.client
import json
import logging
import math
import os
import selectors
import ssl
import threading
import time
import uuid
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar
from urllib.parse import quote, urlencode, urlsplit

from eraft_retry import NotExecuted, NotSent, Unknown, retry
from eraft_types import Compare, Item, Key, Op, Result, fields

if TYPE_CHECKING:
    from eraft_history import Recorder

# A node that hangs is left after this time. Each timeout doubles the next attempt's, in case the cluster is only slow.
FIRST_ATTEMPT_SECONDS = 2
# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15
# Longer than a partitioned node needs to notice its isolation.
POLL_SECONDS = 30
# With several addresses, short polls take turns instead, so that a hung or partitioned node delays an event only briefly.
TURN_SECONDS = 3
# Polls leave out an address for this long after it has failed.
AVOID_SECONDS = 30
# The cluster remembers an idempotency key for 10 minutes. The rest is a margin for requests in flight.
REPEAT_SECONDS = 8 * 60

Headers = dict[str, str]
R = TypeVar("R")
T = TypeVar("T")
log = logging.getLogger("eraft")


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
    """A lease that is renewed in the background. `lost` is set before the lease can expire, and at the end of its block."""

    id: str
    valid_until: float
    lost: threading.Event = field(default_factory=threading.Event, compare=False, repr=False)

    def is_alive(self) -> bool:
        """False once the lease may have ended. A pause of this process can outdate the answer at any moment."""
        return _now() < self.valid_until


@dataclass(frozen=True)
class Lock:
    """Add `guard` to transactions that need the lock, and pass the fencing token `token` to other systems."""

    token: int
    guard: Compare
    lease: Lease

    @property
    def lost(self) -> threading.Event:
        """Is set when the holder must stop, and stays set."""
        return self.lease.lost


@dataclass
class _Route:
    """The position of a request's next attempt in the list of addresses, its timeout, and the start of the last attempt."""

    turn: int = 0
    timeout: float = FIRST_ATTEMPT_SECONDS
    sent: float = 0


# Subclasses override `attempt`, so its signature is fixed.
_route: ContextVar[_Route] = ContextVar("route")


def tls_context(ca: str, cert: str | None = None, key: str | None = None) -> ssl.SSLContext:
    """Returns the TLS settings for the PEM files of the cluster's CA, and of the client's certificate and key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for path in filter(None, (ca, cert, key)):
        os.stat(path)  # The errors of `ssl` do not name a missing file.
    context.load_verify_locations(ca)
    if cert:
        context.load_cert_chain(cert, key)
    return context


class Client:
    def __init__(
        self,
        address: str | Iterable[str],
        retry_seconds: float = 60,
        *,
        tls: ssl.SSLContext | None = None,
        history: str | os.PathLike[str] | None = None,
    ) -> None:
        """`address` has the HOST:PORT of several nodes, as a list or with commas, or that of a load balancer.

        `history` is a file to which the client appends its operations, for `eraft-check`.
        """
        self.addresses = [_checked(it.strip()) for it in (address.split(",") if isinstance(address, str) else address)]
        if not self.addresses:
            raise ValueError("the list of addresses is empty; give the HOST:PORT of at least one node")
        self.address = ",".join(self.addresses)
        self.retry_seconds = retry_seconds
        self._tls = tls
        self._turn = 0
        self._failed_at: dict[int, float] = {}
        self._pid = os.getpid()
        self._idle: list[list[http.client.HTTPConnection]] = [[] for _ in self.addresses]
        self._recorder: Recorder | None = None
        if history is not None:
            import eraft_history

            self._recorder = eraft_history.Recorder(history, self._read_initial_value)

    def close(self) -> None:
        """Closes the idle connections. The client stays usable."""
        for idle in self._idle:
            with suppress(IndexError):
                while True:
                    idle.pop().close()

    @property
    def connection(self) -> http.client.HTTPConnection:
        """The connection for the next request, if only one thread uses the client."""
        position = self._turn % len(self.addresses)
        self._idle[position].append(self._take_connection(position))
        return self._idle[position][-1]

    @connection.setter
    def connection(self, connection: http.client.HTTPConnection) -> None:
        self._idle[self._turn % len(self.addresses)].append(connection)

    def get(self, key: Key) -> bytes | None:
        """Returns the value, or None if the key does not exist."""
        read = partial(self._execute, "GET", _path("kv", key), then=[Op("get", key)])
        return _then(read, lambda result: result.results[0].value if result.results[0] else None)

    def get_item(self, key: Key) -> Item | None:
        """Like `get`, but also returns the key's version."""
        return _then(partial(self._execute, "GET", _path("kv", key) + "?versions", then=[Op("get", key)]), _first_item)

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
        end, route = _now() + seconds, _Route(self._turn)
        while True:
            wait = max(0, min(self._poll_seconds(), end - _now()))
            reply = self._request("GET", f"{_path('kv', key)}?wait={round(wait * 1000)}ms", None, headers, wait, route)
            value = {200: reply.body, 304: known, 404: None}[reply.status]
            if value != known or _now() >= end:
                return value
            self._pass_turn(route)

    def watch_prefix(self, prefix: Key, cursor: str = "") -> Iterator[tuple[list[Event], str]]:
        """Yields each batch of writes with the cursor after it. Without a `cursor`, the first batch is empty and immediate.

        The watch resumes at another node after a failure. Raises `NotExecuted` with the code "events_gone" if events were lost.
        """
        wait, route = self._poll_seconds(), _Route(self._turn)
        path = "/v1/watch?" + urlencode({"prefix": prefix, "wait": wait})
        while True:
            batch = json.loads(self._request("POST", path, cursor.encode(), None, wait if cursor else 0, route).body)
            if cursor and not batch["events"]:
                self._pass_turn(route)
            cursor = batch["cursor"]
            yield [Event(it["key"], it["version"], it.get("value")) for it in map(_decode, batch["events"])], cursor

    def mirror(self, prefix: Key) -> Iterator[dict[bytes, bytes]]:
        """Yields the keys and values under `prefix`, and again after each change. After its first result, it outlasts any outage."""
        shown = None
        while True:
            try:
                # The watch starts before the scan, so that no write falls between them.
                batches = self.watch_prefix(prefix)
                events, _cursor = next(batches)
                scanned = dict(self.scan(prefix))
                values = {key: item.value for key, item in scanned.items()}
                while True:
                    for event in events:
                        if event.key in scanned and event.version <= scanned[event.key].version:
                            continue
                        if event.value is None:
                            values.pop(event.key, None)
                        else:
                            values[event.key] = event.value
                    if values != shown:
                        shown = dict(values)
                        yield dict(values)
                    events, _cursor = next(batches)
            except (NotExecuted, Unknown) as error:
                if shown is None or _is_final(error, "events_gone"):
                    raise
                log.warning("reading the prefix %r again: %s", prefix, error)
                time.sleep(0.1)

    def put(
        self, key: Key, value: bytes, *, ttl: float | None = None, lease: str | None = None, idempotency_key: str | None = None
    ) -> None:
        """Sets the key. It is deleted after `ttl` seconds or with `lease`; without them, it never expires.

        Each write gets a random idempotency key. Pass one to make it safe to repeat from another process, for 10 minutes.
        """
        query = urlencode({name: it for name, it in [("ttl", ttl), ("lease", lease)] if it is not None})
        op = Op("put", key, value, lease, None if ttl is None else round(ttl * 1000))
        path = _path("kv", key) + (query and f"?{query}")
        _then(partial(self._execute, "PUT", path, value, idempotency_key, then=[op]), lambda _: None)

    def append(self, key: Key, value: bytes, *, idempotency_key: str | None = None) -> None:
        op = Op("append", key, value)
        _then(partial(self._execute, "POST", _path("append", key), value, idempotency_key, then=[op]), lambda _: None)

    def delete(self, key: Key, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the key existed."""
        write = partial(self._execute, "DELETE", _path("kv", key), None, idempotency_key, then=[Op("delete", key)])
        return _then(write, lambda result: result.results[0] is not None)

    def compare_and_set(self, key: Key, expected: bytes | None, value: bytes, *, idempotency_key: str | None = None) -> bool:
        """Sets the key if its value is `expected`, where None is a missing key. Returns whether it did."""
        condition = {"If-None-Match": "*"} if expected is None else {"If-Match": _etag(expected)}
        compare = Compare(key, exists=False) if expected is None else Compare(key, value=expected)
        write = partial(self._execute, "PUT", _path("kv", key), value, idempotency_key, condition, [compare], [Op("put", key, value)])
        return _then(write, _succeeded)

    def update(self, key: Key, change: Callable[[bytes | None], bytes]) -> bytes:
        """Atomically replaces the value with `change(value)`, and returns the new one. `change` runs again after a conflict."""

        def resume(new: bytes, swapped: bool) -> bytes:
            return new if swapped else self.update(key, change)

        while True:
            try:
                old = self.get(key)
            except Unknown as error:
                error.repeat = partial(self.update, key, change)
                raise
            new = change(old)
            try:
                if self.compare_and_set(key, old, new):
                    return new
            except Unknown as error:
                error.repeat = error.repeat and partial(_then, error.repeat, partial(resume, new))
                raise

    def transact(
        self,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        *,
        idempotency_key: str | None = None,
    ) -> Result:
        """Atomically executes `then` if all comparisons hold, and `otherwise` if one does not."""
        compare, then, otherwise = list(compare), list(then), list(otherwise)
        request = {"compare": [*map(_encode, compare)], "then": [*map(_encode, then)], "else": [*map(_encode, otherwise)]}
        return self._execute("POST", "/v1/txn", json.dumps(request).encode(), idempotency_key, None, compare, then, otherwise)

    def grant(self, ttl: float, key: Key | None = None) -> str:
        """Returns a new lease, which ends once it has not been renewed for `ttl` seconds. It is stored in the shard of `key`."""
        return self._grant(ttl, key, _Route(self._turn))

    def renew(self, lease: str) -> None:
        """Raises `NotExecuted` with the code "lease_not_found" if the lease has ended."""
        self._request("POST", _path("leases", lease) + "/renew")

    def revoke(self, lease: str) -> None:
        """Ends the lease and deletes its keys."""
        self._request("DELETE", _path("leases", lease))

    @contextmanager
    def lease(self, ttl: float, key: Key | None = None) -> Iterator[Lease]:
        """Grants a lease, keeps it alive during the `with` block, and revokes it afterwards."""
        with self._kept_lease(ttl, key) as keeper:
            yield keeper.lease

    @contextmanager
    def lock(self, key: Key, value: bytes = b"", ttl: float = 10, *, timeout: float = math.inf) -> Iterator[Lock]:
        """Waits in the queue of `key`, through any outage, and holds the key with `value` during the `with` block.

        Raises `TimeoutError` after about `timeout` seconds. The holder must stop when `lost` is set.
        """
        end = _now() + timeout
        while True:
            with ExitStack() as stack:
                try:
                    keeper = stack.enter_context(self._kept_lease(ttl, key, end))
                    token = self._acquire(key, value, keeper.lease, end)
                except (NotExecuted, Unknown) as error:
                    if _is_final(error, "lease_not_found"):
                        raise
                    log.warning("still waiting for the lock %r: %s", key, error)
                    token = None
                if token:
                    keeper.held = key, token
                    yield Lock(token, Compare(key, created=token), keeper.lease)
                    return
            if _now() >= end:
                raise TimeoutError(f"the lock {key!r} was not acquired within {timeout} s")
            time.sleep(0.1)

    def _grant(self, ttl: float, key: Key | None, route: _Route, end: float = math.inf) -> str:
        query = urlencode({"ttl": ttl} if key is None else {"ttl": ttl, "key": key})
        reply = self._request("POST", f"/v1/leases?{query}", route=route, end=end)
        self._turn = route.turn
        return str(json.loads(reply.body)["lease"])

    @contextmanager
    def _kept_lease(self, ttl: float, key: Key | None, end: float = math.inf) -> Iterator["_Keeper"]:
        route = _Route(self._turn)
        keeper = _Keeper(self, self._grant(ttl, key, route, end), ttl, route)
        try:
            yield keeper
        finally:
            lease, expiry = keeper.lease, keeper.stop()
            # A lease that cannot be revoked expires, so a failure must not hide the outcome of the block.
            with suppress(NotExecuted, Unknown):
                self._request("DELETE", _path("leases", lease.id), route=_Route(keeper.turn), end=expiry)

    def _acquire(self, key: Key, value: bytes, lease: Lease, end: float) -> int | None:
        """Returns the fencing token, or None if the time is up or the lease is lost."""
        call = self._recorder and self._recorder.begin([], [Op("put", key, value, lease.id)], [])
        route = _Route(self._turn)
        while True:
            wait = max(0, min(self._poll_seconds(), end - _now()))
            path = f"{_path('locks', key)}?lease={lease.id}&wait={round(wait * 1000)}ms"
            token: int | None = json.loads(self._request("POST", path, value, None, wait, route, end).body)["token"]
            if token and call:
                call.end(Result(True, [None]))
            if lease.lost.is_set() or not lease.is_alive():
                return None
            if token or _now() >= end:
                return token
            self._pass_turn(route)

    def _read_initial_value(self, key: bytes) -> Item | None:
        try:
            return _result(self._request("GET", _path("kv", key) + "?versions")).results[0]
        except Unknown as error:
            raise NotExecuted("unavailable", f"cannot read {key!r} for the history: {error}", temporary=True) from error

    def _execute(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        idempotency_key: str | None = None,
        condition: Headers | None = None,
        compare: Sequence[Compare] = (),
        then: Sequence[Op] = (),
        otherwise: Sequence[Op] = (),
    ) -> Result:
        """Sends and records a request that is equivalent to a transaction, and makes it repeatable."""
        is_write = any(op.op != "get" for op in (*then, *otherwise))
        key = str(uuid.uuid4()) if idempotency_key is None else idempotency_key
        headers = {"Idempotency-Key": key, **(condition or {})} if is_write else {}
        call = self._recorder and self._recorder.begin(compare, then, otherwise)
        if call and is_write and idempotency_key is not None:
            # The caller's key may belong to a write that has already taken effect.
            call.end(None)
        end = _now() + (REPEAT_SECONDS if is_write else math.inf)

        def send(is_repetition: bool) -> Result:
            try:
                if _now() >= end:
                    raise Unknown("the write is too old to be repeated safely")
                reply = self._request(method, path, body, headers, end=end)
            except (NotExecuted, Unknown) as error:
                if isinstance(error, NotExecuted) and not (is_repetition and is_write):
                    if call:
                        call.end(error)
                    raise
                unknown = Unknown(str(error))
                unknown.idempotency_key = key if is_write else None
                unknown.repeat = partial(send, True) if _now() < end else None
                raise unknown from error
            result = _transaction_result(reply) if path == "/v1/txn" else _result(reply)
            if call:
                call.end(result)
            return result

        return send(False)

    def _poll_seconds(self) -> float:
        return POLL_SECONDS if len(self.addresses) == 1 else TURN_SECONDS

    def _pass_turn(self, route: _Route) -> None:
        """Moves to the next address that has not failed recently. A poll without a result may come from a partitioned node."""
        for turn in range(route.turn + 1, route.turn + len(self.addresses)):
            if _now() - self._failed_at.get(turn % len(self.addresses), -math.inf) > AVOID_SECONDS:
                route.turn = turn
                return

    def _request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Headers | None = None,
        wait: float = 0,
        route: _Route | None = None,
        end: float = math.inf,
    ) -> Reply:
        """Tries one address after the other, for `retry_seconds` or until `end`. Without a `route`, later requests follow it."""
        own = route or _Route(self._turn)
        seconds = min(self.retry_seconds + wait, end - _now())
        deadline = _now() + seconds
        has_one_attempt = len(self.addresses) == 1 and self.retry_seconds <= FIRST_ATTEMPT_SECONDS
        own.timeout = ATTEMPT_SECONDS if has_one_attempt else FIRST_ATTEMPT_SECONDS
        rejected: set[int] = set()

        def attempt() -> Reply:
            position = own.turn % len(self.addresses)
            try:
                return self._attempt_on(own, method, path, body, headers or {}, wait)
            except (NotExecuted, Unknown) as error:
                if isinstance(error, NotExecuted) and error.code == "tls_failed":
                    # One node may have a bad certificate. If all fail, the client's settings are wrong.
                    rejected.add(position)
                    error.temporary = len(rejected) < len(self.addresses)
                if not _is_final(error):
                    self._failed_at[position] = _now()
                    own.turn += 1
                    if route is None:
                        self._turn = own.turn
                if isinstance(error.__cause__, TimeoutError):
                    own.timeout = max(FIRST_ATTEMPT_SECONDS, min(2 * own.timeout, ATTEMPT_SECONDS, deadline - _now()))
                raise

        return retry(attempt, seconds, is_write="Idempotency-Key" in (headers or {}))

    def _attempt_on(self, route: _Route, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        route.sent, previous = _now(), _route.set(route)
        try:
            return self.attempt(method, path, body, headers, wait)
        finally:
            _route.reset(previous)

    def _take_connection(self, position: int) -> http.client.HTTPConnection:
        if self._pid != os.getpid():
            # A forked child must not read its parent's replies.
            self._pid, self._idle = os.getpid(), [[] for _ in self.addresses]
        try:
            connection = self._idle[position].pop()
        except IndexError:
            address = self.addresses[position]
            return http.client.HTTPSConnection(address, context=self._tls) if self._tls else http.client.HTTPConnection(address)
        if connection.sock:
            with selectors.DefaultSelector() as selector:
                selector.register(connection.sock, selectors.EVENT_READ)
                if selector.select(0):  # The server has closed it.
                    connection.close()
        return connection

    def attempt(self, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        """Sends a request once. Returns the reply if it is a definite result."""
        route = _route.get(_Route(self._turn, ATTEMPT_SECONDS))
        position = route.turn % len(self.addresses)
        address, connection = self.addresses[position], self._take_connection(position)
        failure: type[Unknown] = NotSent
        try:
            if connection.sock is None:
                connection.timeout = route.timeout
                connection.connect()
            failure = Unknown
            reply = _exchange(connection, route.timeout, wait, method, path, body, headers)
        except BaseException as error:
            connection.close()
            if isinstance(error, ssl.SSLError) and _is_tls_rejection(error):
                raise NotExecuted("tls_failed", f"{address}: {error}", temporary=False) from error
            if isinstance(error, OSError | http.client.HTTPException):
                raise failure(f"{address}: {error!r}") from error
            raise
        finally:
            self._idle[position].append(connection)
        if reply.status in (200, 204, 304):
            return reply
        # A proxy sends the same statuses as eraft, so only eraft's error code proves anything.
        problem = {}
        if reply.headers.get_content_type() == "application/problem+json":
            with suppress(ValueError):
                problem = json.loads(reply.body)
        code = problem.get("code")
        if code in (None, "outcome_unknown"):
            raise Unknown(f"{address}: HTTP {reply.status}: {problem.get('detail', 'no eraft error code')}")
        if code in ("key_not_found", "condition_failed"):
            return reply
        raise NotExecuted(code, problem.get("detail", ""), temporary=reply.status in (408, 429, 503))


class _Keeper:
    """Renews a lease. A renewal that is late stays in flight while the next address is tried, so neither a hung node nor a slow one
    uses up the time to live."""

    def __init__(self, client: Client, lease: str, ttl: float, grant: _Route) -> None:
        self._client, self._ttl = client, ttl
        # A tenth of the time is a margin for clock drift.
        self._trusted = 0.9 * ttl
        self.lease = Lease(lease, grant.sent + self._trusted)
        self.turn = grant.turn
        self.held: tuple[Key, int] | None = None
        self._due = grant.sent + ttl / 5
        self._has_ended = False
        self._changed = threading.Condition()
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> float:
        """Returns the time until which the lease was valid."""
        with self._changed:
            valid_until, self.lease.valid_until, self._has_ended = self.lease.valid_until, -math.inf, True
            self.lease.lost.set()
            self._changed.notify()
        return valid_until

    def _run(self) -> None:
        with self._changed:
            while not self._has_ended:
                if not self.lease.is_alive():
                    self.lease.lost.set()
                if _now() >= self._due:
                    route = _Route(self.turn, min(self._trusted, ATTEMPT_SECONDS))
                    threading.Thread(target=self._renew, args=[route], daemon=True).start()
                    self.turn, self._due = self.turn + 1, _now() + min(self._ttl / 20, FIRST_ATTEMPT_SECONDS)
                wake = self._due if self.lease.lost.is_set() else min(self._due, self.lease.valid_until)
                # The timeout of `wait` does not count the time for which the machine is suspended.
                self._changed.wait(min(wake - _now(), 1))

    def _renew(self, route: _Route) -> None:
        try:
            self._client._attempt_on(route, "POST", _path("leases", self.lease.id) + "/renew", None, {}, 0)
            with self._changed:
                if not self.lease.is_alive():
                    self.lease.lost.set()
                if not self._has_ended and route.sent + self._trusted > self.lease.valid_until:
                    self.lease.valid_until = route.sent + self._trusted
                    self.turn, self._due = route.turn, route.sent + self._ttl / 5
            if held := self.held:
                # A lock's key can be deleted while its lease lives.
                item = _result(self._client._attempt_on(route, "GET", _path("kv", held[0]) + "?versions", None, {}, 0)).results[0]
                if item is None or item.created != held[1]:
                    self.stop()
        except (NotExecuted, Unknown) as error:
            if isinstance(error, NotExecuted) and error.code == "lease_not_found":
                self.stop()


def _exchange(
    connection: http.client.HTTPConnection, timeout: float, wait: float, method: str, path: str, body: bytes | None, headers: Headers
) -> Reply:
    connection.sock.settimeout(timeout)
    # A server that rejects a large body sends its reason and closes the connection before the body has been sent.
    with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
        connection.request(method, path, body, headers)
    connection.sock.settimeout(timeout + wait)
    response = connection.getresponse()
    return Reply(response.status, response.read(), response.headers)


def _is_tls_rejection(error: ssl.SSLError) -> bool:
    """Whether one side has rejected the other's handshake, so that no request was read."""
    reason = getattr(error, "reason", None) or ""
    return "CERTIFICATE" in reason or reason in ("TLSV1_ALERT_UNKNOWN_CA", "TLSV1_ALERT_DECRYPT_ERROR", "WRONG_VERSION_NUMBER")


def _is_final(error: NotExecuted | Unknown, curable: str = "") -> bool:
    return isinstance(error, NotExecuted) and not error.temporary and error.code != curable


def _then(call: Callable[[], R], convert: Callable[[R], T]) -> T:
    """Returns `convert(call())`. After `Unknown`, a retry converts its result too."""
    try:
        result = call()
    except Unknown as error:
        error.repeat = error.repeat and partial(_then, error.repeat, convert)
        raise
    return convert(result)


def _first_item(result: Result) -> Item | None:
    return result.results[0]


def _succeeded(result: Result) -> bool:
    return result.succeeded


def _checked(address: str) -> str:
    with suppress(ValueError):
        parts = urlsplit(f"//{address}")
        if parts.hostname and parts.netloc == address and parts.port != 0 and not set(address) & set(" @"):
            return address
    raise ValueError(f"{address!r} is not a valid address; expected HOST:PORT, such as 127.0.0.1:5001")


def _result(reply: Reply) -> Result:
    """Returns the reply to a request for one key as the result of a transaction."""
    version, created, ttl_ms = (int(reply.headers.get(f"Eraft-{name}", 0)) for name in ("Version", "Created", "Ttl-Ms"))
    item = Item(version, created, reply.body, reply.headers.get("Eraft-Lease"), ttl_ms or None)
    return Result(reply.status != 412, [None if reply.status == 404 else item])


def _transaction_result(reply: Reply) -> Result:
    result = json.loads(reply.body)
    return Result(result["succeeded"], [item and Item(**_decode(item)) for item in result["results"]])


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
