"""Records a client's requests and replies as they are. The checker works out what they promise."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from ._errors import NotExecuted
from ._history import Fields, History
from ._types import Compare, Item, Key, Op, Result, to_bytes
from ._wire import set_fields


class Recorder:
    """Records nothing if `path` is None."""

    def __init__(self, path: str | os.PathLike[str] | None, read: Callable[[bytes], Item | None]) -> None:
        self._history = None if path is None else History(path, "kv", calls=True)
        self._read = read
        self._known: set[bytes] = set()

    def transaction(
        self,
        compare: Sequence[Compare],
        then: Sequence[Op],
        otherwise: Sequence[Op],
        idempotency_key: str | None,
        is_fresh: bool,
        is_plain: bool,
    ) -> Callable[[Result | NotExecuted], None]:
        """Returns the function that records the outcome. The call stays pending while that is unknown, because it may be repeated."""
        if not self._history:
            return lambda _: None
        parts: dict[str, Sequence[Compare | Op]] = {"compare": compare, "then": then, "else": otherwise}
        if idempotency_key and not is_fresh:
            # A put with a higher version than this read's cannot be a repetition from before the recording.
            self._known.difference_update([to_bytes(op.key) for op in then if op.op == "put"][:1])
        for part in parts.values():
            for element in part:
                self.read_first(element.key)
        request: Fields = {name: [*map(set_fields, part)] for name, part in parts.items()}
        if idempotency_key:
            request |= {"idempotency_key": idempotency_key, "fresh": is_fresh, "plain": is_plain}
        return self._invoke(self._history, {name: it for name, it in request.items() if it}, len(then), len(otherwise))

    def read_first(self, key: Key) -> None:
        """Records the state of a key that this client has not used before."""
        key = to_bytes(key)
        if self._history and key not in self._known:
            end = self._invoke(self._history, {"then": [set_fields(Op("get", key))]}, 1, 0)
            try:
                end(Result(True, [self._read(key)]))
            except NotExecuted as error:
                end(error)
                raise
            self._known.add(key)

    @staticmethod
    def _invoke(history: History, request: Fields, then: int, otherwise: int) -> Callable[[Result | NotExecuted], None]:
        pending = [history.invoke({"f": "transact", **request})]

        def end(outcome: Result | NotExecuted) -> None:
            if isinstance(outcome, NotExecuted):
                fields = _failure(outcome)
            else:
                items = outcome.results[: then if outcome.succeeded else otherwise]
                results = [item and {name: it for name, it in vars(item).items() if it not in (None, 0)} for item in items]
                fields = {"type": "ok", "succeeded": outcome.succeeded, "results": results}
            # Each retry of a call gets its result, but only the first completes it.
            with suppress(IndexError):
                history.complete(pending.pop(), fields)

        return end

    @contextmanager
    def lease_call(self, f: str, **arguments: Any) -> Iterator[Fields]:
        """Records the block as a call that concerns a lease. Put its result into the yielded dictionary.

        These requests have no idempotency key, so a rejection may follow an attempt that took effect.
        """
        result: Fields = {"type": "ok"}
        process = self._history.invoke({"f": f, **arguments}) if self._history else None
        try:
            yield result
        except BaseException as error:
            result = {"type": "info", "error": str(error)}
            if isinstance(error, NotExecuted) and error.code == "lease_not_found":
                result = _failure(error)
            raise
        finally:
            if self._history and process is not None:
                self._history.complete(process, result)


def _failure(error: NotExecuted) -> Fields:
    return {"type": "fail", "code": error.code, "error": str(error)}
