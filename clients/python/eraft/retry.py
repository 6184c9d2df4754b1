"""The errors, the clocks and the retry policy that the HTTP and gRPC clients share."""

import random
import time
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

# The cluster remembers an idempotency key for 10 minutes. A pause between the last check of a write's age and its sending lasts at most
# 2 minutes, after which a node closes the idle connection. One more minute is for the write's execution.
REPEAT_SECONDS = 7 * 60

T = TypeVar("T")


class NotExecuted(Exception):
    """eraft returned an error code that proves that the request changed nothing."""

    def __init__(self, code: str, detail: str, temporary: bool) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.temporary = temporary

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, str(self).removeprefix(f"{self.code}: "), self.temporary)


class Cancelled(NotExecuted):
    """A call that was waiting has been ended by its `cancel` event, or by the client's `close`."""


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


class TooOld(Unknown):
    """The cluster may forget the write's idempotency key before a further attempt arrives."""


def now() -> float:
    """Reads a clock that keeps running while the machine is suspended, which `time.monotonic` does not on Linux and macOS."""
    clock = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    return time.monotonic() if clock is None else time.clock_gettime(clock)


class Moment(NamedTuple):
    """A time on two clocks. The wall clock can be set back, but it alone shows that a virtual machine was saved and restored."""

    steady: float
    wall: float

    @staticmethod
    def now() -> "Moment":
        return Moment(now(), time.time())

    def age(self) -> float:
        return max(now() - self.steady, time.time() - self.wall)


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
