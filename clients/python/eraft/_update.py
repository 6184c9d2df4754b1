"""The read-modify-write loop of `Client.update`, which keeps a key's deadline."""

import math
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from ._clock import now
from ._errors import NotExecuted, Unknown
from ._types import Item, Result, Ttl, has_value, to_value
from ._wire import key_path

if TYPE_CHECKING:
    from ._client import Client

# A cluster that cannot keep a key's deadline is asked again after this time.
UPGRADE_SECONDS = 10
# On such a cluster, a deadline that has moved by less counts as the same one.
DRIFT_SECONDS = 0.25
DEADLINES_MAX = 4096

T = TypeVar("T")


class _Deadline(NamedTuple):
    """The time at which a key expires, and the version of the client's last update of it."""

    at: float
    created: int
    version: int = 0


class Deadlines:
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


class Update:
    """The progress of one `update`. All its errors continue from here, so a new write starts only once the last one had no effect."""

    def __init__(self, client: "Client", key: bytes, change: Callable[[bytes | None], bytes], ttl: Ttl | None, lease: str | None) -> None:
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
                self._keeps_ttl = True
            else:
                self._deadline = deadlines.of(self._key, old, sent, received)
        self._value = to_value(self._change(old.value if old else None))
        if self._deadline:
            ttl = max(0.001, round(self._deadline.at - now(), 3))
        # An equal value may belong to another holder's lease, so the version is compared too.
        expected, version = has_value(self._key, old.value if old else None), old.version if old else None
        return self._client._prepare_put(self._key, self._value, ttl, self._lease, None, expected, version, self._keeps_ttl)

    def _ask_for_support(self) -> None:
        """Sends `keep_ttl` with conditions that contradict each other.

        A real write's rejection can follow a lost reply, and then proves nothing.
        """
        try:
            self._client._request("PUT", key_path("kv", self._key) + "?keep_ttl=true&if_version=0", b"", {"If-Match": "*"})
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


def _lacks_keep_ttl(error: NotExecuted) -> bool:
    """Release 0.1.8 rejects the parameter as unknown."""
    return error.code in ("invalid_request", "upgrade_required")
