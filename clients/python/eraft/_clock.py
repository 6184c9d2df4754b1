"""Clocks that count pauses and suspensions."""

import time
from typing import NamedTuple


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
