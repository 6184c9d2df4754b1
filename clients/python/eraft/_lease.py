"""Leases and locks, and their renewal in the background."""

import math
import os
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING
from weakref import WeakSet

from ._clock import now
from ._cluster import Node
from ._errors import NotExecuted, Unknown
from ._route import ATTEMPT_SECONDS, FIRST_ATTEMPT_SECONDS, Route
from ._types import Compare, Key
from ._wire import key_path, key_result

if TYPE_CHECKING:
    from ._client import Client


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


class Keeper:
    """Renews a lease. A renewal that is late stays in flight while the next address is tried, so neither a hung node nor a slow one
    uses up the time to live."""

    def __init__(self, client: "Client", lease: str, ttl: float, grant: Route) -> None:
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

    def _trust(self, route: Route) -> None:
        """Extends the lease from the time at which a grant or a renewal was sent."""
        self.lease.valid_until, self.lease._wall_valid_until = route.sent.steady + self._trusted, route.sent.wall + self._trusted
        self.node, self._due = route.node, route.sent.steady + self._ttl / 5
        # The node of the latest renewal, unless that has succeeded.
        self._late: Node | None = None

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

    def _wait_until_due(self) -> Route | None:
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
                    return Route(self.node, min(self._trusted, ATTEMPT_SECONDS))
                wake = self._due if self.lease.lost.is_set() else min(self._due, self.lease.valid_until)
                # The timeout of `wait` does not count the time for which the machine is suspended.
                self._changed.wait(min(wake - now(), 1))

    def _renew(self, route: Route) -> None:
        try:
            self._client._renew(self.lease.id, lambda path: self._client._attempt_on(route, "POST", path, None, {}, 0))
            with self._changed:
                self._check_time()
                if not self._has_ended and route.sent.steady + self._trusted > self.lease.valid_until:
                    self._trust(route)
            if held := self.held:
                # A lock's key can be deleted while its lease lives.
                item = key_result(self._client._attempt_on(route, "GET", key_path("kv", held[0]) + "?versions", None, {}, 0)).results[0]
                if item is None or item.created != held[1]:
                    self.stop()
        except (NotExecuted, Unknown, OSError) as error:
            if isinstance(error, NotExecuted) and error.code == "lease_not_found":
                self.stop()


def _disown_leases() -> None:
    """A forked child has no thread that renews its parent's leases, so it would never learn of their loss."""
    for keeper in _keepers:
        # A thread of the parent may have held the event's mutex.
        threading.Event.__init__(keeper.lease.lost)
        keeper.lease.valid_until = -math.inf
        keeper.lease.lost.set()


_keepers: WeakSet[Keeper] = WeakSet()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_leases)
