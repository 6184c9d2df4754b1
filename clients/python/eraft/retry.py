"""The retry policy for writes with idempotency keys. A client with another transport, such as gRPC, can use it too."""

import random
import time
from collections.abc import Callable
from typing import TypeVar

from ._clock import Moment
from ._errors import NotExecuted, NotSent, TooOld, Unknown

__all__ = ["Moment", "retry"]

# The cluster remembers an idempotency key for 10 minutes. A pause between the last check of a write's age and its sending lasts at most
# 2 minutes, after which a node closes the idle connection. One more minute is for the write's execution.
REPEAT_SECONDS = 7 * 60

T = TypeVar("T")


def check_age(began: Moment | None) -> None:
    """Raises `TooOld` if a write that was created at `began` must no longer be sent. None stands for a read."""
    if began and began.age() >= REPEAT_SECONDS:
        raise TooOld(f"the write is too old to be repeated safely: it was created {began.age():.0f} s ago")


def retry(attempt: Callable[[], T], seconds: float, began: Moment | None, min_attempts: int = 1) -> T:
    """Calls `attempt` until it returns, fails permanently, or `seconds` have passed and `min_attempts` were made.

    `began` is the time at which a write was created, or None for a read. All attempts of a write must have the same idempotency key.
    """
    deadline = time.monotonic() + seconds
    pause = 0.02
    unknown = rejection = None
    while True:
        min_attempts -= 1
        try:
            check_age(began)
            return attempt()
        except TooOld as error:
            raise (error if unknown else rejection or error) from unknown
        except Unknown as error:
            if began and not isinstance(error, NotSent):
                unknown = error
            if min_attempts <= 0 and time.monotonic() > deadline:
                raise unknown or error
        except NotExecuted as error:
            rejection = error
            if not error.temporary or (min_attempts <= 0 and time.monotonic() > deadline):
                # A rejected retry says nothing about an earlier write whose outcome is unknown.
                raise unknown or error
        time.sleep(random.uniform(pause / 2, pause))
        pause = min(2 * pause, 0.5)
