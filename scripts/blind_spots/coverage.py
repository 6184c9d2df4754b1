"""Builds both simulations with instrumentation, runs them, and reads their coverage with the LLVM tools."""

import json
import math
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import combined_report, coverage_report
from .coverage_report import Measured
from .process import in_parallel, model_names, simulate
from .syntax import ALL_BUILDS, read_crate
from .verdict import detection_of
from .workspace import (
    ROOT,
    Failure,
    build_production,
    build_simulator,
    compile_failure,
    mirror,
    read_files,
    regression_artifacts,
)

STATE = ROOT / "target/coverage"
SIMULATOR = STATE / "eraft-sim"
PRODUCTION = STATE / "eraft-sim-production"
PROFILES = STATE / "profiles"
REASONS = ROOT / "sim/store/blind_spots/uncovered.toml"
# The number of seeds of each scenario of the production build, at scale 1.
PRODUCTION_SEEDS = 100
# CPU seconds at scale 1. Each of the other scenarios runs once, and so does the corpus.
SWARM_SECONDS, SCHEDULER_SECONDS, MODEL_SECONDS = 110, 5, 1
HANG_SECONDS = 600
# A code region in the output of `llvm-cov export`; gaps and skipped code have other kinds.
CODE_REGION = 0


def llvm_tool(name: str) -> str:
    """Finds a tool of the compiler's LLVM version, because the profile format differs between versions."""
    compiler = subprocess.check_output(["rustc", "-vV"], text=True, cwd=ROOT)
    major = re.findall(r"LLVM version: (\d+)", compiler)[0]
    component = Path(subprocess.check_output(["rustc", "--print", "target-libdir"], text=True, cwd=ROOT).strip()).with_name(
        "bin"
    )
    chosen = os.environ.get("LLVM_BIN")
    for candidate in [f"{chosen}/{name}"] if chosen else [str(component / name), f"{name}-{major}", name]:
        if shutil.which(candidate):
            version = subprocess.run([candidate, "--version"], capture_output=True, text=True, check=False).stdout
            if f"version {major}." in version:
                return candidate
    places = f"LLVM_BIN ({chosen})" if chosen else "the Rust toolchain or on PATH"
    raise Failure(
        f"cannot find {name} of LLVM {major} in {places}; run `rustup component add llvm-tools`, "
        f"or `micromamba create -p DIR -c conda-forge llvm-tools={major}` and set LLVM_BIN=DIR/bin"
    )


def build() -> None:
    sources = read_files(["src"])
    result = build_simulator(ROOT, "rustc-coverage")
    if result.executable is None:
        raise compile_failure(result.errors)
    production = build_production("rustc-coverage")
    if production.executable is None:
        raise compile_failure(production.errors)
    shutil.rmtree(PROFILES, ignore_errors=True)
    # The report reads this copy, so that later edits do not shift its line numbers.
    mirror(sources, STATE / "source")
    shutil.copy(result.executable, SIMULATOR)
    shutil.copy(production.executable, PRODUCTION)
    (STATE / "build.json").write_text(json.dumps({"root": str(ROOT), "crates": sorted(result.crates)}))


@dataclass(frozen=True)
class Job:
    """A command for a range of seeds. It runs with further seeds until it has used `seconds` of CPU time."""

    arguments: Callable[[int, int], list[str]]
    seconds: float = 0


def once(*arguments: str) -> Job:
    return Job(lambda first, count: list(arguments))


def jobs_of(scale: float, models: list[str]) -> list[Job]:
    def fuzz(scenario: Path, seconds: float) -> Job:
        file = str(scenario.relative_to(ROOT))
        return Job(lambda first, count: ["fuzz", file, "--keep-going", "--seeds", f"{first}..{first + count}"], seconds)

    def core(machine: str) -> Job:
        fixed = ["core", "--machine", machine, "--seconds", str(HANG_SECONDS)]
        return Job(lambda first, count: [*fixed, "--seed", str(first), "--seeds-max", str(count)], SCHEDULER_SECONDS * scale)

    swarm = sorted([ROOT / "scenarios/composed.toml", *ROOT.glob("scenarios/dense/*.toml"), *ROOT.glob("scenarios/swarm/*.toml")])
    others = sorted(set(ROOT.glob("scenarios/*/*.toml")) - set(swarm))
    return [
        *(fuzz(scenario, SWARM_SECONDS * scale / len(swarm)) for scenario in swarm),
        *(fuzz(scenario, 0) for scenario in others),
        core("raft"),
        core("shard"),
        *(once("replay", artifact) for artifact in regression_artifacts()),
        *(once("model", "--only", model, "--seconds", str(max(1, round(MODEL_SECONDS * scale)))) for model in models),
    ]


def run(scale: float, jobs: int) -> None:
    if not SIMULATOR.exists():
        raise Failure(f"{SIMULATOR} does not exist; run `scripts/blind-spots coverage build` first")
    shutil.rmtree(PROFILES, ignore_errors=True)
    # With %m, all processes merge their counters into one file. Each process has one job, because counters are not atomic.
    variables = {"LLVM_PROFILE_FILE": str(PROFILES / SIMULATOR.name / "%m.profraw")}

    def spend(job: Job) -> float:
        seeds, count, seconds = 0, 1, 0.0
        while count > 0:
            arguments = job.arguments(seeds, count)
            result = simulate(SIMULATOR, arguments, variables, HANG_SECONDS)
            if (failure := detection_of(result)) or not result.lines:
                print(f"warning: `cargo sim {' '.join(arguments)}` failed: {failure or result.stderr}", file=sys.stderr)
                return seconds + result.seconds
            seeds, seconds = seeds + count, seconds + max(result.seconds, 0.001)
            count = min(4 * seeds, int(min(job.seconds - seconds, HANG_SECONDS / 10) * seeds / seconds))
        return seconds

    total = sum(seconds for _, seconds in in_parallel(spend, jobs_of(scale, model_names(SIMULATOR, variables)), jobs))
    print(f"coverage: the runs took {total:.0f} core-seconds", file=sys.stderr)
    run_production(scale, jobs)


def run_production(scale: float, jobs: int) -> None:
    seeds = f"0..{math.ceil(PRODUCTION_SEEDS * scale)}"
    command = [str(PRODUCTION), "fuzz", "--seeds", seeds, "--jobs", str(jobs), "--keep-going", "--check-determinism", "0"]
    environment = os.environ | {"LLVM_PROFILE_FILE": str(PROFILES / PRODUCTION.name / "%m.profraw")}
    result = subprocess.run([*command, "--out", str(STATE / "failures")], env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        print(f"warning: the production build has failed:\n{result.stdout}{result.stderr}", file=sys.stderr)


def merge_profiles(directory: Path, command: str) -> Path:
    """Merges the profiles that the runs of `command` have written to `directory`."""
    raw, profile = sorted(directory.glob("*.profraw")), directory / "merged.profdata"
    if not raw:
        raise Failure(f"{directory} has no profiles; run `scripts/blind-spots {command} run` first")
    subprocess.run([llvm_tool("llvm-profdata"), "merge", *raw, "-o", profile], check=True)
    return profile


def measure(binary: Path, root: str) -> dict[str, Measured]:
    """Returns the executable lines of each product file. `root` is the directory in which `binary` was built."""
    profdata, profile = llvm_tool("llvm-profdata"), merge_profiles(PROFILES / binary.name, "coverage")
    export = [llvm_tool("llvm-cov"), "export", str(binary), f"--instr-profile={profile}", "--skip-expansions"]
    export.append(f"--ignore-filename-regex=^{re.escape(root)}/(sim|target)/")
    lcov = subprocess.check_output([*export, "--format=lcov", "--skip-functions"], text=True)
    counts = coverage_report.parse_lcov(lcov)
    # The coverage map has all functions, but the profile has counters only for those that have machine code.
    listing = subprocess.check_output([profdata, "show", "--all-functions", profile], text=True)
    linked_functions = set(re.findall(r"^  (\S+):$", listing, re.MULTILINE))
    linked: dict[str, set[int]] = defaultdict(set)
    for function in json.loads(subprocess.check_output(export))["data"][0]["functions"]:
        if function["name"] in linked_functions:
            for first, _, last, _, _, file, _, kind in function["regions"]:
                if kind == CODE_REGION:
                    linked[function["filenames"][file]].update(range(first, last + 1))
    return {path.removeprefix(root + "/"): Measured(lines, linked[path]) for path, lines in counts.items()}


def report() -> None:
    if not (STATE / "build.json").exists():
        raise Failure(f"{STATE} has no build; run `scripts/blind-spots coverage` first")
    built = json.loads((STATE / "build.json").read_text())
    source = STATE / "source"
    production = frozenset(build for build in ALL_BUILDS if not build[0])
    crates = [str(library.parent.parent.relative_to(source)) for library in source.glob("src/*/src/lib.rs")]
    files = [
        file
        for crate in crates
        for file in read_crate(source, crate, ALL_BUILDS if crate in built["crates"] else production)
    ]
    reasons = coverage_report.read_reasons(REASONS)
    simulated = measure(SIMULATOR, built["root"])
    summary, details = coverage_report.render(files, simulated, reasons)
    product = [*files, *read_crate(source, ".", production)]
    combined = combined_report.render(product, simulated, measure(PRODUCTION, built["root"]))
    summary, details = f"{combined[0]}\n{summary}", combined[1] + details
    (STATE / "report.txt").write_text(summary + details)
    print(f"{summary}\nThe lines and their functions are listed in {(STATE / 'report.txt').relative_to(ROOT)}.")
