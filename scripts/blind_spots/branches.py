"""Counts how often a core-minute of the default campaign takes each branch of the client and the node.

Error, retry and recovery paths are the branches with few hits. Only a fraction of the hits of a broken branch do harm, so a line that
merely counts as covered can hide a bug.
"""

import bisect
import json
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby

from tree_sitter import Node

from . import coverage
from .coverage_report import Reason, percent, read_reasons
from .process import in_parallel, simulate
from .syntax import Kind, SourceFile, child, parts_of, read_crate, text_of, walk
from .verdict import detection_of
from .workspace import (
    ROOT,
    Failure,
    build_simulator,
    compile_failure,
    mirror,
    read_files,
)

STATE = ROOT / "target/branches"
SIMULATOR = STATE / "eraft-sim"
PROFILES = STATE / "profiles"
CRATES = ("src/client", "src/node")
HITS_WANTED = 30
SEEDS_PER_PROCESS = 50


class Regions:
    """The execution counts of one file, from the `segments` of `llvm-cov export`."""

    def __init__(self, segments: list[list[int]]) -> None:
        self.starts = [(line, column) for line, column, *_ in segments]
        self.counts = [count if has_count else None for _, _, count, has_count, *_ in segments]

    def hits_of(self, node: Node) -> int | None:
        """Returns the count at the start of `node`, or of the first counted code inside it. A macro call may have no count."""
        start, end = ((row + 1, column + 1) for row, column in (node.start_point, node.end_point))
        first, last = max(bisect.bisect_right(self.starts, start) - 1, 0), bisect.bisect_left(self.starts, end)
        return next((count for count in self.counts[first:last] if count is not None), None)


@dataclass(frozen=True)
class Branch:
    file: str
    function: str
    line: int
    hits: int
    is_function_entered: bool


def alternatives_of(root: Node) -> Iterator[Node]:
    """Yields the code that runs only on one outcome of an `if`, a `match` or a `let … else`."""
    for node in walk(root):
        if node.type == "if_expression":
            yield child(node, "consequence")
        elif node.type == "else_clause" and parts_of(node)[0].type == "block":
            yield parts_of(node)[0]
        elif node.type == "match_arm":
            yield child(node, "value")
        elif node.type == "let_declaration" and (otherwise := node.child_by_field_name("alternative")):
            yield otherwise


def branches_of(file: SourceFile, regions: Regions, reasons: list[Reason]) -> Iterator[Branch]:
    """Yields the branches that the simulator compiles, except those that it cannot execute for a stated reason."""
    entered = {function.name for function in file.functions if regions.hits_of(function.node)}
    for node in alternatives_of(file.root):
        hits, line = regions.hits_of(node), file.line_at(node.start_byte)
        if hits is None or file.kind_at(node.start_byte) != Kind.SIMULATED:
            continue
        function = file.function_of_line(line)
        if hits or not any(reason.explains(file.path, function, text_of(node)) for reason in reasons):
            yield Branch(file.path, function, line, hits, function in entered)


def build() -> None:
    sources = read_files(CRATES)
    result = build_simulator(ROOT, "rustc-coverage")
    if result.executable is None:
        raise compile_failure(result.errors)
    shutil.rmtree(PROFILES, ignore_errors=True)
    # The report reads this copy, so that later edits do not shift its line numbers.
    mirror(sources, STATE / "source")
    shutil.copy(result.executable, SIMULATOR)


def run(first_seed: int, seeds: int, jobs: int) -> None:
    if not SIMULATOR.exists():
        raise Failure(f"{SIMULATOR} does not exist; run `scripts/blind-spots branches build` first")
    shutil.rmtree(PROFILES, ignore_errors=True)
    variables = {"LLVM_PROFILE_FILE": str(PROFILES / "%m.profraw")}
    end = first_seed + seeds

    def fuzz(first: int) -> None:
        arguments = ["fuzz", "--keep-going", "--seeds", f"{first}..{min(first + SEEDS_PER_PROCESS, end)}"]
        result = simulate(SIMULATOR, [*arguments, "--check-determinism", "0"], variables, coverage.HANG_SECONDS)
        if (failure := detection_of(result)) or not result.lines:
            print(f"warning: `cargo sim {' '.join(arguments)}` failed: {failure or result.stderr}", file=sys.stderr)

    list(in_parallel(fuzz, range(first_seed, end, SEEDS_PER_PROCESS), jobs))


def render(branches: list[Branch]) -> tuple[str, str]:
    """Returns the summary, and the list of the branches with too few hits."""
    summary = [f"{'':12}{'branches':>9}{f'{HITS_WANTED}+ hits':>15}{f'1 to {HITS_WANTED - 1}':>9}{'never':>7}"]
    for crate in CRATES:
        counts = Counter(min(branch.hits, HITS_WANTED) for branch in branches if branch.file.startswith(crate))
        total, often, never = counts.total(), counts[HITS_WANTED], counts[0]
        summary.append(f"{crate:12}{total:9}{often:7} {percent(often, total):>7}{total - often - never:9}{never:7}")
    rows = []
    rare = sorted((branch for branch in branches if branch.hits < HITS_WANTED), key=lambda it: (it.file, it.line))
    for file, in_file in groupby(rare, lambda branch: branch.file):
        rows.append(file)
        for (function, is_entered), parts in groupby(in_file, lambda it: (it.function, it.is_function_entered)):
            lines = ", ".join(f"{branch.line} ({branch.hits})" for branch in parts)
            rows.append(f"    {function}: {lines if is_entered else 'never called'}")
    return "\n".join(summary) + "\n", "\nLines of rare branches, with their hits:\n" + "\n".join(rows) + "\n"


def report() -> None:
    profile = coverage.merge_profiles(PROFILES, "branches")
    export = [coverage.llvm_tool("llvm-cov"), "export", str(SIMULATOR), f"--instr-profile={profile}"]
    export += ["--skip-expansions", "--skip-functions", *(str(ROOT / crate) for crate in CRATES)]
    measured = {file["filename"]: file["segments"] for file in json.loads(subprocess.check_output(export))["data"][0]["files"]}
    reasons = read_reasons(coverage.REASONS)
    files = [file for crate in CRATES for file in read_crate(STATE / "source", crate)]
    branches = [
        branch for file in files for branch in branches_of(file, Regions(measured.get(str(ROOT / file.path), [])), reasons)
    ]
    summary, details = render(branches)
    (STATE / "report.txt").write_text(summary + details)
    print(f"{summary}\nThe rare branches are listed in {(STATE / 'report.txt').relative_to(ROOT)}.")
