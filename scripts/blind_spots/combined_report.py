"""Reports the product lines that either simulation executes: eraft-sim, or the production build on the simulated kernel."""

from collections import Counter

from .coverage_report import Gap, Measured, gaps_of, list_gaps, percent, size
from .syntax import Kind, SourceFile

# The files that only parse arguments or print to the terminal. All other code of the commands counts.
ARGUMENTS_AND_OUTPUT = frozenset(
    f"src/cli/{name}.rs"
    for name in (
        "mod",
        *(f"common/{name}" for name in ("values", "failure", "manual", "output", "operations")),
        "cluster/status/rows",
        "keys/bench/report",
    )
)


def merged(path: str, *measurements: dict[str, Measured]) -> Measured:
    parts = [measured[path] for measured in measurements if path in measured]
    counts: Counter[int] = Counter()
    for part in parts:
        counts.update(part.counts)
    return Measured(dict(counts), set().union(*(part.linked for part in parts)))


def render(files: list[SourceFile], simulated: dict[str, Measured], production: dict[str, Measured]) -> tuple[str, str]:
    """Returns the summary and the details."""
    gaps: list[Gap] = []
    executable: dict[str, int] = {}
    for file in sorted(files, key=lambda file: file.path):
        found, code = merged(file.path, simulated, production), set(file.code_lines())
        lines = [line for line in sorted(code & found.counts.keys()) if file.kind_of_line(line) in (Kind.SIMULATED, Kind.PRODUCTION)]
        executable[file.path] = len(lines)
        gaps += gaps_of(file, lines, found, [])

    def figure(paths: set[str] | frozenset[str]) -> str:
        total = sum(executable.get(path, 0) for path in paths)
        covered = total - size(gap for gap in gaps if gap.file in paths)
        return f"{percent(covered, total)} ({covered} of {total} executable lines)"

    counted = executable.keys() - ARGUMENTS_AND_OUTPUT
    summary = [f"Line coverage of both simulations: {figure(counted)}"]
    for directory in sorted({path.split("/")[1] for path in counted if executable[path]}):
        summary.append(f"  src/{directory:8} {figure({path for path in counted if path.split('/')[1] == directory})}")
    summary.append(f"With argument parsing and terminal output: {figure(set(executable))}")
    details = ["", "== Lines that neither simulation executes", *list_gaps(gaps, executable)]
    return "\n".join(summary) + "\n", "\n".join(details) + "\n"
