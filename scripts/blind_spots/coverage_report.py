"""Classifies the product's lines by their coverage, and formats the report."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import groupby
from pathlib import Path

from .syntax import Kind, SourceFile
from .workspace import read_entries


@dataclass(frozen=True)
class Measured:
    counts: dict[int, int]  # the execution count of each executable line
    linked: set[int]  # the lines that have machine code in the simulator


@dataclass(frozen=True)
class Reason:
    file: str
    functions: tuple[str, ...]
    containing: str
    reason: str

    def explains(self, file: str, function: str, code: str) -> bool:
        is_named = fnmatchcase(file, self.file) and any(fnmatchcase(function, pattern) for pattern in self.functions)
        return is_named and self.containing in code


@dataclass(frozen=True)
class Gap:
    """Consecutive executable lines of one function that never ran."""

    file: str
    function: str
    lines: list[int]
    is_linked: bool
    reason: Reason | None


def read_reasons(path: Path) -> list[Reason]:
    entries = read_entries(path, "uncovered", {"file": str, "functions": list, "reason": str}, {"containing": str})
    return [
        Reason(entry["file"], tuple(map(str, entry["functions"])), entry.get("containing", ""), entry["reason"])
        for entry in entries
    ]


def parse_lcov(text: str) -> dict[str, dict[int, int]]:
    files: dict[str, dict[int, int]] = {}
    for line in text.splitlines():
        if line.startswith("SF:"):
            counts = files.setdefault(line[3:], {})
        elif line.startswith("DA:"):
            number, count = line[3:].split(",")[:2]
            counts[int(number)] = int(count)
    return files


def gaps_of(file: SourceFile, lines: list[int], measured: Measured, reasons: list[Reason]) -> Iterable[Gap]:
    def key(line: int) -> tuple[str, bool] | None:
        return None if measured.counts[line] else (file.function_of_line(line), line in measured.linked)

    for place, group in groupby(lines, key):
        if place:
            numbers = list(group)
            code = b"\n".join(file.lines[numbers[0] - 1 : numbers[-1]]).decode()
            reason = next((reason for reason in reasons if reason.explains(file.path, place[0], code)), None)
            yield Gap(file.path, place[0], numbers, place[1], reason)


def span(lines: list[int]) -> str:
    return f"{lines[0]}-{lines[-1]}" if len(lines) > 1 else str(lines[0])


def percent(part: int, whole: int) -> str:
    return f"{100 * part / whole:.1f}%" if whole else "-"


def size(gaps: Iterable[Gap]) -> int:
    return sum(len(gap.lines) for gap in gaps)


def list_gaps(gaps: Iterable[Gap], executable: dict[str, int]) -> list[str]:
    rows = []
    for file, group in groupby(gaps, lambda gap: gap.file):
        in_file = list(group)
        rows.append(f"{file}: {size(in_file)} of {executable[file]} lines")
        for (function, is_linked), parts in groupby(in_file, lambda gap: (gap.function, gap.is_linked)):
            rows.append(
                f"    {function}: {', '.join(span(gap.lines) for gap in parts)}{'' if is_linked else ' (not linked)'}"
            )
    return rows


def render(files: list[SourceFile], measured: dict[str, Measured], reasons: list[Reason]) -> tuple[str, str]:
    """Returns the summary and the details."""
    gaps: list[Gap] = []
    executable: dict[str, int] = {}
    absent_rows, absent, mutant_lines = [], 0, 0
    for file in sorted(files, key=lambda file: file.path):
        found = measured.get(file.path, Measured({}, set()))
        kinds = {line: file.kind_of_line(line) for line in file.code_lines()}
        # LLVM also counts the comments and blank lines inside a region.
        lines = [line for line in sorted(found.counts) if kinds.get(line) == Kind.SIMULATED]
        executable[file.path] = len(lines)
        mutant_lines += sum(kinds.get(line) == Kind.MUTANT for line in found.counts)
        gaps += gaps_of(file, lines, found, reasons)
        ranges = [list(group) for kind, group in groupby(kinds, kinds.get) if kind == Kind.PRODUCTION]
        if ranges:
            absent += sum(map(len, ranges))
            where = ", ".join(map(span, ranges)) if Kind.SIMULATED in kinds.values() else "the whole file"
            absent_rows.append(f"{file.path}: {sum(map(len, ranges))} lines: {where}")

    total, missed = sum(executable.values()), size(gaps)
    unlinked = size(gap for gap in gaps if not gap.is_linked)
    unexplained = [gap for gap in gaps if not gap.reason]
    summary = [
        f"Line coverage of eraft-sim: {percent(total - missed, total)} ({total - missed} of {total} executable lines compiled into the simulator)",
        f"  {missed:6} lines never ran: {missed - size(unexplained)} with a reason, {size(unexplained)} without",
        (
            f"  {unlinked:6} of them are not linked, because nothing in the simulator calls them; "
            f"coverage of the linked lines is {percent(total - missed, total - unlinked)}"
        ),
        "Not in the denominator:",
        f"  {mutant_lines:6} executable lines of mutants (`mutate!` arms and their support code)",
        f"  {absent:6} source lines that are not compiled into the simulator",
        "",
    ]
    crate_lines: Counter[str] = Counter()
    for path, count in executable.items():
        crate_lines[path.split("/")[1]] += count
    for crate, count in (+crate_lines).items():
        covered = count - size(gap for gap in gaps if gap.file.split("/")[1] == crate)
        summary.append(f"  src/{crate:8} {percent(covered, count):>6}  {covered} of {count}")
    explained: dict[str, list[Gap]] = defaultdict(list)
    for gap in gaps:
        if gap.reason:
            explained[gap.reason.reason].append(gap)
    used = {gap.reason for gap in gaps}
    summary += [
        f"The reason for {reason.file} ({', '.join(reason.functions)}) matches no uncovered line."
        for reason in reasons
        if reason not in used
    ]

    details = [
        "",
        "== Uncovered lines without a reason",
        *list_gaps(unexplained, executable),
        "",
        "== Uncovered lines with a reason",
    ]
    for reason, group in explained.items():
        details += [f"-- {reason}", *list_gaps(group, executable)]
    details += ["", "== Not compiled into the simulator", *absent_rows]
    return "\n".join(summary) + "\n", "\n".join(details) + "\n"
