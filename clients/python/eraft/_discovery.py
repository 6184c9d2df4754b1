"""The background refresh of the addresses that idle clients have learned."""

import os
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING
from weakref import WeakSet

if TYPE_CHECKING:
    from ._client import Client

# An idle client asks for the members' addresses after this time.
FOLLOW_SECONDS = 5


class _Follower:
    """One thread that keeps the addresses of all idle clients current."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._clients: WeakSet[Client] = WeakSet()
        self._mutex, self._is_running = threading.RLock(), False

    def add(self, client: "Client") -> None:
        with self._mutex:
            # A reply to this thread must not revive a client that was closed meanwhile.
            if threading.current_thread().name != "eraft-addresses":
                self._clients.add(client)
            if not self._is_running:
                with suppress(RuntimeError):
                    threading.Thread(target=self._run, name="eraft-addresses", daemon=True).start()
                    self._is_running = True

    def remove(self, client: "Client") -> None:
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


follower = _Follower()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=follower.reset)
