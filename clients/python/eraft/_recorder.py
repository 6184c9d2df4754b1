"""Records a client's calls in a history."""

import os
import time
from collections.abc import Callable, Hashable, Sequence

from ._history import Fields, History
from ._types import Compare, Item, Op, Result, to_bytes

# The cluster remembers an idempotency key for longer than this.
_REMEMBERED_SECONDS = 8 * 60


class Recorder:
    """Records a client's calls in the `kv` model, with one operation for each key that a call reads or writes."""

    def __init__(self, path: str | os.PathLike[str], read: Callable[[bytes], Item | None]) -> None:
        self._history = History(path, "kv", initial_from_reads=True, expiry=True)
        self._read = read
        self._known: set[bytes] = set()
        self._acknowledged: dict[int, float] = {}

    def begin(self, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> "Call":
        for key in (to_bytes(op.key) for op in (*then, *otherwise)):
            if key not in self._known:
                self._record_first_read(key)
                self._known.add(key)
        return Call(self._history, compare, then, otherwise)

    def _record_first_read(self, key: bytes) -> None:
        process = self._history.invoke({"f": "get", "key": key})
        try:
            item = self._read(key)
        except Exception as error:
            self._history.complete(process, {"type": "fail", "error": str(error)})
            raise
        f = "get-expiring" if item and _expires(item) else "get"
        self._history.complete(process, {"type": "ok", "f": f, "value": item and item.value})

    def begin_repeatable(
        self, request: Hashable, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]
    ) -> "Call | None":
        """Begins a write with the caller's idempotency key. The write may have taken effect before this call, in any process."""
        began, identity = time.time(), hash(request)
        if began - self._acknowledged.get(identity, 0) < _REMEMBERED_SECONDS:
            # The one execution is already recorded.
            return None
        call, before = self.begin(compare, then, otherwise), None
        if not compare and len(then) == 1 and then[0].op == "put":
            try:
                before = self._read(to_bytes(then[0].key))
            except Exception as error:
                call.end(error)
                raise

        def is_new(result: Result) -> bool:
            self._acknowledged[identity] = began
            # A put with a later version took effect during this call. Two calls may both record it, which changes no value.
            written = result.results[0] if before else None
            return bool(before and written and written.version > before.version)

        call.is_new = is_new
        return call


_NOT_EXECUTED = {"type": "fail", "error": "the transaction took its other branch"}


class Call:
    """The pending operations of one call. They stay pending while its outcome is unknown, because it may be repeated."""

    def __init__(self, history: History, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> None:
        self._history = history
        self.is_new: Callable[[Result], bool] = lambda _: True
        self._has_one_condition = len(compare) == 1
        self._pending: list[tuple[int, Callable[[Result], Fields]]] = []
        expected = _swap_condition(compare, then, otherwise)
        for succeeded, branch in ((True, then), (False, otherwise)):
            for position, op in enumerate(branch):
                self._invoke(op, succeeded, position, expected)

    def _invoke(self, op: Op, succeeded: bool, position: int, expected: Fields | None) -> None:
        def completion(result: Result) -> Fields:
            if expected and (result.succeeded or self._has_one_condition):
                return {"type": "ok", "swapped": result.succeeded}
            if result.succeeded != succeeded:
                return _NOT_EXECUTED
            if op.op == "get":
                item = result.results[position]
                return {"type": "ok", "value": item and item.value}
            return {"type": "ok", "deleted": result.results[position] is not None} if op.op == "delete" else {"type": "ok"}

        f = ("cas" if expected else op.op) + ("-expiring" if op.op == "put" and _expires(op) else "")
        value = {"value": op.value or b""} if op.op in ("put", "append") else {}
        self._pending.append((self._history.invoke({"f": f, "key": to_bytes(op.key), **value, **(expected or {})}), completion))

    def end(self, outcome: Result | Exception) -> None:
        """Records a result, or an error that proves that nothing was executed."""
        pending, self._pending = self._pending, []
        for process, completion in pending:
            if not isinstance(outcome, Result):
                self._history.complete(process, {"type": "fail", "error": str(outcome)})
            else:
                self._history.complete(process, completion(outcome) if self.is_new(outcome) else {"type": "info"})

    def end_unknown(self) -> None:
        """Records that the operations which are still pending may take effect at any time."""
        pending, self._pending = self._pending, []
        for process, _completion in pending:
            self._history.complete(process, {"type": "info"})


def _expires(it: Item | Op) -> bool:
    return it.lease is not None or it.ttl_ms is not None


def _swap_condition(compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> Fields | None:
    """Returns the field `expected` of a `cas`, if the transaction is one."""
    if not compare or len(then) != 1 or otherwise:
        return None
    condition, op = compare[0], then[0]
    compares_value = condition.value is not None or condition.exists is False
    if op.op != "put" or to_bytes(op.key) != to_bytes(condition.key) or not compares_value:
        return None
    return {"expected": condition.value}
