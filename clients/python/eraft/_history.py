"""Records histories for `eraft-check`. Any number of threads and processes on one machine can share a file."""

import json
import logging
import os
import secrets
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any

if sys.platform != "win32":
    import fcntl

Fields = dict[str, Any]
# A process that holds the file's lock for this long is probably paused, so the others append without the lock.
_LOCK_SECONDS = 0.05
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
