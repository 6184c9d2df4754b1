"""Records histories for `eraft-check`. Any number of threads and processes on one machine can share a file."""

import json
import logging
import os
import secrets
import sys
import threading
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import IO, Any

from ._types import Compare, Item, Op, Result, to_bytes

if sys.platform != "win32":
    import fcntl

Fields = dict[str, Any]
# The cluster remembers an idempotency key for longer than this.
_REMEMBERED_SECONDS = 8 * 60
# A process that holds the file's lock for this long is probably paused, so the others append without the lock.
_LOCK_SECONDS = 0.5
# An incomplete line that does not grow for this long is not being written.
_TORN_SECONDS = 0.05


class History:
    """A history file. `header` holds further fields of its first line, such as a bank's `accounts`."""

    def __init__(self, path: str | os.PathLike[str], model: str, **header: Any) -> None:
        self._path = os.path.abspath(path)
        self._pid, self._mutex = os.getpid(), threading.Lock()
        self._idle: list[int] = []
        self._lacks_lock = False
        header = {"format": "eraft-history", "version": 1, "model": model, **header}
        with self._locked(), open(self._path, "r+b") as file:
            first = file.readline()
            if not first:
                # This is no append, so a paused process that resumes here only overwrites the header with its equal.
                file.write(_line(header))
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
            if self._idle:
                process = self._idle.pop()
            elif self._lacks_lock:
                process = 1 << 52 | secrets.randbits(52)
            else:
                # A line's offset is a number that no other holder of the lock can choose.
                process = _end_of_lines(file)
            _append(file, {"process": process, "type": "invoke", **fields, "time": time.time_ns()})
            return process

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
        with self._mutex, open(self._path, "a+b", buffering=0, opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            if sys.platform == "win32":
                yield file
                return
            end = time.monotonic() + (0 if self._lacks_lock else _LOCK_SECONDS)
            while True:
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    self._lacks_lock = False
                    break
                except BlockingIOError:
                    # Appends are atomic, so the lines are still whole and in the order of the events.
                    self._lacks_lock = True
                    if time.monotonic() >= end:
                        break
                    time.sleep(0.001)
            try:
                yield file
            finally:
                # Closing is not enough, because a child that was forked meanwhile shares the lock.
                fcntl.flock(file, fcntl.LOCK_UN)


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


def _end_of_lines(file: IO[bytes]) -> int:
    """Removes the incomplete line of a writer that has died, and returns the file's size."""
    while True:
        size = end = file.seek(0, os.SEEK_END)
        while end > 0:
            file.seek(end - 1)
            if file.read(1) == b"\n":
                break
            end -= 1
        if end == size:
            return end
        # A writer without the lock may be in the middle of its line.
        time.sleep(_TORN_SECONDS)
        if file.seek(0, os.SEEK_END) == size:
            return file.truncate(end)


def _append(file: IO[bytes], fields: Fields) -> None:
    """Appends a whole line or nothing."""
    rest = _line(fields)
    _end_of_lines(file)
    try:
        while rest:
            rest = rest[file.write(rest) :]
    except BaseException:
        with suppress(OSError):
            _end_of_lines(file)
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
