"""The state that a request carries from one attempt to the next."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from ._clock import Moment
from ._cluster import Node
from ._errors import Cancelled

# A node that is silent is left after this time. Each timeout doubles the next attempt's, in case the cluster is only slow.
FIRST_ATTEMPT_SECONDS = 2
# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15

IsCancelled = Callable[[], bool]


@dataclass
class Route:
    """The node of a request's next attempt, the silence that this attempt tolerates, and the start of the last attempt."""

    node: Node
    timeout: float = FIRST_ATTEMPT_SECONDS
    sent: Moment = field(default_factory=Moment.now)
    # The time at which a write was created.
    began: Moment | None = None
    is_cancelled: IsCancelled | None = None

    def check_cancelled(self) -> None:
        if self.is_cancelled and self.is_cancelled():
            raise Cancelled("cancelled", "the call's cancel event was set, or the client was closed", temporary=False)


# Subclasses override `attempt`, so its signature is fixed.
current_route: ContextVar[Route] = ContextVar("route")


@contextmanager
def using_route(route: Route) -> Iterator[None]:
    previous = current_route.set(route)
    try:
        yield
    finally:
        current_route.reset(previous)
