"""The client's calls, and the failover of their requests."""

import http.client
import json
import logging
import math
import os
import ssl
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, TypeVar
from urllib.parse import urlencode

from ._clock import Moment, now
from ._cluster import Cluster, Node, checked_address
from ._discovery import FOLLOW_SECONDS, follower
from ._errors import Cancelled, NotExecuted, NotSent, TooOld, Unknown, is_final
from ._lease import Keeper, Lease, Lock
from ._recorder import Recorder
from ._route import (
    ATTEMPT_SECONDS,
    FIRST_ATTEMPT_SECONDS,
    IsCancelled,
    Route,
    current_route,
    using_route,
)
from ._tls import TlsFiles, is_tls_rejection
from ._transport import PIECE_BYTES, exchange, peer_address
from ._types import (
    Compare,
    Event,
    Item,
    Key,
    Op,
    PutKeepingTtl,
    Result,
    Ttl,
    has_value,
    to_bytes,
    to_value,
)
from ._update import Deadlines, Update
from ._wire import (
    Headers,
    Reply,
    decode,
    encode,
    etag,
    idempotency_header,
    key_path,
    key_result,
    transaction_result,
)
from .retry import REPEAT_SECONDS, retry

# Longer than a partitioned node needs to notice its isolation.
POLL_SECONDS = 30
# With several addresses, short polls take turns instead, so that a hung or partitioned node delays an event only briefly.
TURN_SECONDS = 3
# A poll without events proves nothing, so a mirror also reads from the leaders this often.
CONFIRM_SECONDS = 10
# A mirror outlasts an outage of this length even if the time for retries is shorter.
STALE_SECONDS = 20
# Up to this size, a put with the caller's idempotency key is sent as a transaction, whose version tells the checker whether the write
# is new. The request must be the same without a recorder, because any process may repeat it.
VERSIONED_PUT_BYTES = 64 << 10

Element = TypeVar("Element", Compare, Op)
R = TypeVar("R")
T = TypeVar("T")
log = logging.getLogger("eraft")
_FUTILE = "the outcome stays unknown, and further retries cannot help, because this one was rejected permanently"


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
        addresses = [checked_address(it.strip()) for it in (address.split(",") if isinstance(address, str) else address)]
        if not addresses:
            raise ValueError("the list of addresses is empty; give the HOST:PORT of at least one node")
        if tls and not isinstance(tls, ssl.SSLContext):
            raise TypeError(f"tls must be an ssl.SSLContext, not {type(tls).__name__}; pass tls=tls_context(ca, cert, key)")
        self.address = ",".join(addresses)
        self.retry_seconds = retry_seconds
        self._tls = tls
        self._cluster = Cluster(addresses)
        self._poll_seconds = POLL_SECONDS if len(addresses) == 1 else TURN_SECONDS
        self._deadlines = Deadlines()
        self._closes = 0
        self._recorder = Recorder(history, self._read_for_history)

    @property
    def addresses(self) -> list[str]:
        """The given addresses, and then the learned ones."""
        return [node.address for node in self._cluster.nodes]

    def close(self) -> None:
        """Cancels all waits, watches, mirrors and waiters for locks, and closes the idle connections.

        Held leases and locks last until the end of their blocks. The client stays usable.
        """
        self._closes += 1
        follower.remove(self)
        for node in self._cluster.nodes:
            node.close_idle()

    def get(self, key: Key) -> bytes | None:
        """Returns the value, or None if the key does not exist."""
        read = partial(self._execute, "GET", key_path("kv", key), then=[Op("get", key)])
        return _then(read, lambda result: result.results[0].value if result.results[0] else None)

    def get_item(self, key: Key) -> Item | None:
        """Like `get`, but also returns the key's version."""
        return _then(partial(self._execute, "GET", key_path("kv", key) + "?versions", then=[Op("get", key)]), _first_item)

    def scan(self, prefix: Key) -> Iterator[tuple[bytes, Item]]:
        """Yields the keys that start with `prefix`, in order. A scan is not a snapshot."""
        return self._scan(to_bytes(prefix))

    def wait(self, key: Key, known: bytes | None, seconds: float | None, *, cancel: threading.Event | None = None) -> bytes | None:
        """Returns the value as soon as it differs from `known`, or `known` after `seconds`. None is a missing key.

        In an outage, the call fails once `seconds` and a further 2 s have passed, and each address has been tried.
        Raises `Cancelled` once `cancel` is set or the client is closed.
        """
        key, known = to_bytes(key), None if known is None else to_value(known)
        headers = {} if known is None else {"If-None-Match": etag(known)}
        end, route = _deadline(seconds), self._route(self._cancellation(cancel))
        while True:
            wait = max(0, min(self._poll_seconds, end - now()))
            path = f"{key_path('kv', key)}?wait={round(wait * 1000)}ms"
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
        _then(partial(self._execute, "POST", key_path("append", key), value, idempotency_key, then=[op]), lambda _: None)

    def delete(self, key: Key, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the key existed."""
        write = partial(self._execute, "DELETE", key_path("kv", key), None, idempotency_key, then=[Op("delete", key)])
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
        return _then(self._prepare_put(key, value, ttl, lease, idempotency_key, has_value(key, expected)), _succeeded)

    def update(self, key: Key, change: Callable[[bytes | None], bytes], *, ttl: Ttl | None = None, lease: str | None = None) -> bytes:
        """Atomically replaces the value with `change(value)`, and returns the new one. `change` runs again after a conflict.

        The key keeps its deadline, unless `ttl` or `lease` is given. Raises `NotExecuted` with the code "condition_failed" if the key
        has a lease other than `lease`, or loses that lease during the call.
        """
        return Update(self, to_bytes(key), change, ttl, lease).run()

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
        request = {"compare": [*map(encode, compare)], "then": [*map(encode, then)], "else": [*map(encode, otherwise)]}
        return self._execute("POST", "/v1/txn", json.dumps(request).encode(), idempotency_key, None, compare, then, otherwise)

    def grant(self, ttl: Ttl, key: Key | None = None) -> str:
        """Returns a new lease, which ends once it has not been renewed for `ttl` seconds. It is stored in the shard of `key`."""
        return self._grant(_seconds(ttl), key, self._route())

    def renew(self, lease: str) -> None:
        """Raises `NotExecuted` with the code "lease_not_found" if the lease has ended."""
        self._renew(lease, partial(self._request, "POST"))

    def revoke(self, lease: str) -> None:
        """Ends the lease and deletes its keys."""
        self._revoke(lease, self._route())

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
                    if is_final(error, "lease_not_found"):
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

    def _route(self, is_cancelled: IsCancelled | None = None) -> Route:
        return Route(self._cluster.current, is_cancelled=is_cancelled)

    def _cancellation(self, cancel: threading.Event | None) -> IsCancelled:
        closes = self._closes
        return lambda: self._closes != closes or bool(cancel and cancel.is_set())

    def _scan(self, prefix: bytes, is_cancelled: IsCancelled | None = None) -> Iterator[tuple[bytes, Item]]:
        after = ""
        while after is not None:
            query = urlencode({"prefix": prefix, "after": after, "versions": "true"})
            page = json.loads(self._request("GET", f"/v1/kv?{query}", route=self._route(is_cancelled)).body)
            for item in map(decode, page["items"]):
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
            yield [Event(it["key"], it["version"], it.get("value")) for it in map(decode, batch["events"])], cursor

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
                if shown is None or is_final(error, "events_gone"):
                    raise
                if not is_final(error):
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

    def _grant(self, ttl: float, key: Key | None, route: Route, end: float = math.inf) -> str:
        query = urlencode({"ttl": ttl} if key is None else {"ttl": ttl, "key": to_bytes(key)})
        with self._recorder.lease_call("grant") as recorded:
            recorded |= _promise(self._request("POST", f"/v1/leases?{query}", route=route, end=end, tries_all=end < math.inf))
        return str(recorded["lease"])

    def _renew(self, lease: str, post: Callable[[str], Reply]) -> None:
        path = key_path("leases", lease) + "/renew"
        with self._recorder.lease_call("renew", lease=lease) as recorded:
            recorded |= _promise(post(path))

    def _revoke(self, lease: str, route: Route, end: float = math.inf) -> None:
        path = key_path("leases", lease)
        with self._recorder.lease_call("revoke", lease=lease):
            self._request("DELETE", path, route=route, end=end)

    @contextmanager
    def _kept_lease(self, ttl: Ttl, key: Key | None, end: float = math.inf, is_cancelled: IsCancelled | None = None) -> Iterator["Keeper"]:
        route, ttl = self._route(is_cancelled), _seconds(ttl)
        keeper = Keeper(self, self._grant(ttl, key, route, end), ttl, route)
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
                with suppress(NotExecuted, Unknown, OSError):
                    self._revoke(lease.id, Route(keeper.node), expiry)

    def _acquire(self, key: Key, value: bytes, lease: Lease, end: float, is_cancelled: IsCancelled) -> int | None:
        """Returns the fencing token, or None if the time is up or the lease is lost."""
        route = self._route(is_cancelled)
        with using_route(route):
            self._recorder.read_first(key)
        # The cluster also hands the lock over between two polls, so one recorded call spans them all.
        with self._recorder.lease_call("lock", key=key, value=value, lease=lease.id) as recorded:
            recorded["type"] = "info"
            while True:
                wait = max(0, min(self._poll_seconds, end - now()))
                path = f"{key_path('locks', key)}?lease={lease.id}&wait={round(wait * 1000)}ms"
                token: int | None = json.loads(self._request("POST", path, value, None, wait, route, end, tries_all=True).body)["token"]
                if token:
                    recorded |= {"type": "ok", "token": token}
                    break
                route.check_cancelled()
                if lease.lost.is_set() or not lease.is_alive() or now() >= end:
                    return None
                route.node = self._cluster.after_poll(route.node)
        route.check_cancelled()
        return None if lease.lost.is_set() or not lease.is_alive() else token

    def _read_for_history(self, key: bytes) -> Item | None:
        route = self._route(current_route.get(self._route()).is_cancelled)
        try:
            return key_result(self._request("GET", key_path("kv", key) + "?versions", route=route)).results[0]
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
        """With `keeps_ttl`, the server keeps the key's deadline."""
        ttl = None if ttl is None else _seconds(ttl)
        op = (PutKeepingTtl if keeps_ttl else Op)("put", key, to_value(value), lease, None if ttl is None else round(ttl * 1000))
        compare, condition = [], {}
        if expected:
            compare.append(expected)
            condition = {"If-None-Match": "*"} if expected.value is None else {"If-Match": etag(expected.value)}
        if version is not None:
            compare.append(Compare(key, version=version))
        parameters = {**({"keep_ttl": "true"} if keeps_ttl else {"ttl": ttl}), "lease": lease, "if_version": version}
        query = urlencode({name: it for name, it in parameters.items() if it is not None})
        return self._prepare("PUT", key_path("kv", key) + (query and f"?{query}"), op.value, idempotency_key, condition, compare, [op])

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
        headers = {"Idempotency-Key": idempotency_header(key), **(condition or {})} if is_write else {}
        # The store executes a write with parameters as a transaction, and keeps the idempotency keys of other writes apart.
        is_plain = path != "/v1/txn" and "?" not in path
        record = self._recorder.transaction(compare, then, otherwise, key if is_write else None, idempotency_key is None, is_plain)
        began = Moment.now() if is_write else None
        was_sent = False

        def send() -> Result:
            nonlocal was_sent
            is_repetition, was_sent = was_sent, True
            try:
                reply = self._request(method, path, body, headers, route=Route(self._cluster.current, began=began))
            except (NotExecuted, Unknown) as error:
                if not (is_repetition and is_write) and isinstance(error, NotExecuted):
                    record(error)
                    raise
                # The rejection says nothing about the earlier attempts, and further ones would get it too.
                is_futile = is_final(error)
                unknown = Unknown(f"{_FUTILE}: {error}" if is_futile else str(error))
                unknown.idempotency_key = key if is_write else None
                unknown.repeat = None if is_futile or (began and began.age() >= REPEAT_SECONDS) else send
                raise unknown from error
            result = transaction_result(reply) if path == "/v1/txn" else key_result(reply)
            record(result)
            return result

        return send

    def _request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Headers | None = None,
        wait: float = 0,
        route: Route | None = None,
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
        rejected: dict[Node, NotExecuted] = {}

        def attempt() -> Reply:
            own.check_cancelled()
            node = own.node
            try:
                return self._attempt_on(own, method, path, body, headers or {}, wait)
            except TooOld:
                raise
            except (NotExecuted, Unknown) as error:
                if isinstance(error, NotExecuted) and not error.temporary and error.code in ("tls_failed", "wrong_cluster"):
                    # One address may have a bad certificate or a foreign node. If all fail, the client's settings are wrong.
                    rejected[node] = error
                    error.temporary = any(it not in rejected and not it.is_skipped() for it in cluster.nodes)
                if not is_final(error):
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

    def _attempt_on(self, route: Route, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        route.sent = Moment.now()
        with using_route(route):
            return self.attempt(method, path, body, headers, wait)

    def _connect(self, route: Route) -> http.client.HTTPConnection:
        node, tls = route.node, self._tls.current() if isinstance(self._tls, TlsFiles) else self._tls
        connection = http.client.HTTPSConnection(node.address, context=tls) if tls else http.client.HTTPConnection(node.address)
        # A connection that opened itself again would bypass the checks.
        connection.timeout, connection.auto_open = route.timeout, 0
        try:
            connection.connect()
            # The address may have passed to a node of another cluster. Older releases ignore the ID in a request, so ask for theirs.
            if node.is_learned:
                found = exchange(connection, route, 0, "GET", "/v1/health", None, {"Eraft-Discover": "true"}).headers.get("Eraft-Cluster")
                if found and found != self._cluster.id:
                    raise NotExecuted("wrong_cluster", f"{node.address} belongs to the cluster {found}, not to {self._cluster.id}", temporary=False)
                if found != self._cluster.id or not connection.sock:
                    raise NotSent(f"{node.address}: the server does not confirm that it belongs to the cluster {self._cluster.id}")
        except BaseException:
            connection.close()
            raise
        return connection

    def _send(self, route: Route, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        node, connection = route.node, None
        try:
            connection = node.take_idle() or self._connect(route)
            peer = peer_address(connection.sock)
            reply = exchange(connection, route, wait, method, path, body, headers | self._cluster.headers())
        except BaseException as error:
            if connection:
                connection.close()
            if isinstance(error, ssl.SSLError) and is_tls_rejection(error):
                raise NotExecuted("tls_failed", f"{node.address}: {error}", temporary=False) from error
            if isinstance(error, OSError | http.client.HTTPException):
                # The cause, such as a firewall that has lost its state, has probably hit the idle connections too.
                node.close_idle()
                raise (Unknown if connection else NotSent)(f"{node.address}: {error!r}") from error
            raise
        node.has_answered = True
        node.keep_idle(connection)
        if self._cluster.learn(node, peer, reply):
            follower.add(self)
        return reply

    def _refresh_addresses(self) -> None:
        """Tries the new addresses, and asks for the members unless a request has just done so."""
        cluster = self._cluster
        for node in (cluster.current, *cluster.others(cluster.current)):
            if node.is_untried() or now() - cluster.heard_at >= FOLLOW_SECONDS:
                try:
                    self._send(Route(node), "GET", "/v1/health", None, {}, 0)
                except (NotExecuted, Unknown):
                    node.failed_at = now()

    def attempt(self, method: str, path: str, body: bytes | None, headers: Headers, wait: float) -> Reply:
        """Sends a request once. Returns the reply if it is a definite result."""
        route = current_route.get(Route(self._cluster.current, ATTEMPT_SECONDS))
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


def _until_cancelled(results: Iterator[T]) -> Iterator[T]:
    with suppress(Cancelled):
        yield from results


def _then(call: Callable[[], R], convert: Callable[[R], T]) -> T:
    """Returns `convert(call())`. After `Unknown`, a retry converts its result too."""
    try:
        result = call()
    except Unknown as error:
        error.repeat = error.repeat and partial(_then, error.repeat, convert)
        raise
    return convert(result)


def _promise(reply: Reply) -> dict[str, Any]:
    """Returns the lease and its time to live, from the reply to a grant or a renewal."""
    fields = json.loads(reply.body)
    return {name: fields[name] for name in ("lease", "ttl_ms")}


def _seconds(ttl: Ttl) -> float:
    return ttl.total_seconds() if isinstance(ttl, timedelta) else ttl


def _deadline(seconds: float | None) -> float:
    return math.inf if seconds is None else now() + seconds


def _with_bytes(element: Element) -> Element:
    return element if element.value is None else replace(element, value=to_value(element.value))


def _first_item(result: Result) -> Item | None:
    return result.results[0]


def _succeeded(result: Result) -> bool:
    return result.succeeded
