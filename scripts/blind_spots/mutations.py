"""Runs the sampled mutations, and keeps the results so that an interrupted command can be resumed."""

import hashlib
import json
import math
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

from . import campaign, mutation_report
from .campaign import Run
from .mutation_report import Result
from .operators import number_of
from .process import Exit, in_parallel, simulate
from .sample import HALVES, SIMULATOR, STATE, Sampled, read_sample
from .verdict import detection_of
from .workspace import ROOT, Json, read_files

# A run hangs if it takes this many times its normal CPU time, plus the constant.
HANG_FACTOR, HANG_SECONDS = 10, 5
# A mutation can enlarge a model's state space. The model then stops undecided, well before it would count as hanging.
MODEL_FACTOR = 1.5


class Journal:
    """A file of JSON Lines in which a later entry replaces an earlier one with the same key."""

    def __init__(self, path: Path) -> None:
        self.path = path
        text = path.read_text() if path.exists() else ""
        if not text.endswith("\n"):
            # The last write was interrupted.
            text = text[: text.rfind("\n") + 1]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        self.entries: dict[str, Json] = dict(map(json.loads, text.splitlines()))

    def put(self, key: str, entry: Json) -> None:
        self.entries[key] = entry
        with self.path.open("a") as file:
            file.write(json.dumps([key, entry]) + "\n")


def journal(name: str) -> Journal:
    """Opens a journal of the current simulator and scenarios. Results of other builds are never mixed in."""
    digest = hashlib.sha256(SIMULATOR.read_bytes())
    for path, content in sorted(read_files(["scenarios"]).items()):
        digest.update(path.encode() + content)
    return Journal(STATE / "results" / digest.hexdigest()[:12] / f"{name}.jsonl")


def record(scale: float, jobs: int) -> list[Run]:
    read_sample()
    recorded, sources = journal("baseline"), campaign.read_sources(SIMULATOR, scale)
    missing = [source for source in sources if source.key not in recorded.entries]
    for source, runs in in_parallel(lambda source: campaign.record(SIMULATOR, source), missing, jobs):
        recorded.put(source.key, {"runs": list(map(asdict, runs))})
        print(f"recorded {runs[0].source}: {len(runs)} runs, {sum(run.seconds for run in runs):.1f} s", file=sys.stderr)
    return [Run(**run) for source in sources for run in recorded.entries[source.key]["runs"]]


def schedule(runs: list[Run]) -> list[Run]:
    """Orders runs so that all sources get equal time, and each source starts with its cheapest run."""
    spent: dict[str, float] = {}
    finishes = []
    for run in sorted(runs, key=lambda run: run.seconds):
        spent[run.source] = spent.get(run.source, 0) + run.seconds
        finishes.append((spent[run.source], run))
    return [run for _, run in sorted(finishes, key=lambda finish: finish[0])]


def hunt(runs: list[Run], before: Result | None, seconds_max: float, execute: Callable[[list[str], float], Exit]) -> Result:
    """Executes `runs` until one detects the mutation or the time is used up. Continues an earlier search of the same runs."""
    plan = number_of(json.dumps([run.arguments for run in runs]))
    done, seconds = (before.done, before.seconds) if before and before.plan == plan else (0, 0.0)
    while done < len(runs) and seconds < seconds_max:
        run = runs[done]
        limit = ["--seconds", str(math.ceil(MODEL_FACTOR * run.seconds))] if run.arguments[0] == "model" else []
        result = execute(run.arguments + limit, HANG_FACTOR * run.seconds + HANG_SECONDS)
        done, seconds = done + 1, seconds + result.seconds
        if detection := detection_of(result):
            return Result(plan, done, len(runs), seconds, detection, " ".join(run.arguments))
    return Result(plan, done, len(runs), seconds)


def run(half: str, only: str, limit: int | None, seconds_max: float, scale: float, jobs: int) -> None:
    runs = record(scale, jobs)
    results = journal(half)
    before = {identity: Result(**entry) for identity, entry in results.entries.items()}
    chosen = [mutation for mutation in read_sample()[1] if mutation.half == half and only in mutation.id][:limit]

    def test(mutation: Sampled) -> Result:
        number = number_of(mutation.id)
        reaching = schedule([run for run in runs if number in run.reached])
        variables = {"MUTATION": str(number)}
        return hunt(
            reaching,
            before.get(mutation.id),
            seconds_max,
            lambda arguments, limit: simulate(SIMULATOR, arguments, variables, limit),
        )

    pending = [mutation for mutation in chosen if mutation.id not in before or not before[mutation.id].detection]
    for count, (mutation, result) in enumerate(in_parallel(test, pending, jobs), 1):
        results.put(mutation.id, asdict(result))
        word = "detected" if result.detection else "SURVIVED"
        print(f"[{count}/{len(pending)}] {word} {mutation.id} (line {mutation.line}): {result.describe()}", flush=True)


def report(half: str) -> None:
    description, sample = read_sample()
    labels = mutation_report.read_labels(ROOT / "sim/store/blind_spots/survivors.toml")
    results = {identity: Result(**entry) for name in HALVES for identity, entry in journal(name).entries.items()}
    print(description + "\n" + mutation_report.render(sample, results, labels, half))
