"""The oracles of the cases in `run`. They read what a driver has written, and use neither client.

Usage: check.py writes | kept | handed-over
"""

import sys
import time
from itertools import accumulate, pairwise
from pathlib import Path

# A watch may wait for a hung node, and for TCP's backoff.
CATCH_UP_SECONDS = 20


def pairs(text: str) -> list[tuple[str, str]]:
    return [(word.partition("=")[0], word.partition("=")[2]) for word in text.split()]


def writes() -> None:
    acknowledged = Path("acknowledged.txt").read_text().split()
    final = dict(pairs(Path("final.txt").read_text()))
    assert acknowledged, "nothing was written"
    assert final["app/count"] == str(100 + len(acknowledged)), f"{len(acknowledged)} increments of 100 gave {final['app/count']}"
    assert final["app/left"] == final["app/right"], f"the transactions were not atomic: {final}"
    expected = {"app/count": [str(101 + number) for number in range(len(acknowledged))]}
    for key in ("app/log", "app/left", "app/right"):
        first, *tokens = [f"{token};" for token in final[key].split(";")[:-1]]
        assert first == "old;" and sorted(tokens) == sorted(acknowledged), f"a write of {key} is lost or doubled: {final[key]}"
        expected[key] = list(accumulate(tokens, initial=first))[1:]
    end = time.monotonic() + CATCH_UP_SECONDS
    while True:
        events = pairs(Path("events.txt").read_text())
        seen = {key: [value for written, value in events if written == key] for key in expected}
        mirrored = dict(pairs(Path("mirror.txt").read_text().splitlines()[-1]))
        if (seen, mirrored) == (expected, final) or time.monotonic() > end:
            break
        time.sleep(0.5)
    assert seen == expected, f"an event is missing, repeated or out of order: {seen}"
    assert mirrored == final, f"the mirror is stale: {mirrored}"


def holders() -> dict[int, dict[str, float]]:
    """Returns the times at which each fencing token was acquired and lost. No case has a clock fault."""
    times: dict[int, dict[str, float]] = {}
    for token, what, when in map(str.split, sys.stdin):
        times.setdefault(int(token), {})[what] = float(when)
    return dict(sorted(times.items()))


def kept() -> None:
    times = holders()
    assert [list(it) for it in times.values()] == [["acquired"]], f"the holder did not keep its lock: {times}"


def handed_over() -> None:
    times = holders()
    assert len(times) > 1, f"the lock was never handed over: {times}"
    for earlier, later in pairwise(times.values()):
        assert "lost" in earlier and earlier["lost"] < later["acquired"], f"two processes held the lock at once: {times}"


{"writes": writes, "kept": kept, "handed-over": handed_over}[sys.argv[1]]()
