"""The addresses of a cluster's nodes, their health, and the idle connections to them."""

import http.client
import math
import os
import selectors
from contextlib import suppress
from urllib.parse import urlsplit

from ._clock import now
from ._wire import Headers, Reply

# Polls leave out an address for this long after it has failed.
AVOID_SECONDS = 30
# A connection is not reused after this time, because a node closes it after twice as long.
IDLE_SECONDS = 60
# The members' addresses come with a reply at most this often.
DISCOVER_SECONDS = 0.2
# A learned address is dropped once the nodes have not named it for this long.
FORGET_SECONDS = 60


class Node:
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

    def is_skipped(self) -> bool:
        """Whether requests leave the address to the background refresh."""
        return self.is_untried() and self.has_failed_recently()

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


class Cluster:
    """The ID and the addresses of a client's cluster. Threads need no mutex, because a lost change is learned again."""

    def __init__(self, addresses: list[str]) -> None:
        self.given = [Node(address) for address in addresses]
        self.nodes = self.given
        # The node at which the next request starts.
        self.current = self.given[0]
        self.id: str | None = None
        self.heard_at = -math.inf

    def others(self, node: Node) -> list[Node]:
        """Returns the nodes after `node`, and then those before it."""
        nodes = self.nodes
        position = nodes.index(node) if node in nodes else len(nodes)
        return nodes[position + 1 :] + nodes[:position]

    def after_failure(self, node: Node) -> Node:
        return next((it for it in self.others(node) if not it.is_skipped()), node)

    def after_poll(self, node: Node) -> Node:
        """A poll without a result may come from a partitioned node, so the next one goes elsewhere."""
        return next((it for it in self.others(node) if not it.is_untried() and not it.has_failed_recently()), node)

    def headers(self) -> Headers:
        asks = now() - self.heard_at >= DISCOVER_SECONDS
        return ({"Eraft-Cluster": self.id} if self.id else {}) | ({"Eraft-Discover": "true"} if asks else {})

    def learn(self, node: Node, peer: str, reply: Reply) -> bool:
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
                learned.setdefault(checked_address(address), Node(address, is_learned=True)).named_at = heard_at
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


def checked_address(address: str) -> str:
    with suppress(ValueError):
        parts = urlsplit(f"//{address}")
        if parts.hostname and parts.netloc == address and parts.port and not set(address) & set(" @"):
            return address
    raise ValueError(f"{address!r} is not a valid address; expected HOST:PORT, such as 127.0.0.1:5001")
