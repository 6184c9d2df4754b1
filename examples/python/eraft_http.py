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
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar
from urllib.parse import quote, urlencode, urlsplit
from weakref import WeakSet

from eraft_retry import NotExecuted, NotSent, Unknown, retry
from eraft_types import Compare, Item, Key, Op, Result, fields, to_value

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
# Up to this size, a put with the caller's idempotency key is sent as a transaction, whose version tells a recorder whether the write
# is new. The request must be the same without a recorder, because any process may repeat it.
VERSIONED_PUT_BYTES = 64 << 10

Headers = dict[str, str]
# A time to live, where a number means seconds.
Ttl = float | timedelta
Element = TypeVar("Element", Compare, Op)
R = TypeVar("R")
T = TypeVar("T")
log = logging.getLogger("eraft")
_FUTILE = "the outcome stays unknown, and further retries cannot help, because this one was rejected permanently"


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
    """A lease that is renewed in the background. `lost` is set before the lease can expire, and at the end of its block.

    A lost lock's lease is no longer renewed. In a forked child, the parent's lease counts as lost.
    """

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
    # Runs before each attempt that follows one with an unknown outcome.
    before_repetition: Callable[[], None] | None = None


# Subclasses override `attempt`, so its signature is fixed.
_route: ContextVar[_Route] = ContextVar("route")


def tls_context(ca: str, cert: str | None = None, key: str | None = None) -> ssl.SSLContext:
    """Returns the TLS settings for the PEM files of the cluster's CA, and of the client's certificate and key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for path in filter(None, (ca, cert, key)):
        os.stat(path)  # The errors of `ssl` do not name a missing file.
    with _naming(f"the CA {ca}"):
        context.load_verify_locations(ca)
    if key and not cert:
        raise ValueError(f"the key {key} has no certificate; pass the files in the order ca, cert, key")
    if cert:
        with _naming(f"the certificate {cert} with the key {key or cert}"):
            context.load_cert_chain(cert, key)
    return context


@contextmanager
def _naming(files: str) -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        raise ssl.SSLError(error.errno, f"cannot load {files}: {error}; pass PEM files in the order ca, cert, key") from error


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
        if tls and not isinstance(tls, ssl.SSLContext):
            raise TypeError(f"tls must be an ssl.SSLContext, not {type(tls).__name__}; pass tls=tls_context(ca, cert, key)")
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

            self._recorder = eraft_history.Recorder(history, self._read_for_history)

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

    def wait(self, key: Key, known: bytes | None, seconds: float | None) -> bytes | None:
        """Returns the value as soon as it differs from `known`, or `known` after `seconds`. None is a missing key.

        In an outage, the call fails once `seconds` and a further 2 s have passed, and each address has been tried.
        """
        known = None if known is None else to_value(known)
        headers = {} if known is None else {"If-None-Match": _etag(known)}
        end, route = _deadline(seconds), _Route(self._turn)
        while True:
            wait = max(0, min(self._poll_seconds(), end - _now()))
            path = f"{_path('kv', key)}?wait={round(wait * 1000)}ms"
            reply = self._request("GET", path, None, headers, wait, route, end + FIRST_ATTEMPT_SECONDS, tries_all=True)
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
        self, key: Key, value: bytes, *, ttl: Ttl | None = None, lease: str | None = None, idempotency_key: str | None = None
    ) -> None:
        """Sets the key. It is deleted after `ttl` seconds or with `lease`; without them, it never expires.

        Each write gets a random idempotency key. Pass one to make it safe to repeat from another process, for 10 minutes.
        """
        value = to_value(value)
        if idempotency_key is not None and ttl is None and lease is None and len(value) <= VERSIONED_PUT_BYTES:
            _then(partial(self.transact, then=[Op("put", key, value)], idempotency_key=idempotency_key), lambda _: None)
        else:
            _then(self._prepare_put(key, value, ttl, lease, idempotency_key), lambda _: None)

    def append(self, key: Key, value: bytes, *, idempotency_key: str | None = None) -> None:
        value = to_value(value)
        op = Op("append", key, value)
        _then(partial(self._execute, "POST", _path("append", key), value, idempotency_key, then=[op]), lambda _: None)

    def delete(self, key: Key, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the key existed."""
        write = partial(self._execute, "DELETE", _path("kv", key), None, idempotency_key, then=[Op("delete", key)])
        return _then(write, lambda result: result.results[0] is not None)

    def compare_and_set(
        self,
        key: Key,
        expected: bytes | None,
        value: bytes,
        *,
        ttl: Ttl | None = None,
        lease: str | None = None,
        idempotency_key: str | None = None,
    ) -> bool:
        """Like `put`, but only if the key's value is `expected`, where None is a missing key. Returns whether it was."""
        return _then(self._prepare_put(key, value, ttl, lease, idempotency_key, _has_value(key, expected)), _succeeded)

    def update(self, key: Key, change: Callable[[bytes | None], bytes], *, ttl: Ttl | None = None, lease: str | None = None) -> bytes:
        """Atomically replaces the value with `change(value)`, and returns the new one. `change` runs again after a conflict.

        The key keeps its lease or about its remaining time to live, unless `ttl` or `lease` is given. Raises `NotExecuted` with the
        code "condition_failed" if the key loses that lease during the call. To change a lock's value, use a transaction with its guard.
        """
        return _Update(self, key, change, ttl, lease).run()

    def transact(
        self,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        *,
        idempotency_key: str | None = None,
    ) -> Result:
        """Atomically executes `then` if all comparisons hold, and `otherwise` if one does not."""
        compare, then, otherwise = [*map(_with_bytes, compare)], [*map(_with_bytes, then)], [*map(_with_bytes, otherwise)]
        for op in (*then, *otherwise):
            # The checker could not read a history with this name.
            if op.op not in ("get", "put", "append", "delete"):
                raise NotExecuted("invalid_request", f"{op.op!r} is not an operation; use get, put, append or delete", temporary=False)
        request = {"compare": [*map(_encode, compare)], "then": [*map(_encode, then)], "else": [*map(_encode, otherwise)]}
        return self._execute("POST", "/v1/txn", json.dumps(request).encode(), idempotency_key, None, compare, then, otherwise)

    def grant(self, ttl: Ttl, key: Key | None = None) -> str:
        """Returns a new lease, which ends once it has not been renewed for `ttl` seconds. It is stored in the shard of `key`."""
        return self._grant(_seconds(ttl), key, _Route(self._turn))

    def renew(self, lease: str) -> None:
        """Raises `NotExecuted` with the code "lease_not_found" if the lease has ended."""
        self._request("POST", _path("leases", lease) + "/renew")

    def revoke(self, lease: str) -> None:
        """Ends the lease and deletes its keys."""
        self._request("DELETE", _path("leases", lease))

    @contextmanager
    def lease(self, ttl: Ttl, key: Key | None = None) -> Iterator[Lease]:
        """Grants a lease, keeps it alive during the `with` block, and revokes it afterwards."""
        with self._kept_lease(ttl, key) as keeper:
            yield keeper.lease

    @contextmanager
    def lock(self, key: Key, value: bytes = b"", ttl: Ttl = 10, *, timeout: float | None = None) -> Iterator[Lock]:
        """Waits in the queue of `key`, through any outage, and holds the key with `value` during the `with` block.

        Raises `TimeoutError` after about `timeout` seconds, but not before it has had an answer or tried each address.
        The holder must stop when `lost` is set.
        """
        end, value = _deadline(timeout), to_value(value)
        while True:
            cause = ""
            with ExitStack() as stack:
                try:
                    keeper = stack.enter_context(self._kept_lease(ttl, key, end))
                    token = self._acquire(key, value, keeper.lease, end)
                except (NotExecuted, Unknown) as error:
                    if _is_final(error, "lease_not_found"):
                        raise
                    log.warning("still waiting for the lock %r: %s", key, error)
                    token, cause = None, f": {error}"
                if token:
                    keeper.held = key, token
                    yield Lock(token, Compare(key, created=token), keeper.lease)
                    return
            if _now() >= end:
                raise TimeoutError(f"the lock {key!r} was not acquired within {timeout} s{cause}")
            time.sleep(0.1)

    def _grant(self, ttl: float, key: Key | None, route: _Route, end: float = math.inf) -> str:
        query = urlencode({"ttl": ttl} if key is None else {"ttl": ttl, "key": key})
        reply = self._request("POST", f"/v1/leases?{query}", route=route, end=end, tries_all=end < math.inf)
        return str(json.loads(reply.body)["lease"])

    @contextmanager
    def _kept_lease(self, ttl: Ttl, key: Key | None, end: float = math.inf) -> Iterator["_Keeper"]:
        route, ttl = _Route(self._turn), _seconds(ttl)
        keeper = _Keeper(self, self._grant(ttl, key, route, end), ttl, route)
        try:
            yield keeper
        finally:
            # The lease belongs to the parent of a forked child.
            if keeper.pid == os.getpid():
                lease, expiry = keeper.lease, keeper.stop()
                if end < math.inf and not keeper.held:
                    # A waiter that has given up keeps to its timeout.
                    expiry = min(expiry, _now() + FIRST_ATTEMPT_SECONDS)
                # A lease that cannot be revoked expires, so a failure must not hide the outcome of the block.
                with suppress(NotExecuted, Unknown):
                    self._request("DELETE", _path("leases", lease.id), route=_Route(keeper.turn), end=expiry)

    def _acquire(self, key: Key, value: bytes, lease: Lease, end: float) -> int | None:
        """Returns the fencing token, or None if the time is up or the lease is lost."""
        creation = [_has_value(key, None)], [Op("put", key, value, lease.id)], ()

        def record_repetition() -> None:
            # The request has no idempotency key, so it creates the key again if that was deleted after the unanswered attempt.
            if self._recorder:
                self._recorder.begin(*creation).end_unknown()

        # The cluster also hands the lock over between two polls, so one operation spans them all.
        call = self._recorder and self._recorder.begin(*creation)
        route = _Route(self._turn, before_repetition=record_repetition)
        try:
            while True:
                wait = max(0, min(self._poll_seconds(), end - _now()))
                path = f"{_path('locks', key)}?lease={lease.id}&wait={round(wait * 1000)}ms"
                token: int | None = json.loads(self._request("POST", path, value, None, wait, route, end, tries_all=True).body)["token"]
                if token and call:
                    call.end(Result(True, [None]))
                if lease.lost.is_set() or not lease.is_alive():
                    return None
                if token or _now() >= end:
                    return token
                self._pass_turn(route)
        finally:
            if call:
                call.end_unknown()

    def _read_for_history(self, key: bytes) -> Item | None:
        try:
            return _result(self._request("GET", _path("kv", key) + "?versions")).results[0]
        except Unknown as error:
            raise NotExecuted("unavailable", f"cannot read {key!r} for the history: {error}", temporary=True) from error

    def _prepare_put(
        self,
        key: Key,
        value: bytes,
        ttl: Ttl | None,
        lease: str | None,
        idempotency_key: str | None,
        expected: Compare | None = None,
        version: int | None = None,
    ) -> Callable[[], Result]:
        ttl = None if ttl is None else _seconds(ttl)
        op = Op("put", key, to_value(value), lease, None if ttl is None else round(ttl * 1000))
        compare, condition = [], {}
        if expected:
            compare.append(expected)
            condition = {"If-None-Match": "*"} if expected.value is None else {"If-Match": _etag(expected.value)}
        if version is not None:
            compare.append(Compare(key, version=version))
        parameters = {"ttl": ttl, "lease": lease, "if_version": version}
        query = urlencode({name: it for name, it in parameters.items() if it is not None})
        return self._prepare("PUT", _path("kv", key) + (query and f"?{query}"), op.value, idempotency_key, condition, compare, [op])

    def _execute(self, *request: Any, **transaction: Any) -> Result:
        return self._prepare(*request, **transaction)()

    def _prepare(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        idempotency_key: str | None = None,
        condition: Headers | None = None,
        compare: Sequence[Compare] = (),
        then: Sequence[Op] = (),
        otherwise: Sequence[Op] = (),
    ) -> Callable[[], Result]:
        """Returns a function that sends and records a request that is equivalent to a transaction. All its calls have one effect."""
        is_write = any(op.op != "get" for op in (*then, *otherwise))
        key = str(uuid.uuid4()) if idempotency_key is None else idempotency_key
        headers = {"Idempotency-Key": _header(key), **(condition or {})} if is_write else {}
        if self._recorder and is_write and idempotency_key is not None:
            call = self._recorder.begin_repeatable((key, method, path, body), compare, then, otherwise)
        else:
            call = self._recorder.begin(compare, then, otherwise) if self._recorder else None
        end = _now() + (REPEAT_SECONDS if is_write else math.inf)
        was_sent = False

        def send() -> Result:
            nonlocal was_sent
            is_repetition, was_sent = was_sent, True
            try:
                if _now() >= end:
                    raise Unknown("the write is too old to be repeated safely")
                reply = self._request(method, path, body, headers, end=end)
            except (NotExecuted, Unknown) as error:
                if not (is_repetition and is_write) and isinstance(error, NotExecuted):
                    if call:
                        call.end(error)
                    raise
                # The rejection says nothing about the earlier attempts, and further ones would get it too.
                is_futile = _is_final(error)
                unknown = Unknown(f"{_FUTILE}: {error}" if is_futile else str(error))
                unknown.idempotency_key = key if is_write else None
                unknown.repeat = send if _now() < end and not is_futile else None
                raise unknown from error
            result = _transaction_result(reply) if path == "/v1/txn" else _result(reply)
            if call:
                call.end(result)
            return result

        return send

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
        tries_all: bool = False,
    ) -> Reply:
        """Tries one address after the other, for `retry_seconds` or until `end`. With `tries_all`, each gets an attempt even then."""
        own = route or _Route(self._turn)
        seconds = min(self.retry_seconds + wait, end - _now())
        deadline = _now() + seconds
        has_one_attempt = len(self.addresses) == 1 and self.retry_seconds <= FIRST_ATTEMPT_SECONDS
        own.timeout = ATTEMPT_SECONDS if has_one_attempt else FIRST_ATTEMPT_SECONDS
        rejected: dict[int, NotExecuted] = {}
        is_repetition = False

        def attempt() -> Reply:
            nonlocal is_repetition
            if is_repetition and own.before_repetition:
                own.before_repetition()
            position = own.turn % len(self.addresses)
            try:
                return self._attempt_on(own, method, path, body, headers or {}, wait)
            except (NotExecuted, Unknown) as error:
                is_repetition = not isinstance(error, NotExecuted | NotSent)
                if isinstance(error, NotExecuted) and error.code == "tls_failed":
                    # One node may have a bad certificate. If all fail, the client's settings are wrong.
                    rejected[position] = error
                    error.temporary = len(rejected) < len(self.addresses)
                if not _is_final(error):
                    self._failed_at[position] = _now()
                    own.turn += 1
                    if self._turn % len(self.addresses) == position:
                        self._turn = own.turn
                if isinstance(error.__cause__, TimeoutError):
                    own.timeout = max(FIRST_ATTEMPT_SECONDS, min(2 * own.timeout, ATTEMPT_SECONDS, deadline - _now()))
                raise

        try:
            return retry(attempt, seconds, "Idempotency-Key" in (headers or {}), len(self.addresses) if tries_all else 1)
        except NotSent:
            # A node that is down must not hide the TLS error of the others.
            if rejected:
                raise rejected.popitem()[1] from None
            raise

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
        if code is None and reply.status in (414, 431):
            # An HTTP server sends these before it has parsed the request.
            raise NotExecuted("request_too_large", f"{address}: HTTP {reply.status}: the key or a header is too long", temporary=False)
        if code in (None, "outcome_unknown"):
            raise Unknown(f"{address}: HTTP {reply.status}: {problem.get('detail', 'no eraft error code')}")
        if code in ("key_not_found", "condition_failed"):
            return reply
        if code == "tls_required":
            problem["detail"] = f"{address} requires TLS; pass tls=tls_context(ca, cert, key) to Client"
        raise NotExecuted(code, problem.get("detail", ""), temporary=reply.status in (408, 429, 503))


class _Update:
    """The progress of one `update`. All its errors continue from here, so a new write starts only once the last one had no effect."""

    def __init__(self, client: Client, key: Key, change: Callable[[bytes | None], bytes], ttl: Ttl | None, lease: str | None) -> None:
        self._client, self._key, self._change, self._ttl, self._lease = client, key, change, ttl, lease
        self._mutex = threading.Lock()
        self._write: Callable[[], Result] | None = None
        self._value, self._is_done = b"", False
        self._kept_lease: str | None = None

    def run(self) -> bytes:
        with self._mutex:
            while not self._is_done:
                self._write = self._write or self._prepare()
                try:
                    self._is_done = self._step(self._write).succeeded
                except NotExecuted as error:
                    self._write = None
                    if error.code == "lease_not_found" and self._kept_lease:
                        raise self._lease_lost() from error
                    raise
                self._write = None
            return self._value

    def _prepare(self) -> Callable[[], Result]:
        old = self._step(partial(self._client.get_item, self._key))
        read_at, ttl, lease = _now(), self._ttl, self._lease
        if self._kept_lease and (old is None or old.lease != self._kept_lease):
            raise self._lease_lost()
        self._value = to_value(self._change(old.value if old else None))
        if old and ttl is None and lease is None:
            lease = self._kept_lease = old.lease
            if old.ttl_ms and not lease:
                # The time counts from the reply, so that the key expires late rather than early.
                ttl = max(0.001, round(old.ttl_ms / 1000 - (_now() - read_at), 3))
        # An equal value may belong to another holder's lease, so the version is compared too.
        expected = _has_value(self._key, old.value if old else None)
        return self._client._prepare_put(self._key, self._value, ttl, lease, None, expected, old.version if old else None)

    def _lease_lost(self) -> NotExecuted:
        detail = f"cannot update {self._key!r}: the key no longer has its lease {self._kept_lease}; acquire or register it again"
        return NotExecuted("condition_failed", detail, temporary=False)

    def _step(self, call: Callable[[], T]) -> T:
        try:
            return call()
        except Unknown as error:
            error.repeat = error.repeat and self.run
            raise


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
        self.pid = os.getpid()
        _keepers.add(self)
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> float:
        """Returns the time until which the lease was valid."""
        with self._changed:
            valid_until, self.lease.valid_until, self._has_ended = self.lease.valid_until, -math.inf, True
            self.lease.lost.set()
            self._changed.notify()
        return valid_until

    def _check_time(self) -> None:
        """A lost lock must pass to its rival. A plain lease may have outlasted the outage, and then its keys should stay."""
        if not self.lease.is_alive():
            self.lease.lost.set()
            if self.held:
                self.stop()

    def _run(self) -> None:
        # `start` waits for the new thread, so it must not hold the mutex that finished renewals need.
        while route := self._wait_until_due():
            # A process at its limit of threads, or one that exits, starts none. This thread must still set `lost` in time.
            with suppress(RuntimeError):
                threading.Thread(target=self._renew, args=[route], daemon=True).start()
            with self._changed:
                # The pause begins after `start`, or a starved process would do nothing but start threads.
                self._due = max(self._due, _now() + min(self._ttl / 20, FIRST_ATTEMPT_SECONDS))

    def _wait_until_due(self) -> _Route | None:
        """Returns the route of the next renewal, or None once the lease has ended."""
        with self._changed:
            while True:
                self._check_time()
                if self._has_ended:
                    return None
                if _now() >= self._due:
                    route = _Route(self.turn, min(self._trusted, ATTEMPT_SECONDS))
                    self.turn += 1
                    return route
                wake = self._due if self.lease.lost.is_set() else min(self._due, self.lease.valid_until)
                # The timeout of `wait` does not count the time for which the machine is suspended.
                self._changed.wait(min(wake - _now(), 1))

    def _renew(self, route: _Route) -> None:
        try:
            self._client._attempt_on(route, "POST", _path("leases", self.lease.id) + "/renew", None, {}, 0)
            with self._changed:
                self._check_time()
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


def _disown_leases() -> None:
    """A forked child has no thread that renews its parent's leases, so it would never learn of their loss."""
    for keeper in _keepers:
        # A thread of the parent may have held the event's mutex.
        threading.Event.__init__(keeper.lease.lost)
        keeper.lease.valid_until = -math.inf
        keeper.lease.lost.set()


_keepers: WeakSet[_Keeper] = WeakSet()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_leases)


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


def _seconds(ttl: Ttl) -> float:
    return ttl.total_seconds() if isinstance(ttl, timedelta) else ttl


def _deadline(seconds: float | None) -> float:
    return math.inf if seconds is None else _now() + seconds


def _header(idempotency_key: str) -> str:
    """Returns the text that `http.client` sends as the key's UTF-8 bytes."""
    if not isinstance(idempotency_key, str):
        raise TypeError(f"an idempotency key must be a str, not {type(idempotency_key).__name__}; convert it with str()")
    if not idempotency_key or not idempotency_key.isprintable():
        raise NotExecuted("invalid_request", f"the idempotency key {idempotency_key!r} is empty or not printable", temporary=False)
    return idempotency_key.encode().decode("latin-1")


def _has_value(key: Key, value: bytes | None) -> Compare:
    return Compare(key, exists=False) if value is None else Compare(key, value=to_value(value))


def _with_bytes(element: Element) -> Element:
    return element if element.value is None else replace(element, value=to_value(element.value))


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
    item = Item(version, created, reply.body, reply.headers.get("Eraft-Lease"), max(1, ttl_ms) if "Eraft-Ttl-Ms" in reply.headers else None)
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
