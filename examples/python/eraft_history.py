"""Records histories for `eraft-check`. Any number of threads and processes on one machine can share a file."""

import json
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import IO, Any

from eraft_types import Compare, Item, Op, Result, to_bytes

if sys.platform != "win32":
    import fcntl

Fields = dict[str, Any]


class History:
    """A history file. `header` holds further fields of its first line, such as a bank's `accounts`."""

    def __init__(self, path: str | os.PathLike[str], model: str, **header: Any) -> None:
        self._path = os.path.abspath(path)
        self._pid, self._mutex = os.getpid(), threading.Lock()
        self._idle: list[int] = []
        header = {"format": "eraft-history", "version": 1, "model": model, **header}
        with self._locked() as file:
            file.seek(0)
            first = file.readline()
            if not first:
                file.write(_line(header))
            elif not first.startswith(b"{") or json.loads(first) != json.loads(_line(header)):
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
            # A line's offset is a number that no other writer of the file can choose.
            process = self._idle.pop() if self._idle else file.seek(0, os.SEEK_END)
            file.write(_line({"process": process, "type": "invoke", **fields, "time": time.time_ns()}))
        return process

    def complete(self, process: int, fields: Fields) -> None:
        """Only logs a failed write, because the operation has happened. It then stays pending, which the checker accepts."""
        try:
            with self._locked() as file:
                file.write(_line({"process": process, **fields, "time": time.time_ns()}))
                file.flush()
                self._idle.append(process)
        except OSError as error:
            logging.getLogger("eraft").error("a result is missing from the history %s: %s", self._path, error)

    @contextmanager
    def _locked(self) -> Iterator[IO[bytes]]:
        if self._pid != os.getpid():
            self._pid, self._mutex, self._idle = os.getpid(), threading.Lock(), []
        with self._mutex, open(self._path, "a+b") as file:
            if sys.platform == "win32":
                yield file
                return
            fcntl.flock(file, fcntl.LOCK_EX)
            try:
                yield file
                file.flush()
            finally:
                # Closing is not enough, because a child that was forked meanwhile shares the lock.
                fcntl.flock(file, fcntl.LOCK_UN)


class Recorder:
    """Records a client's calls in the `kv` model, with one operation for each key that a call reads or writes."""

    def __init__(self, path: str | os.PathLike[str], read: Callable[[bytes], Item | None]) -> None:
        self._history = History(path, "kv", initial_from_reads=True)
        self._read = read
        self._known: set[bytes] = set()

    def begin(self, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> "Call":
        for op in (*then, *otherwise):
            self._read_initial_value(to_bytes(op.key))
        return Call(self._history, compare, then, otherwise)

    def _read_initial_value(self, key: bytes) -> None:
        if key in self._known:
            return
        process = self._history.invoke({"f": "get", "key": key})
        try:
            item = self._read(key)
        except Exception as error:
            self._history.complete(process, {"type": "fail", "error": str(error)})
            raise
        self._history.complete(process, {"type": "ok", "value": item and item.value})
        if item and (item.lease or item.ttl_ms):
            self._history.complete(self._history.invoke({"f": "delete", "key": key}), _EXPIRY)
        self._known.add(key)


_EXPIRY = {"type": "info", "error": "the key may expire"}
_NOT_EXECUTED = {"type": "fail", "error": "the transaction took its other branch"}


class Call:
    """The pending operations of one call. They stay pending while its outcome is unknown, because it may be repeated."""

    def __init__(self, history: History, compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> None:
        self._history = history
        self._pending: list[tuple[int, Callable[[Result], Fields]]] = []
        expected = _swap_condition(compare, then, otherwise)
        for succeeded, branch in ((True, then), (False, otherwise)):
            for position, op in enumerate(branch):
                self._invoke(op, succeeded, position, expected)

    def _invoke(self, op: Op, succeeded: bool, position: int, expected: Fields | None) -> None:
        def completion(result: Result) -> Fields:
            if expected:
                return {"type": "ok", "swapped": result.succeeded}
            if result.succeeded != succeeded:
                return _NOT_EXECUTED
            if op.op == "get":
                item = result.results[position]
                return {"type": "ok", "value": item and item.value}
            return {"type": "ok", "deleted": result.results[position] is not None} if op.op == "delete" else {"type": "ok"}

        key = to_bytes(op.key)
        value = {"value": op.value or b""} if op.op in ("put", "append") else {}
        self._pending.append((self._history.invoke({"f": op.op, "key": key, **value, **(expected or {})}), completion))
        if op.lease is not None or op.ttl_ms is not None:
            # The model has no expiry, but a delete with an unknown outcome can also take effect at any later time.
            expiry = self._history.invoke({"f": "delete", "key": key})
            self._pending.append((expiry, lambda result: _EXPIRY if result.succeeded == succeeded else _NOT_EXECUTED))

    def end(self, outcome: Result | Exception | None) -> None:
        """Records a result, an error that proves that nothing was executed, or with None an unknown outcome."""
        pending, self._pending = self._pending, []
        for process, completion in pending:
            if isinstance(outcome, Result):
                self._history.complete(process, completion(outcome))
            else:
                self._history.complete(process, {"type": "fail", "error": str(outcome)} if outcome else {"type": "info"})


def _swap_condition(compare: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op]) -> Fields | None:
    """Returns the fields that turn the put into a `cas`, if the transaction is one."""
    if len(compare) != 1 or len(then) != 1 or otherwise:
        return None
    condition, op = compare[0], then[0]
    compares_value = condition.value is not None or condition.exists is False
    if op.op != "put" or to_bytes(op.key) != to_bytes(condition.key) or not compares_value:
        return None
    return {"f": "cas", "expected": condition.value}


def _line(fields: Fields) -> bytes:
    return json.dumps(fields, separators=(",", ":"), default=_text).encode() + b"\n"


def _text(value: object) -> str | dict[str, str]:
    if not isinstance(value, bytes | bytearray):
        raise TypeError(f"cannot record a {type(value).__name__} in a history")
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"hex": value.hex()}
