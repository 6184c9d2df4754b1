"""A client for eraft, with failover, safe retries, watches, locks and history recording.

It uses the HTTP API and needs only the standard library, so this folder also works when it is copied into a project.

Keys are strings or bytes, and values are bytes. Failed requests are retried at the next address, and each write takes effect at
most once. Threads can share a client.
"""

from ._client import Client
from ._errors import Cancelled, NotExecuted, Unknown
from ._history import History
from ._lease import Lease, Lock
from ._tls import tls_context
from ._types import Compare, Event, Item, Op, Result

__all__ = [
    "Cancelled",
    "Client",
    "Compare",
    "Event",
    "History",
    "Item",
    "Lease",
    "Lock",
    "NotExecuted",
    "Op",
    "Result",
    "Unknown",
    "tls_context",
]
