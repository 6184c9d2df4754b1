"""Runs the simulator with limits on its CPU time and memory."""

import json
import math
import os
import signal
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from .workspace import ROOT, Json

MEMORY_KIB_MAX = 4 << 20
# A deadlock uses no CPU time, so there is also a wall-clock limit. It is generous, because the machine may be busy.
WALL_FACTOR = 10
Item = TypeVar("Item")
Result = TypeVar("Result")


@dataclass(frozen=True)
class Exit:
    code: int  # negative for a signal
    seconds: float  # CPU time
    timed_out: bool
    lines: list[Json]
    stderr: str


def execute(command: Sequence[str], variables: dict[str, str], seconds_max: float) -> Exit:
    """Runs a command that prints JSON Lines, in the repository's root."""
    limits = f'ulimit -c 0; ulimit -v {MEMORY_KIB_MAX}; ulimit -S -t {math.ceil(seconds_max)}; exec "$@"'
    # The simulator reads its flags from ERAFT_* variables too.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ERAFT_")} | variables
    with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        process = subprocess.Popen(
            ["sh", "-c", limits, "sh", *command], cwd=ROOT, env=environment, stdout=stdout, stderr=stderr
        )
        timer = threading.Timer(seconds_max * WALL_FACTOR, os.kill, (process.pid, signal.SIGXCPU))
        timer.daemon = True
        timer.start()
        _, status, usage = os.wait4(process.pid, 0)
        timer.cancel()
        process.returncode = code = os.waitstatus_to_exitcode(status)
        if code == -signal.SIGINT:
            raise KeyboardInterrupt
        stdout.seek(0)
        stderr.seek(0)
        lines = [json.loads(line) for line in stdout if line.startswith(b"{") and line.endswith(b"}\n")]
        seconds = usage.ru_utime + usage.ru_stime
        return Exit(code, seconds, code == -signal.SIGXCPU, lines, stderr.read().decode(errors="replace"))


def simulate(simulator: Path, arguments: Sequence[str], variables: dict[str, str], seconds_max: float) -> Exit:
    """Runs a simulator command on one thread, and discards its artifacts."""
    with tempfile.TemporaryDirectory(prefix="blind-spots-") as out:
        # Variables, unlike flags, are ignored by the commands that do not have the option.
        options = {"ERAFT_JOBS": "1", "ERAFT_OUT": out}
        return execute([str(simulator), *arguments, "-o", "json"], variables | options, seconds_max)


def model_names(simulator: Path, variables: dict[str, str]) -> list[str]:
    return [model["model"] for model in simulate(simulator, ["model", "--seconds", "0"], variables, 60).lines[0]["models"]]


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item], jobs: int) -> Iterator[tuple[Item, Result]]:
    """Yields each item with its result as soon as it is finished. After an error or Ctrl-C no further item is started."""
    pool = ThreadPoolExecutor(jobs)
    try:
        futures = {pool.submit(work, item): item for item in items}
        for future in as_completed(futures):
            yield futures[future], future.result()
    finally:
        pool.shutdown(cancel_futures=True)
