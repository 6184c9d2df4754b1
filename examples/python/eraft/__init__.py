"""A client for eraft, with failover, safe retries, watches, locks and history recording."""

from eraft_history import History
from eraft_http import Client, Event, Lease, Lock, tls_context
from eraft_retry import Cancelled, NotExecuted, Unknown
from eraft_types import Compare, Item, Op, Result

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
