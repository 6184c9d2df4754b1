"""The client's calls, and the failover of their requests."""

import hashlib
import http.client
import io
import json
import logging
import math
import os
import selectors
import socket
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
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, cast
from urllib.parse import quote, urlencode, urlsplit
from weakref import WeakSet

from ._history import Recorder
from ._types import Compare, Item, Key, Op, Result, fields, to_bytes, to_value
from .retry import (
    REPEAT_SECONDS,
    Cancelled,
    Moment,
    NotExecuted,
    NotSent,
    TooOld,
    Unknown,
    check_age,
    now,
    retry,
)

# A node that is silent is left after this time. Each timeout doubles the next attempt's, in case the cluster is only slow.
FIRST_ATTEMPT_SECONDS = 2
# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15
# Longer than a partitioned node needs to notice its isolation.
POLL_SECONDS = 30
# With several addresses, short polls take turns instead, so that a hung or partitioned node delays an event only briefly.
TURN_SECONDS = 3
# Polls leave out an address for this long after it has failed.
AVOID_SECONDS = 30
# A connection is not reused after this time, because a node closes it after twice as long.
IDLE_SECONDS = 60
# An upload shows its progress in pieces of this size. A node accepts one piece per second as the slowest rate.
PIECE_BYTES = 16 << 10
# A call that waits looks this often whether it has been cancelled.
CANCEL_SECONDS = 0.25
# The members' addresses come with a reply at most this often. An idle client asks for them after FOLLOW_SECONDS.
DISCOVER_SECONDS = 0.2
FOLLOW_SECONDS = 5
# A learned address is dropped once the nodes have not named it for this long.
FORGET_SECONDS = 60
# A poll without events proves nothing, so a mirror also reads from the leaders this often.
CONFIRM_SECONDS = 10
# A mirror outlasts an outage of this length even if the time for retries is shorter.
STALE_SECONDS = 20
# A cluster that cannot keep a key's deadline is asked again after this time.
UPGRADE_SECONDS = 10
# On such a cluster, a deadline that has moved by less counts as the same one.
DRIFT_SECONDS = 0.25
DEADLINES_MAX = 4096
# Up to this size, a put with the caller's idempotency key is sent as a transaction, whose version tells a recorder whether the write
# is new. The request must be the same without a recorder, because any process may repeat it.
VERSIONED_PUT_BYTES = 64 << 10

Headers = dict[str, str]
IsCancelled = Callable[[], bool]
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
    _wall_valid_until: float = field(default=math.inf, compare=False, repr=False)

    def is_alive(self) -> bool:
        """False once the lease may have ended. A pause of this process can outdate the answer at any moment."""
        return now() < self.valid_until and time.time() < self._wall_valid_until


@dataclass(frozen=True)
class Lock:
    """Add `guard` to transactions that need the lock, and pass the fencing token `token` to other systems."""

    token: int
    guard: Compare
    lease: Lease

    @property
    def lost(self) -> threading.Event:
        """Is set when the holder must stop, and stays set."""
        if not self.lease.is_alive():
            self.lease.lost.set()
        return self.lease.lost


class _Node:
    """An address, and the idle connections to it."""

    def __init__(self, address: str, is_learned: bool = False) -> None:
        self.address, self.is_learned = address, is_learned
        self.advertised = address
        self.has_answered = False
        self.failed_at = self.named_at = -math.inf
        self._pid = os.getpid()
        self._idle: list[tuple[http.client.HTTPConnection, float]] = []

    def has_failed_recently(self) -> bool:
        return now() - self.failed_at <= AVOID_SECONDS

    def is_untried(self) -> bool:
        """Whether this is a learned address that the client has never reached, perhaps because of a firewall."""
        return self.is_learned and not self.has_answered

    def take_idle(self) -> http.client.HTTPConnection | None:
        if self._pid != os.getpid():
            # A forked child must not read its parent's replies.
            self._idle, self._pid = [], os.getpid()
        with suppress(IndexError):
            while True:
                connection, since = self._idle.pop()
                with selectors.DefaultSelector() as selector:
                    selector.register(connection.sock, selectors.EVENT_READ)
                    # An idle connection is readable if the server has closed it.
                    if now() - since < IDLE_SECONDS and not selector.select(0):
                        return connection
                connection.close()
        return None

    def keep_idle(self, connection: http.client.HTTPConnection) -> None:
        if connection.sock:
            self._idle.append((connection, now()))

    def close_idle(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop()[0].close()


class _Cluster:
    """The ID and the addresses of a client's cluster. Threads need no mutex, because a lost change is learned again."""

    def __init__(self, addresses: list[str]) -> None:
        self.given = [_Node(address) for address in addresses]
        self.nodes = self.given
        # The node at which the next request starts.
        self.current = self.given[0]
        self.id: str | None = None
        self.heard_at = -math.inf

    def others(self, node: _Node) -> list[_Node]:
        """Returns the nodes after `node`, and then those before it."""
        nodes = self.nodes
        position = nodes.index(node) if node in nodes else len(nodes)
        return nodes[position + 1 :] + nodes[:position]

    def after_failure(self, node: _Node) -> _Node:
        return next((it for it in self.others(node) if not (it.is_untried() and it.has_failed_recently())), node)

    def after_poll(self, node: _Node) -> _Node:
        """A poll without a result may come from a partitioned node, so the next one goes elsewhere."""
        return next((it for it in self.others(node) if not it.is_untried() and not it.has_failed_recently()), node)

    def headers(self) -> Headers:
        asks = now() - self.heard_at >= DISCOVER_SECONDS
        return ({"Eraft-Cluster": self.id} if self.id else {}) | ({"Eraft-Discover": "true"} if asks else {})

    def learn(self, node: _Node, peer: str, reply: Reply) -> bool:
        """Takes the ID and the members from a reply that came from the socket address `peer`. Returns whether it had members."""
        is_served = reply.status in (200, 204, 304, 404, 412)
        # A node that has served no request may still get another ID.
        if is_served and not self.id:
            self.id = reply.headers.get("Eraft-Cluster")
        if not self.id or reply.headers.get("Eraft-Cluster") != self.id:
            return False
        heard_at, advertised = now(), reply.headers.get("Eraft-Address", "")
        if is_served:
            self.heard_at = heard_at
        # A proxy may have its own certificate. A retry that bypassed it would have another idempotency scope, and take effect again.
        if not advertised or not (node.is_learned or advertised in (node.address, peer)):
            return False
        node.advertised, before = advertised, self.nodes
        learned = {it.address: it for it in before if it.is_learned}
        for address in (*reply.headers.get("Eraft-Members", "").split(","), advertised):
            with suppress(ValueError):
                learned.setdefault(_checked(address), _Node(address, is_learned=True)).named_at = heard_at
        given = {it.advertised for it in self.given}
        # A node that serves nothing may have been removed, and its list may be old.
        kept = [it for it in learned.values() if it.address not in given and (heard_at - it.named_at < FORGET_SECONDS or not is_served)]
        self.nodes = self.given + kept
        for it in before:
            if it not in self.nodes:
                it.close_idle()
                if self.current is it:
                    self.current = node
        return True


@dataclass
class _Route:
    """The node of a request's next attempt, the silence that this attempt tolerates, and the start of the last attempt."""

    node: _Node
    timeout: float = FIRST_ATTEMPT_SECONDS
    sent: Moment = field(default_factory=Moment.now)
    # The time at which a write was created.
    began: Moment | None = None
    is_cancelled: IsCancelled | None = None
    # Runs before each attempt that follows one with an unknown outcome.
    before_repetition: Callable[[], None] | None = None

    def check_cancelled(self) -> None:
        if self.is_cancelled and self.is_cancelled():
            raise Cancelled("cancelled", "the call's cancel event was set, or the client was closed", temporary=False)


# Subclasses override `attempt`, so its signature is fixed.
_route: ContextVar[_Route] = ContextVar("route")


def tls_context(ca: str, cert: str | None = None, key: str | None = None) -> ssl.SSLContext:
    """Returns the TLS settings for the PEM files of the cluster's CA, and of the client's certificate and key.

    A new connection uses the files' current contents. While these cannot be loaded, it uses the previous ones.
    """
    if key and not cert:
        raise ValueError(f"the key {key} has no certificate; pass the files in the order ca, cert, key")
    context = _TlsFiles(ssl.PROTOCOL_TLS_CLIENT)
    context.open(ca, cert, key)
    return context


class _TlsFiles(ssl.SSLContext):
    """A context cannot forget a CA, so changed files are loaded into a new one, which gets this one's settings."""

    def open(self, ca: str, cert: str | None, key: str | None) -> None:
        self._ca, self._cert, self._key = os.path.abspath(ca), cert and os.path.abspath(cert), key and os.path.abspath(key)
        self._loaded: tuple[list[bytes], ssl.SSLContext | None] = self._read(), None
        self._problem = ""
        self._load(self, None)

    def current(self) -> ssl.SSLContext:
        try:
            if (contents := self._read()) != self._loaded[0]:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                for name in ("check_hostname", "verify_mode", "verify_flags", "minimum_version", "maximum_version", "options"):
                    setattr(context, name, getattr(self, name))
                # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
                self._load(context, b"")
                self._loaded = contents, context
            self._problem = ""
        except OSError as error:
            if self._problem != str(error):
                self._problem = str(error)
                log.warning("cannot use the changed TLS files, so the previous ones stay in use: %s", error)
        return self._loaded[1] or self

    def _read(self) -> list[bytes]:
        return [Path(path).read_bytes() for path in (self._ca, self._cert, self._key) if path]

    def _load(self, context: ssl.SSLContext, password: bytes | None) -> None:
        with _naming(f"the CA {self._ca}"):
            context.load_verify_locations(self._ca)
        if self._cert:
            with _naming(f"the certificate {self._cert} with the key {self._key or self._cert}"):
                context.load_cert_chain(self._cert, self._key or None, password)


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
        """`address` has the HOST:PORT of several nodes, as a list or with commas, or that of a load balancer. A client that reaches
        a node at its advertised address also learns the other members' addresses.

        `history` is a file to which the client appends its operations, for `eraft-check`.
        """
        addresses = [_checked(it.strip()) for it in (address.split(",") if isinstance(address, str) else address)]
        if not addresses:
            raise ValueError("the list of addresses is empty; give the HOST:PORT of at least one node")
        if tls and not isinstance(tls, ssl.SSLContext):
            raise TypeError(f"tls must be an ssl.SSLContext, not {type(tls).__name__}; pass tls=tls_context(ca, cert, key)")
        self.address = ",".join(addresses)
        self.retry_seconds = retry_seconds
        self._tls = tls
        self._cluster = _Cluster(addresses)
        self._poll_seconds = POLL_SECONDS if len(addresses) == 1 else TURN_SECONDS
        self._deadlines = _Deadlines()
        self._closes = 0
        self._recorder = None if history is None else Recorder(history, self._read_for_history)

    @property
    def addresses(self) -> list[str]:
        """The given addresses, and then the learned ones."""
        return [node.address for node in self._cluster.nodes]

    def close(self) -> None:
        """Cancels all waits, watches, mirrors and waiters for locks, and closes the idle connections.

        Held leases and locks last until the end of their blocks. The client stays usable.
        """
        self._closes += 1
        _follower.remove(self)
        for node in self._cluster.nodes:
            node.close_idle()

    def get(self, key: Key) -> bytes | None:
        """Returns the value, or None if the key does not exist."""
        read = partial(self._execute, "GET", _path("kv", key), then=[Op("get", key)])
        return _then(read, lambda result: result.results[0].value if result.results[0] else None)

    def get_item(self, key: Key) -> Item | None:
        """Like `get`, but also returns the key's version."""
        return _then(partial(self._execute, "GET", _path("kv", key) + "?versions", then=[Op("get", key)]), _first_item)

    def scan(self, prefix: Key) -> Iterator[tuple[bytes, Item]]:
        """Yields the keys that start with `prefix`, in order. A scan is not a snapshot."""
        return self._scan(to_bytes(prefix))

    def wait(self, key: Key, known: bytes | None, seconds: float | None, *, cancel: threading.Event | None = None) -> bytes | None:
        """Returns the value as soon as it differs from `known`, or `known` after `seconds`. None is a missing key.

        In an outage, the call fails once `seconds` and a further 2 s have passed, and each address has been tried.
        Raises `Cancelled` once `cancel` is set or the client is closed.
        """
        key, known = to_bytes(key), None if known is None else to_value(known)
        headers = {} if known is None else {"If-None-Match": _etag(known)}
        end, route = _deadline(seconds), self._route(self._cancellation(cancel))
        while True:
            wait = max(0, min(self._poll_seconds, end - now()))
            path = f"{_path('kv', key)}?wait={round(wait * 1000)}ms"
            reply = self._request("GET", path, None, headers, wait, route, end + FIRST_ATTEMPT_SECONDS, tries_all=True)
            value = {200: reply.body, 304: known, 404: None}[reply.status]
            if value != known or now() >= end:
                return value
            route.node = self._cluster.after_poll(route.node)

    def watch_prefix(self, prefix: Key, cursor: str = "", *, cancel: threading.Event | None = None) -> Iterator[tuple[list[Event], str]]:
        """Yields each batch of writes with the cursor after it. Without a `cursor`, the first batch is empty and immediate.

        The watch resumes at another node after a failure. Raises `NotExecuted` with the code "events_gone" if events were lost.
        The iteration ends once `cancel` is set or the client is closed.
        """
        return _until_cancelled(self._watch(to_bytes(prefix), cursor, self._cancellation(cancel)))

    def mirror(
        self, prefix: Key, *, cancel: threading.Event | None = None, on_stale: Callable[[Exception], object] | None = None
    ) -> Iterator[dict[bytes, bytes]]:
        """Yields the keys and values under `prefix`, and again after each change, until `cancel` is set or the client is closed.

        Raises the last error once an outage has outlasted the time for retries, and 20 s. With `on_stale`, a mirror that has had a
        result passes that error to this function instead, and yields again when the outage is over, even if nothing has changed.
        """
        return _until_cancelled(self._mirror(to_bytes(prefix), self._cancellation(cancel), on_stale))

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

        The key keeps its deadline, unless `ttl` or `lease` is given. Raises `NotExecuted` with the code "condition_failed" if the key
        has a lease other than `lease`, or loses that lease during the call.
        """
        return _Update(self, to_bytes(key), change, ttl, lease).run()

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
        return self._grant(_seconds(ttl), key, self._route())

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
    def lock(
        self, key: Key, value: bytes = b"", ttl: Ttl = 10, *, timeout: float | None = None, cancel: threading.Event | None = None
    ) -> Iterator[Lock]:
        """Waits in the queue of `key`, through any outage, and holds the key with `value` during the `with` block.

        Raises `TimeoutError` after about `timeout` seconds, but not before it has had an answer or tried each address.
        Leaves the queue and raises `Cancelled` once `cancel` is set or the client is closed. The holder must stop when `lost` is set.
        """
        key, value, end, is_cancelled = to_bytes(key), to_value(value), _deadline(timeout), self._cancellation(cancel)
        while True:
            cause = ""
            with ExitStack() as stack:
                try:
                    keeper = stack.enter_context(self._kept_lease(ttl, key, end, is_cancelled))
                    token = self._acquire(key, value, keeper.lease, end, is_cancelled)
                except (NotExecuted, Unknown) as error:
                    if _is_final(error, "lease_not_found"):
                        raise
                    log.warning("still waiting for the lock %r: %s", key, error)
                    token, cause = None, f": {error}"
                if token:
                    keeper.held = key, token
                    yield Lock(token, Compare(key, created=token), keeper.lease)
                    return
            if now() >= end:
                raise TimeoutError(f"the lock {key!r} was not acquired within {timeout} s{cause}")
            time.sleep(0.1)

    def _route(self, is_cancelled: IsCancelled | None = None) -> _Route:
        return _Route(self._cluster.current, is_cancelled=is_cancelled)

    def _cancellation(self, cancel: threading.Event | None) -> IsCancelled:
        closes = self._closes
        return lambda: self._closes != closes or bool(cancel and cancel.is_set())

    def _scan(self, prefix: bytes, is_cancelled: IsCancelled | None = None) -> Iterator[tuple[bytes, Item]]:
        after = ""
        while after is not None:
            query = urlencode({"prefix": prefix, "after": after, "versions": "true"})
            page = json.loads(self._request("GET", f"/v1/kv?{query}", route=self._route(is_cancelled)).body)
            for item in map(_decode, page["items"]):
                yield item.pop("key"), Item(**item)
            after = page["next"]

    def _watch(self, prefix: bytes, cursor: str, is_cancelled: IsCancelled) -> Iterator[tuple[list[Event], str]]:
        wait, route = self._poll_seconds, self._route(is_cancelled)
        path = "/v1/watch?" + urlencode({"prefix": prefix, "wait": wait})
        while True:
            batch = json.loads(self._request("POST", path, cursor.encode(), None, wait if cursor else 0, route).body)
            if cursor and not batch["events"]:
                route.node = self._cluster.after_poll(route.node)
            cursor = batch["cursor"]
            yield [Event(it["key"], it["version"], it.get("value")) for it in map(_decode, batch["events"])], cursor

    def _mirror(
        self, prefix: bytes, is_cancelled: IsCancelled, on_stale: Callable[[Exception], object] | None
    ) -> Iterator[dict[bytes, bytes]]:
        shown, failing_since, is_stale = None, math.inf, False
        while True:
            try:
                for values in self._follow_prefix(prefix, is_cancelled):
                    failing_since = math.inf
                    if values != shown or is_stale:
                        shown, is_stale = dict(values), False
                        yield dict(values)
            except (NotExecuted, Unknown) as error:
                if shown is None or _is_final(error, "events_gone"):
                    raise
                if not _is_final(error):
                    failing_since = min(failing_since, now() - self.retry_seconds)
                if not is_stale and now() - failing_since >= STALE_SECONDS:
                    if not on_stale:
                        log.error("the mirror of %r is stale and ends; pass on_stale to let it outlast outages: %s", prefix, error)
                        raise
                    is_stale = True
                    on_stale(error)
                log.warning("reading the prefix %r again: %s", prefix, error)
                time.sleep(0.1)

    def _follow_prefix(self, prefix: bytes, is_cancelled: IsCancelled) -> Iterator[dict[bytes, bytes]]:
        """Yields one dictionary, after a scan and after each batch."""
        # The watch starts before the scan, so that no write falls between them.
        batches = self._watch(prefix, "", is_cancelled)
        next(batches)
        scanned, confirmed_at = dict(self._scan(prefix, is_cancelled)), now()
        values = {key: item.value for key, item in scanned.items()}
        yield values
        for events, _cursor in batches:
            for event in events:
                if event.key in scanned and event.version <= scanned[event.key].version:
                    continue
                if event.value is None:
                    values.pop(event.key, None)
                else:
                    values[event.key] = event.value
            yield values
            if now() - confirmed_at >= CONFIRM_SECONDS:
                query = urlencode({"prefix": prefix, "limit": 1, "keys_only": "true"})
                self._request("GET", f"/v1/kv?{query}", route=self._route(is_cancelled))
                confirmed_at = now()

    def _grant(self, ttl: float, key: Key | None, route: _Route, end: float = math.inf) -> str:
        query = urlencode({"ttl": ttl} if key is None else {"ttl": ttl, "key": to_bytes(key)})
        reply = self._request("POST", f"/v1/leases?{query}", route=route, end=end, tries_all=end < math.inf)
        return str(json.loads(reply.body)["lease"])

    @contextmanager
    def _kept_lease(self, ttl: Ttl, key: Key | None, end: float = math.inf, is_cancelled: IsCancelled | None = None) -> Iterator["_Keeper"]:
        route, ttl = self._route(is_cancelled), _seconds(ttl)
        keeper = _Keeper(self, self._grant(ttl, key, route, end), ttl, route)
        try:
            yield keeper
        finally:
            # The lease belongs to the parent of a forked child.
            if keeper.pid == os.getpid():
                lease, expiry = keeper.lease, keeper.stop()
                if not keeper.held and (end < math.inf or (is_cancelled and is_cancelled())):
                    # A waiter that has given up keeps to its timeout.
                    expiry = min(expiry, now() + FIRST_ATTEMPT_SECONDS)
                # A lease that cannot be revoked expires, so a failure must not hide the outcome of the block.
                with suppress(NotExecuted, Unknown):
                    self._request("DELETE", _path("leases", lease.id), route=_Route(keeper.node), end=expiry)

    def _acquire(self, key: Key, value: bytes, lease: Lease, end: float, is_cancelled: IsCancelled) -> int | None:
        """Returns the fencing token, or None if the time is up or the lease is lost."""
        creation = [_has_value(key, None)], [Op("put", key, value, lease.id)], ()

        def record_repetition() -> None:
            # The request has no idempotency key, so it creates the key again if that was deleted after the unanswered attempt.
            if self._recorder:
                self._recorder.begin(*creation).end_unknown()

        # The cluster also hands the lock over between two polls, so one operation spans them all.
        route = _Route(self._cluster.current, is_cancelled=is_cancelled, before_repetition=record_repetition)
        with _using(route):
            call = self._recorder and self._recorder.begin(*creation)
        try:
            while True:
                wait = max(0, min(self._poll_seconds, end - now()))
                path = f"{_path('locks', key)}?lease={lease.id}&wait={round(wait * 1000)}ms"
                token: int | None = json.loads(self._request("POST", path, value, None, wait, route, end, tries_all=True).body)["token"]
                if token and call:
                    call.end(Result(True, [None]))
                route.check_cancelled()
                if lease.lost.is_set() or not lease.is_alive():
                    return None
                if token or now() >= end:
                    return token
                route.node = self._cluster.after_poll(route.node)
        finally:
            if call:
                call.end_unknown()

    def _read_for_history(self, key: bytes) -> Item | None:
        route = self._route(_route.get(self._route()).is_cancelled)
        try:
            return _result(self._request("GET", _path("kv", key) + "?versions", route=route)).results[0]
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
        keeps_ttl: bool = False,
    ) -> Callable[[], Result]:
        """With `keeps_ttl`, the server keeps the key's deadline, and `ttl` only tells the recorder that the value expires."""
        ttl = None if ttl is None else _seconds(ttl)
        op = Op("put", key, to_value(value), lease, None if ttl is None else round(ttl * 1000))
        compare, condition = [], {}
        if expected:
            compare.append(expected)
            condition = {"If-None-Match": "*"} if expected.value is None else {"If-Match": _etag(expected.value)}
        if version is not None:
            compare.append(Compare(key, version=version))
        parameters = {**({"keep_ttl": "true"} if keeps_ttl else {"ttl": ttl}), "lease": lease, "if_version": version}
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
        began = Moment.now() if is_write else None
        was_sent = False

        def send() -> Result:
            nonlocal was_sent
            is_repetition, was_sent = was_sent, True
            try:
                reply = self._request(method, path, body, headers, route=_Route(self._cluster.current, began=began))
            except (NotExecuted, Unknown) as error:
                if not (is_repetition and is_write) and isinstance(error, NotExecuted):
                    if call:
                        call.end(error)
                    raise
                # The rejection says nothing about the earlier attempts, and further ones would get it too.
                is_futile = _is_final(error)
                unknown = Unknown(f"{_FUTILE}: {error}" if is_futile else str(error))
                unknown.idempotency_key = key if is_write else None
                unknown.repeat = None if is_futile or (began and began.age() >= REPEAT_SECONDS) else send
                raise unknown from error
            result = _transaction_result(reply) if path == "/v1/txn" else _result(reply)
            if call:
                call.end(result)
            return result

        return send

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
        own, cluster = route or self._route(), self._cluster
        seconds = min(self.retry_seconds + wait, end - now())
        deadline = now() + seconds
        # A proxy may buffer a whole upload, whose progress the client then cannot see.
        timeout_max = ATTEMPT_SECONDS + len(body or b"") / PIECE_BYTES
        has_one_attempt = len(cluster.given) == 1 and self.retry_seconds <= FIRST_ATTEMPT_SECONDS
        own.timeout = timeout_max if has_one_attempt else FIRST_ATTEMPT_SECONDS
        rejected: dict[_Node, NotExecuted] = {}
        is_repetition = False

        def attempt() -> Reply:
            nonlocal is_repetition
            own.check_cancelled()
            if is_repetition and own.before_repetition:
                own.before_repetition()
            node = own.node
            try:
                return self._attempt_on(own, method, path, body, headers or {}, wait)
            except TooOld:
                raise
            except (NotExecuted, Unknown) as error:
                is_repetition = not isinstance(error, NotExecuted | NotSent)
                if isinstance(error, NotExecuted) and not error.temporary and error.code in ("tls_failed", "wrong_cluster"):
                    # One address may have a bad certificate or a foreign node. If all fail, the client's settings are wrong.
                    rejected[node] = error
                    error.temporary = any(it not in rejected for it in cluster.nodes)
                if not _is_final(error):
                    node.failed_at, own.node = now(), cluster.after_failure(node)
                    if cluster.current is node:
                        cluster.current = own.node
                if isinstance(error.__cause__, TimeoutError):
                    own.timeout = max(FIRST_ATTEMPT_SECONDS, min(2 * own.timeout, timeout_max, deadline - now()))
                raise

        try:
            return retry(attempt, seconds, own.began, len(cluster.nodes) if tries_all else 1)
        except NotSent:
            # A node that is down must not hide the rejection of the others.
            if rejected:
                raise rejected.popitem()[1] from None
            raise

    def _attempt_on(self, route: _Route, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        route.sent = Moment.now()
        with _using(route):
            return self.attempt(method, path, body, headers, wait)

    def _connect(self, route: _Route) -> http.client.HTTPConnection:
        node, tls = route.node, self._tls.current() if isinstance(self._tls, _TlsFiles) else self._tls
        connection = http.client.HTTPSConnection(node.address, context=tls) if tls else http.client.HTTPConnection(node.address)
        # A connection that opened itself again would bypass the checks.
        connection.timeout, connection.auto_open = route.timeout, 0
        try:
            connection.connect()
            # The address may have passed to a node of another cluster. Older releases ignore the ID in a request, so ask for theirs.
            if node.is_learned:
                found = _exchange(connection, route, 0, "GET", "/v1/health", None, {"Eraft-Discover": "true"}).headers.get("Eraft-Cluster")
                if found != self._cluster.id or not connection.sock:
                    raise NotSent(f"{node.address}: the server does not confirm that it belongs to the cluster {self._cluster.id}")
        except BaseException:
            connection.close()
            raise
        return connection

    def _send(self, route: _Route, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        node, connection = route.node, None
        try:
            connection = node.take_idle() or self._connect(route)
            peer = _peer(connection.sock)
            reply = _exchange(connection, route, wait, method, path, body, headers | self._cluster.headers())
        except BaseException as error:
            if connection:
                connection.close()
            if isinstance(error, ssl.SSLError) and _is_tls_rejection(error):
                raise NotExecuted("tls_failed", f"{node.address}: {error}", temporary=False) from error
            if isinstance(error, OSError | http.client.HTTPException):
                # The cause, such as a firewall that has lost its state, has probably hit the idle connections too.
                node.close_idle()
                raise (Unknown if connection else NotSent)(f"{node.address}: {error!r}") from error
            raise
        node.has_answered = True
        node.keep_idle(connection)
        if self._cluster.learn(node, peer, reply):
            _follower.add(self)
        return reply

    def _refresh_addresses(self) -> None:
        """Tries the new addresses, and asks for the members unless a request has just done so."""
        cluster = self._cluster
        for node in (cluster.current, *cluster.others(cluster.current)):
            if node.is_untried() or now() - cluster.heard_at >= FOLLOW_SECONDS:
                try:
                    self._send(_Route(node), "GET", "/v1/health", None, {}, 0)
                except (NotExecuted, Unknown):
                    node.failed_at = now()

    def attempt(self, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        """Sends a request once. Returns the reply if it is a definite result."""
        route = _route.get(_Route(self._cluster.current, ATTEMPT_SECONDS))
        address, reply = route.node.address, self._send(route, method, path, body, headers, wait)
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
        # `update` has a fallback, and need not wait for the end of an upgrade.
        has_fallback = code == "upgrade_required" and "?keep_ttl=" in path
        raise NotExecuted(code, problem.get("detail", ""), temporary=reply.status in (408, 429, 503) and not has_fallback)


class _Follower:
    """One thread that keeps the addresses of all idle clients current."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._clients: WeakSet[Client] = WeakSet()
        self._mutex, self._is_running = threading.RLock(), False

    def add(self, client: Client) -> None:
        with self._mutex:
            # A reply to this thread must not revive a client that was closed meanwhile.
            if threading.current_thread().name != "eraft-addresses":
                self._clients.add(client)
            if not self._is_running:
                with suppress(RuntimeError):
                    threading.Thread(target=self._run, name="eraft-addresses", daemon=True).start()
                    self._is_running = True

    def remove(self, client: Client) -> None:
        with self._mutex:
            self._clients.discard(client)

    def _run(self) -> None:
        time.sleep(FOLLOW_SECONDS)
        while self._refresh_all():
            time.sleep(FOLLOW_SECONDS)

    def _refresh_all(self) -> bool:
        with self._mutex:
            clients = list(self._clients)
            self._is_running = bool(clients)
        for client in clients:
            client._refresh_addresses()
        return bool(clients)


class _Deadline(NamedTuple):
    """The time at which a key expires, and the version of the client's last update of it."""

    at: float
    created: int
    version: int = 0


class _Deadlines:
    """What a client needs to keep deadlines on a cluster without `keep_ttl`: one of release 0.1.8, or whose upgrade is held.

    Each update then sets the remaining time again. It aims at the first deadline that the client has seen, so that errors do not add up.
    """

    def __init__(self) -> None:
        self.is_kept_by_server = False
        self.asked_at = -math.inf
        self.round_trip = math.inf
        self._known: dict[bytes, _Deadline] = {}

    def of(self, key: bytes, item: Item, sent: float, received: float) -> _Deadline:
        """Returns the deadline of an item that was read between two times. It is earlier by the time that a write takes to arrive."""
        left, known = (item.ttl_ms or 0) / 1000 - self.round_trip, self._known.get(key)
        if known and known.created == item.created:
            # Another writer may have set a new time to live.
            is_near = sent + left - DRIFT_SECONDS <= known.at <= received + left + DRIFT_SECONDS
            if is_near or known.version == item.version:
                return known
        return _Deadline(received + left, item.created)

    def remember(self, key: bytes, deadline: _Deadline) -> None:
        if len(self._known) >= DEADLINES_MAX:
            self._known = {}
        self._known[key] = deadline


class _Update:
    """The progress of one `update`. All its errors continue from here, so a new write starts only once the last one had no effect."""

    def __init__(self, client: Client, key: bytes, change: Callable[[bytes | None], bytes], ttl: Ttl | None, lease: str | None) -> None:
        self._client, self._key, self._change, self._ttl, self._lease = client, key, change, ttl, lease
        self._mutex = threading.Lock()
        self._write: Callable[[], Result] | None = None
        self._value, self._is_done = b"", False
        self._had_lease = False
        # Whether the pending write has `keep_ttl`, and whether such a write was rejected.
        self._keeps_ttl = self._cannot_keep_ttl = False
        self._deadline: _Deadline | None = None

    def run(self) -> bytes:
        with self._mutex:
            while not self._is_done:
                self._write = self._write or self._prepare()
                try:
                    result = self._step(self._write)
                except NotExecuted as error:
                    self._write = None
                    if self._keeps_ttl and _lacks_keep_ttl(error):
                        self._cannot_keep_ttl = True
                        self._note_support(False)
                        continue
                    if error.code == "lease_not_found" and self._had_lease:
                        raise self._lease_lost() from error
                    raise
                self._write, self._is_done = None, result.succeeded
                if self._deadline and result.succeeded and (written := result.results[0]):
                    self._client._deadlines.remember(self._key, self._deadline._replace(version=written.version))
            return self._value

    def _prepare(self) -> Callable[[], Result]:
        deadlines, ttl, sent = self._client._deadlines, self._ttl, now()
        old = self._step(partial(self._client.get_item, self._key))
        received = now()
        deadlines.round_trip = min(deadlines.round_trip, received - sent)
        self._check_lease(old.lease if old else None)
        self._keeps_ttl, self._deadline = False, None
        if old and old.ttl_ms and ttl is None and self._lease is None:
            if not deadlines.is_kept_by_server and received - deadlines.asked_at >= UPGRADE_SECONDS:
                self._ask_for_support()
                return self._prepare()
            if deadlines.is_kept_by_server and not self._cannot_keep_ttl:
                self._keeps_ttl, ttl = True, old.ttl_ms / 1000
            else:
                self._deadline = deadlines.of(self._key, old, sent, received)
        self._value = to_value(self._change(old.value if old else None))
        if self._deadline:
            ttl = max(0.001, round(self._deadline.at - now(), 3))
        # An equal value may belong to another holder's lease, so the version is compared too.
        expected, version = _has_value(self._key, old.value if old else None), old.version if old else None
        return self._client._prepare_put(self._key, self._value, ttl, self._lease, None, expected, version, self._keeps_ttl)

    def _ask_for_support(self) -> None:
        """Sends `keep_ttl` with conditions that contradict each other.

        A real write's rejection can follow a lost reply, and then proves nothing.
        """
        try:
            self._client._request("PUT", _path("kv", self._key) + "?keep_ttl=true&if_version=0", b"", {"If-Match": "*"})
        except NotExecuted as error:
            if not _lacks_keep_ttl(error):
                raise
            self._note_support(False)
        except Unknown as error:
            error.repeat = self.run
            raise
        else:
            self._note_support(True)

    def _note_support(self, is_kept: bool) -> None:
        self._client._deadlines.is_kept_by_server, self._client._deadlines.asked_at = is_kept, now()

    def _check_lease(self, found: str | None) -> None:
        if self._had_lease and found != self._lease:
            raise self._lease_lost()
        if found and found != self._lease:
            detail = f"cannot update {self._key!r}: the key has a lease, and the call does not name it; its holder must pass lease=ID"
            raise NotExecuted("condition_failed", detail, temporary=False)
        self._had_lease = bool(found)

    def _lease_lost(self) -> NotExecuted:
        detail = f"cannot update {self._key!r}: the key no longer has its lease {self._lease}; acquire or register it again"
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
        self.lease = Lease(lease, -math.inf)
        self._trust(grant)
        self.held: tuple[Key, int] | None = None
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

    def _trust(self, route: _Route) -> None:
        """Extends the lease from the time at which a grant or a renewal was sent."""
        self.lease.valid_until, self.lease._wall_valid_until = route.sent.steady + self._trusted, route.sent.wall + self._trusted
        self.node, self._due = route.node, route.sent.steady + self._ttl / 5
        # The node of the latest renewal, unless that has succeeded.
        self._late: _Node | None = None

    def _check_time(self) -> None:
        """A lost lock must pass to its rival. A plain lease may have outlasted the outage, and then its keys should stay."""
        if not self.lease.is_alive():
            self.lease.lost.set()
        if self.held and self.lease.lost.is_set():
            self.stop()

    def _run(self) -> None:
        # `start` waits for the new thread, so it must not hold the mutex that finished renewals need.
        while route := self._wait_until_due():
            # A process at its limit of threads, or one that exits, starts none. This thread must still set `lost` in time.
            with suppress(RuntimeError):
                threading.Thread(target=self._renew, args=[route], daemon=True).start()
            with self._changed:
                # The pause begins after `start`, or a starved process would do nothing but start threads.
                self._due = max(self._due, now() + min(self._ttl / 20, FIRST_ATTEMPT_SECONDS))

    def _wait_until_due(self) -> _Route | None:
        """Returns the route of the next renewal, or None once the lease has ended."""
        with self._changed:
            while True:
                self._check_time()
                if self._has_ended:
                    return None
                if now() >= self._due:
                    if self._late:
                        # The idle connections may be as dead as that of the late renewal.
                        self._late.close_idle()
                        self.node = self._client._cluster.after_failure(self._late)
                    self._late = self.node
                    return _Route(self.node, min(self._trusted, ATTEMPT_SECONDS))
                wake = self._due if self.lease.lost.is_set() else min(self._due, self.lease.valid_until)
                # The timeout of `wait` does not count the time for which the machine is suspended.
                self._changed.wait(min(wake - now(), 1))

    def _renew(self, route: _Route) -> None:
        try:
            self._client._attempt_on(route, "POST", _path("leases", self.lease.id) + "/renew", None, {}, 0)
            with self._changed:
                self._check_time()
                if not self._has_ended and route.sent.steady + self._trusted > self.lease.valid_until:
                    self._trust(route)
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
_follower = _Follower()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_leases)
    os.register_at_fork(after_in_child=_follower.reset)


def _exchange(
    connection: http.client.HTTPConnection, route: _Route, wait: float, method: str, path: str, body: bytes | None, headers: Headers
) -> Reply:
    """Sends a request and reads its reply. The timeouts limit silence, so a slow transfer takes as long as it needs."""
    sock, started, timeout = connection.sock, now(), route.timeout

    def pieces(data: bytes) -> Iterator[bytes]:
        nonlocal timeout
        for start in range(0, len(data), PIECE_BYTES):
            check_age(route.began)
            yield data[start : start + PIECE_BYTES]
            # On a slow link, progress shows in bursts, and the buffers take long to drain at the end.
            timeout = route.timeout + min(now() - started, ATTEMPT_SECONDS)
            sock.settimeout(timeout)

    is_large = body is not None and len(body) > PIECE_BYTES
    if body and is_large:
        headers = headers | {"Content-Length": str(len(body))}
        # Otherwise the kernel accepts megabytes at once, and hides the progress.
        with suppress(AttributeError, OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 2 * PIECE_BYTES)
    sock.settimeout(timeout)
    # Connecting may have taken any time, if this process was paused.
    check_age(route.began)
    # A server that rejects a large body sends its reason and closes the connection before the body has been sent.
    with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
        connection.request(method, path, pieces(body) if body and is_large else body, headers)
    sock.settimeout(timeout + wait)
    reader = partial(_CancellableResponse, route=route, timeout=timeout + wait) if route.is_cancelled else http.client.HTTPResponse
    connection.response_class = cast(type[http.client.HTTPResponse], reader)
    with connection.getresponse() as response:
        return Reply(response.status, response.read(), response.headers)


class _CancellableResponse(http.client.HTTPResponse):
    def __init__(self, sock: socket.socket, *arguments: Any, route: _Route, timeout: float, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self.fp = io.BufferedReader(_CancellableReader(sock, self.fp, route, timeout))


class _CancellableReader(io.RawIOBase):
    """Reads from a socket in short steps. `file` keeps the socket open until the reply has been read."""

    def __init__(self, sock: socket.socket, file: io.IOBase, route: _Route, timeout: float) -> None:
        self._sock, self._file, self._route, self._timeout = sock, file, route, timeout
        sock.settimeout(CANCEL_SECONDS)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        end = now() + self._timeout
        while True:
            self._route.check_cancelled()
            try:
                return self._sock.recv_into(buffer)
            except TimeoutError:
                if now() >= end:
                    raise

    def close(self) -> None:
        self._file.close()
        super().close()


@contextmanager
def _using(route: _Route) -> Iterator[None]:
    previous = _route.set(route)
    try:
        yield
    finally:
        _route.reset(previous)


def _until_cancelled(results: Iterator[T]) -> Iterator[T]:
    with suppress(Cancelled):
        yield from results


def _peer(sock: socket.socket) -> str:
    with suppress(OSError):
        host, port = sock.getpeername()[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return ""


def _lacks_keep_ttl(error: NotExecuted) -> bool:
    """Release 0.1.8 rejects the parameter as unknown."""
    return error.code in ("invalid_request", "upgrade_required")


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
    return math.inf if seconds is None else now() + seconds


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
        if parts.hostname and parts.netloc == address and parts.port and not set(address) & set(" @"):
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


def _path(route: str, key: Key) -> str:
    return f"/v1/{route}/{quote(to_bytes(key), safe='')}"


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
