"""The errors of a call, which say whether it may have taken effect."""

from collections.abc import Callable
from typing import Any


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


def is_final(error: NotExecuted | Unknown, curable: str = "") -> bool:
    return isinstance(error, NotExecuted) and not error.temporary and error.code != curable
