"""The errors and the retry policy that the HTTP and gRPC example clients share."""

import random
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


class NotExecuted(Exception):
    """eraft returned an error code that proves that the request changed nothing."""

    def __init__(self, code: str, detail: str, temporary: bool) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.temporary = temporary


class Unknown(Exception):
    """The request may have taken effect, or may still take effect."""


def retry(attempt: Callable[[], T], seconds: float) -> T:
    """Calls `attempt` until it returns, fails permanently, or `seconds` have passed.

    All attempts of a write must have the same idempotency key, and `seconds` must be well below 10 minutes.
    """
    deadline = time.monotonic() + seconds
    pause = 0.02
    unknown = None
    while True:
        try:
            return attempt()
        except Unknown as error:
            unknown = error
            if time.monotonic() > deadline:
                raise
        except NotExecuted as error:
            if not error.temporary or time.monotonic() > deadline:
                # A rejected retry says nothing about an earlier attempt whose outcome is unknown.
                raise unknown or error
        time.sleep(random.uniform(pause / 2, pause))
        pause = min(2 * pause, 0.5)
