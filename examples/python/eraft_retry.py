"""The errors and the retry policy that the HTTP and gRPC clients share."""

import random
import time
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")


class NotExecuted(Exception):
    """eraft returned an error code that proves that the request changed nothing."""

    def __init__(self, code: str, detail: str, temporary: bool) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.temporary = temporary

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, str(self).removeprefix(f"{self.code}: "), self.temporary)


class Unknown(Exception):
    """The request may have taken effect, or may still take effect."""

    idempotency_key: str | None = None
    repeat: Callable[[], Any] | None = None

    def retry(self) -> Any:
        """Continues the failed call with the same idempotency key, and returns its result. The write takes effect at most once.

        Raises `Unknown` if the outcome is still unknown. Its `repeat` is None if the call is too old to be repeated, or if
        the retry was rejected permanently.
        """
        if self.repeat is None:
            raise self
        return self.repeat()

    def __reduce__(self) -> tuple[Any, ...]:
        # `repeat` holds connections, which cannot be sent to another process.
        return type(self), self.args, {"idempotency_key": self.idempotency_key}


class NotSent(Unknown):
    """No connection could be opened. Callers get an `Unknown`, as for any other network error."""


def retry(attempt: Callable[[], T], seconds: float, is_write: bool = True, min_attempts: int = 1) -> T:
    """Calls `attempt` until it returns, fails permanently, or `seconds` have passed and `min_attempts` were made.

    All attempts of a write must have the same idempotency key, and `seconds` must be well below 10 minutes.
    """
    deadline = time.monotonic() + seconds
    pause = 0.02
    unknown = None
    while True:
        min_attempts -= 1
        try:
            return attempt()
        except Unknown as error:
            if is_write and not isinstance(error, NotSent):
                unknown = error
            if min_attempts <= 0 and time.monotonic() > deadline:
                raise unknown or error
        except NotExecuted as error:
            if not error.temporary or (min_attempts <= 0 and time.monotonic() > deadline):
                # A rejected retry says nothing about an earlier write whose outcome is unknown.
                raise unknown or error
        time.sleep(random.uniform(pause / 2, pause))
        pause = min(2 * pause, 0.5)
