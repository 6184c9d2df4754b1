"""Decides whether a run detected a mutation."""

import signal

from .process import Exit
from .workspace import Json

INTERNAL_ERROR = 70
# Rust aborts on a stack overflow, a failed allocation, and a panic during a panic.
CRASHES = (-signal.SIGABRT, -signal.SIGSEGV)


def violation_in(line: Json) -> str | None:
    """Reads the JSON output of `model`, `replay`, `fuzz` or `core`."""
    for report in line.get("models", [line.get("run", line)]):
        if report.get("verdict") == "fail" and report["violation"]["oracle"] != "sim.determinism":
            return f"{report['violation']['oracle']}: {report['violation']['message']}"
    return None


def detection_of(result: Exit) -> str | None:
    """Describes a violation, a panic or a hang. Vacuous and undecided runs, and rejected scenarios, detect nothing."""
    for line in result.lines:
        if violation := violation_in(line):
            return violation
    if result.timed_out:
        return f"hang: no result after {result.seconds:.0f} CPU seconds"
    if result.code in (INTERNAL_ERROR, *CRASHES):
        return f"{'simulator panic' if result.code == INTERNAL_ERROR else 'crash'}: {result.stderr.strip()[-300:]}"
    return None
