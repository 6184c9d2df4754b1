"""Records histories for `eraft-check`. Any number of threads and processes on one machine can share a file."""

import json
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import IO, Any

from eraft_types import Compare, Item, Op, Result, to_bytes

if sys.platform != "win32":
    import fcntl

Fields = dict[str, Any]
# The cluster remembers an idempotency key for longer than this.
_REMEMBERED_SECONDS = 8 * 60


class History:
    """A history file. `header` holds further fields of its first line, such as a bank's `accounts`."""

    def __init__(self, path: str | os.PathLike[str], model: str, **header: Any) -> None:
        self._path = os.path.abspath(path)
        self._pid, self._mutex = os.getpid(), threading.Lock()
        self._idle: list[int] = []
        header = {"format": "eraft-history", "version": 1, "model": model, **header}
        with self._locked() as file, open(self._path, "rb") as reader:
            first = reader.readline()
            if not first:
                _append(file, header)
            elif not (first.startswith(b"{") and first.endswith(b"}\n")) or json.loads(first) != json.loads(_line(header)):
                raise ValueError(f"cannot record in {self._path}: it starts with another header; delete it or choose another file")

    @contextmanager
    def operation(self, f: str, arguments: Fields | None = None) -> Iterator[Fields]:
        """Records the block as one operation. Put its results into the yielded dictionary. After an exception, its outcome is unknown."""
        process = self.invoke({"f": f, **(arguments or {})})
        results: Fields = {}
        try:
            yield results
        except BaseException as error:
            self.complete(process, {"type": "info", "error": repr(error)})
            raise
        self.complete(process, {"type": "ok", **results})

    def invoke(self, fields: Fields) -> int:
        """Records an invocation, and returns its process number."""
        with self._locked() as file:
            return self._invoke(file, fields)

    def _invoke(self, file: IO[bytes], fields: Fields) -> int:
        # A line's offset is a number that no other writer of the file can choose.
        process = self._idle.pop() if self._idle else _end_of_lines(file)
        _append(file, {"process": process, "type": "invoke", **fields, "time": time.time_ns()})
        return process

    def _record_first_read(self, key: bytes, read: Callable[[bytes], Item | None]) -> int | None:
        """Returns the process of a pending delete, if the key may expire."""
        with self._locked() as file:
            process, start = self._invoke(file, {"f": "get", "key": key}), _end_of_lines(file)
        try:
            item = read(key)
        except Exception as error:
            self.complete(process, {"type": "fail", "error": str(error)})
            raise
        expires = item and (item.lease or item.ttl_ms)
        with self._locked() as file:
            # The first completed read gives the initial value, and no expiry can be recorded before it. An older value is left out.
            file.seek(start)
            events = map(json.loads, file.read().split(b"\n")[:-1]) if expires else ()
            is_overtaken = any(event["type"] == "ok" and event.get("key") == _text(key) for event in events)
            result = _OVERTAKEN if is_overtaken else {"type": "ok", "key": key, "value": item and item.value}
            _append(file, {"process": process, **result, "time": time.time_ns()})
            self._idle.append(process)
            return self._invoke(file, {"f": "delete", "key": key}) if expires and not is_overtaken else None

    def complete(self, process: int, fields: Fields) -> None:
        """Only logs a failed write, because the operation has happened. It then stays pending, which the checker accepts."""
        try:
            with self._locked() as file:
                _append(file, {"process": process, **fields, "time": time.time_ns()})
                self._idle.append(process)
        except OSError as error:
            logging.getLogger("eraft").error("a result is missing from the history %s: %s", self._path, error)

    @contextmanager
    def _locked(self) -> Iterator[IO[bytes]]:
        if self._pid != os.getpid():
            self._pid, self._mutex, self._idle = os.getpid(), threading.Lock(), []
        with self._mutex, open(self._path, "a+b", buffering=0) as file:
            if sys.platform == "win32":
                yield file
                return
            fcntl.flock(file, fcntl.LOCK_EX)
            try:
                yield file
            finally:
                # Closing is not enough, because a child that was forked meanwhile shares the lock.
                fcntl.flock(file, fcntl.LOCK_UN)


class Recorder:
    """Records a client's calls in the `kv` model, with one operation for each key that a call reads or writes."""

    def __init__(self, path: str | os.PathLike[str], read: Callable[[bytes], Item | None]) -> None:
        self._history = History(path, "kv", initial_from_reads=True)
        self._read = read
        self._known: set[bytes] = set()
        self._expiries = _Expiries()
        self._acknowledged: dict[int, float] = {}

    def begin(self, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> "Call":
        for key in (to_bytes(op.key) for op in (*then, *otherwise)):
            if key not in self._known:
                if (expiry := self._history._record_first_read(key, self._read)) is not None:
                    self._expiries.add(key, expiry)
                self._known.add(key)
        return Call(self._history, self._expiries, compare, then, otherwise)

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


class _Expiries:
    """The pending deletes of the keys that may expire. The model has no expiry, but a pending delete can take effect at any time."""

    def __init__(self) -> None:
        self._by_key: dict[tuple[int, bytes], dict[int, object]] = {}

    def _of(self, key: bytes) -> dict[int, object]:
        # A forked child must not complete its parent's operations.
        return self._by_key.setdefault((os.getpid(), key), {})

    def add(self, key: bytes, process: int) -> None:
        self._of(key)[process] = object()

    def ender(self, history: History, key: bytes) -> Callable[[], None] | None:
        """Returns what to call once a put that starts now has succeeded. The earlier values expired before that put, or never will."""
        earlier = self._of(key).copy()

        def end() -> None:
            with history._locked():
                # Process numbers are reused, and concurrent puts end the same deletes.
                pending = self._of(key)
                ended = [process for process, it in earlier.items() if pending.get(process) is it and pending.pop(process)]
            for process in ended:
                history.complete(process, {"type": "ok"})

        return end if earlier else None


_OVERTAKEN = {"type": "fail", "error": "another client has recorded the key's first read"}
_NOT_EXECUTED = {"type": "fail", "error": "the transaction took its other branch"}


class Call:
    """The pending operations of one call. They stay pending while its outcome is unknown, because it may be repeated."""

    def __init__(
        self, history: History, expiries: _Expiries, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]
    ) -> None:
        self._history, self._expiries = history, expiries
        self.is_new: Callable[[Result], bool] = lambda _: True
        # The ended deletes overlap the put, so only a later read of these keys shows the checker that the put came last.
        self.to_read: list[bytes] = []
        self._has_one_condition = len(compare) == 1
        self._pending: list[tuple[int, Callable[[Result], Fields | None]]] = []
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
            if end_expiries:
                end_expiries()
                if op.lease is None and op.ttl_ms is None:
                    self.to_read.append(key)
            if op.op == "get":
                item = result.results[position]
                return {"type": "ok", "value": item and item.value}
            return {"type": "ok", "deleted": result.results[position] is not None} if op.op == "delete" else {"type": "ok"}

        def expiry_completion(result: Result) -> Fields | None:
            if result.succeeded != succeeded:
                return _NOT_EXECUTED
            self._expiries.add(key, expiry)
            return None

        key = to_bytes(op.key)
        end_expiries = self._expiries.ender(self._history, key) if op.op == "put" else None
        value = {"value": op.value or b""} if op.op in ("put", "append") else {}
        self._pending.append((self._history.invoke({"f": op.op, "key": key, **value, **(expected or {})}), completion))
        if op.lease is not None or op.ttl_ms is not None:
            expiry = self._history.invoke({"f": "delete", "key": key})
            self._pending.append((expiry, expiry_completion))

    def end(self, outcome: Result | Exception) -> None:
        """Records a result, or an error that proves that nothing was executed."""
        pending, self._pending = self._pending, []
        for process, completion in pending:
            if not isinstance(outcome, Result):
                self._history.complete(process, {"type": "fail", "error": str(outcome)})
            elif fields := completion(outcome) if self.is_new(outcome) else {"type": "info"}:
                self._history.complete(process, fields)


def _swap_condition(compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> Fields | None:
    """Returns the fields that turn the put into a `cas`, if the transaction is one."""
    if not compare or len(then) != 1 or otherwise:
        return None
    condition, op = compare[0], then[0]
    compares_value = condition.value is not None or condition.exists is False
    if op.op != "put" or to_bytes(op.key) != to_bytes(condition.key) or not compares_value:
        return None
    return {"f": "cas", "expected": condition.value}


def _end_of_lines(file: IO[bytes]) -> int:
    """Removes the incomplete line of a writer that has died, and returns the file's size."""
    size = end = file.seek(0, os.SEEK_END)
    while end > 0:
        file.seek(end - 1)
        if file.read(1) == b"\n":
            break
        end -= 1
    if end < size:
        file.truncate(end)
    return end


def _append(file: IO[bytes], fields: Fields) -> None:
    """Appends a whole line or nothing."""
    rest, end = _line(fields), _end_of_lines(file)
    try:
        while rest:
            rest = rest[file.write(rest) :]
    except BaseException:
        with suppress(OSError):
            file.truncate(end)
        raise


def _line(fields: Fields) -> bytes:
    return json.dumps(fields, separators=(",", ":"), default=_text).encode() + b"\n"


def _text(value: object) -> str | dict[str, str]:
    if not isinstance(value, bytes | bytearray):
        raise TypeError(f"cannot record a {type(value).__name__} in a history")
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"hex": value.hex()}
