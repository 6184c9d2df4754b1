"""Splits `make fuzz` into single runs, and records which mutations each run reaches."""

import argparse
import math
import os
import shlex
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .process import Exit, model_names, simulate
from .verdict import detection_of
from .workspace import ROOT, Failure, regression_artifacts

PLACEHOLDER = "SIMULATOR"
BASELINE_SECONDS_MAX = 3600
# The schedulers' seeds are grouped into runs of about this CPU time.
SLICE_SECONDS = 0.5
# The largest models would take longer than a mutation's whole time limit. Their search is breadth-first, so it can stop early.
MODEL_SECONDS = 4


@dataclass(frozen=True)
class Source:
    """A scenario, a scheduler, a model or an artifact, with the amount of it that `make fuzz` runs."""

    command: tuple[str, ...]
    first_seed: int = 0
    seeds: int = 0
    seconds: float = 0

    @property
    def key(self) -> str:
        return f"{' '.join(self.command)} {self.first_seed} {self.seeds} {self.seconds}"


@dataclass(frozen=True)
class Run:
    source: str  # runs of one source are similar to each other
    arguments: list[str]
    seconds: float  # CPU time without a mutation
    reached: list[int]  # the numbers of the mutations that can affect the run


def sources_of(recipe: str, models: list[str], scale: float) -> Iterator[Source]:
    """Reads the output of `make -n fuzz`. Comparisons of digests and the catalogue's mutants are left out."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    for flag in ("--seeds", "--seconds", "--seed", "--check-determinism", "--distinct-min", "--jobs", "--only"):
        parser.add_argument(flag)
    for line in recipe.replace("\\\n", " ").splitlines():
        if not line.startswith(PLACEHOLDER + " "):
            continue
        flags, (command, *rest) = parser.parse_known_args(shlex.split(line)[1:])
        if command == "fuzz" and flags.seeds and not flags.seeds.endswith(".."):
            first, end = map(int, flags.seeds.split(".."))
            patterns = [word for word in rest if word.endswith(".toml")]
            others = [word for word in rest if word not in patterns]
            if not patterns:
                yield Source(("fuzz", *others), first, math.ceil((end - first) * scale))
            for pattern in patterns:
                for file in sorted(str(path.relative_to(ROOT)) for path in ROOT.glob(pattern)) or [pattern]:
                    yield Source(("fuzz", file, *others), first, math.ceil((end - first) * scale))
        elif command == "core" and flags.seconds:
            yield Source(("core", *rest), int(flags.seed or 0), seconds=int(flags.seconds) * scale)
        elif command == "model":
            for model in flags.only.split(",") if flags.only else models:
                yield Source(("model", "--only", model, *rest), seconds=math.ceil(MODEL_SECONDS * scale))
        elif command == "corpus":
            yield from (Source(("replay", artifact)) for artifact in regression_artifacts())
        elif command != "mutants":
            raise Failure(f"cannot split `{line}` of `make fuzz` into runs; extend sources_of in {Path(__file__).name}")


def read_sources(simulator: Path, scale: float) -> list[Source]:
    environment = {name: value for name, value in os.environ.items() if name != "MAKEFLAGS"}
    recipe = subprocess.check_output(["make", "-n", "fuzz", f"SIM={PLACEHOLDER}"], cwd=ROOT, env=environment, text=True)
    return list(sources_of(recipe, model_names(simulator, {}), scale))


def baseline(simulator: Path, arguments: list[str]) -> tuple[Exit, dict[str, set[int]]]:
    """Runs a command without a mutation, and returns the mutations that each of its threads reached."""
    reached = defaultdict(set)
    with tempfile.NamedTemporaryFile("r") as log:
        result = simulate(simulator, arguments, {"MUTATION_LOG": log.name}, BASELINE_SECONDS_MAX)
        for line in log:
            thread, number = line.split("\t")
            reached[thread].add(int(number))
    failure = detection_of(result)
    if failure or not result.lines:
        raise Failure(f"`cargo sim {' '.join(arguments)}` fails without a mutation: {failure or result.stderr}")
    return result, reached


def record(simulator: Path, source: Source) -> list[Run]:
    name, runs = " ".join(source.command), []

    def whole(arguments: list[str], *limit: str) -> Run:
        result, reached = baseline(simulator, [*arguments, *limit])
        return Run(name, arguments, result.seconds, sorted(set().union(*reached.values())))

    if source.command[0] == "fuzz":
        seeds = f"{source.first_seed}..{source.first_seed + source.seeds}"
        result, reached = baseline(simulator, [*source.command, "--seeds", seeds])
        if len(result.lines) != source.seeds:
            raise Failure(f"`cargo sim {name} --seeds {seeds}` stopped after {len(result.lines)} runs: {result.stderr}")
        # The simulator names the thread of each run after its seed. Other threads work for all runs.
        shared = set().union(*(numbers for thread, numbers in reached.items() if not thread.startswith("seed ")))
        wall_seconds = sum(line["wall_seconds"] for line in result.lines)
        for line in result.lines:
            seed, seconds = line["seed"], result.seconds * line["wall_seconds"] / wall_seconds
            runs.append(
                Run(
                    line["scenario"],
                    [*source.command, "--seeds", f"{seed}..{seed + 1}"],
                    seconds,
                    sorted(reached[f"seed {seed}"] | shared),
                )
            )
    elif source.command[0] == "core":
        seed, count = source.first_seed, 4
        while sum(run.seconds for run in runs) < source.seconds:
            runs.append(
                whole(
                    [*source.command, "--seed", str(seed), "--seeds-max", str(count), "--seconds", str(BASELINE_SECONDS_MAX)]
                )
            )
            seed += count
            count = max(1, min(4 * count, int(count * SLICE_SECONDS / max(runs[-1].seconds, 0.001))))
    elif source.command[0] == "model":
        runs.append(whole(list(source.command), "--seconds", str(source.seconds)))
    else:
        runs.append(whole(list(source.command)))
    return runs
