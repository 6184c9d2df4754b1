"""Draws the sample of mutations and compiles it into one simulator."""

import json
import shutil
import sys
from collections import defaultdict
from collections.abc import Container, Iterable
from dataclasses import asdict, dataclass

from .operators import Mutation, mutations_of, number_of
from .schemata import Rewritten
from .syntax import SourceFile, read_crate
from .workspace import (
    HERE,
    ROOT,
    Failure,
    Json,
    build_simulator,
    compile_failure,
    mirror,
    read_files,
)

STATE = ROOT / "target/mutations"
SIMULATOR = STATE / "eraft-sim"
HALVES = ("tuning", "held-out")
SCOPE = {"src/raft": "", "src/machine": "", "src/client": "", "src/node": "src/node/src/replica/"}
# Cargo needs every file that a manifest of the workspace names.
COPIED = ["Cargo.toml", "Cargo.lock", "benches", "checker", "proto", "scenarios", "sim", "src", "torture"]
# The build has more mutations than the sample. Replacing those that do not compile then needs no further builds.
SPARE_FACTOR = 1.3


@dataclass(frozen=True)
class Sampled:
    id: str
    half: str
    line: int
    code: str


def half_of(identity: str, seed: int) -> str:
    return HALVES[number_of(f"half {seed} {identity}") % 2]


def shuffled(mutations: Iterable[Mutation], seed: int, half: str) -> list[Mutation]:
    """Returns one half of all mutations in random order. Adding or removing a mutation does not move the others."""
    members = (mutation for mutation in mutations if half_of(mutation.id, seed) == half)
    return sorted(members, key=lambda mutation: number_of(f"rank {seed} {mutation.id}"))


def viable_prefix(ordered: list[Mutation], unviable: Container[str], size: int) -> list[Mutation]:
    """Returns the mutations that may compile in a prefix of `ordered` that has at least `size` of them, if possible."""
    length = int(size * SPARE_FACTOR)
    while len(viable := [mutation for mutation in ordered[:length] if mutation.id not in unviable]) < size and length < len(
        ordered
    ):
        length += size // 4 + 1
    return viable


def blamed(error: Json, files: dict[str, Rewritten]) -> list[Mutation]:
    """Returns the mutations that caused a compiler error, looking at its primary span first."""
    spans = sorted(error["spans"], key=lambda span: not span["is_primary"])
    for span in spans + [span for note in error["children"] for span in note["spans"]]:
        while span:
            file = files.get(span["file_name"])
            if file and (mutations := file.blame((span["byte_start"], span["byte_end"]))):
                return mutations
            span = span["expansion"] and span["expansion"]["span"]
    return []


def read_scope() -> dict[str, SourceFile]:
    return {
        file.path: file
        for crate, prefix in SCOPE.items()
        for file in read_crate(ROOT, crate)
        if file.path.startswith(prefix)
    }


def build(seed: int, size: int) -> None:
    files = read_scope()
    mutations = [mutation for file in files.values() for mutation in mutations_of(file)]
    halves = {half: shuffled(mutations, seed, half) for half in HALVES}
    # A mutation that did not compile is tried again when its file changes.
    versions = {mutation.id: number_of(files[mutation.file].source.decode()) for mutation in mutations}
    cache = STATE / "unviable.json"
    unviable: dict[str, Json] = json.loads(cache.read_text()) if cache.exists() else {}
    unviable = {identity: entry for identity, entry in unviable.items() if versions.get(identity) == entry["version"]}
    contents = read_files(COPIED)
    contents["src/base/src/lib.rs"] += b"pub mod switch;\n"
    contents["src/base/src/switch.rs"] = (HERE / "switch.rs").read_bytes()
    while True:
        viable = {half: viable_prefix(ordered, unviable, (size + 1) // 2) for half, ordered in halves.items()}
        by_file = defaultdict(list)
        for half in HALVES:
            for mutation in viable[half]:
                by_file[mutation.file].append(mutation)
        rewritten = {path: Rewritten(files[path].source, members) for path, members in by_file.items()}
        mirror(contents | {path: bytes(file.text) for path, file in rewritten.items()}, STATE / "source")
        print(f"mutations: compiling {sum(map(len, viable.values()))} of {len(mutations)} mutations", file=sys.stderr)
        result = build_simulator(STATE / "source", "rustc-mutations")
        if result.executable:
            break
        rejected = {mutation.id: error["message"] for error in result.errors for mutation in blamed(error, rewritten)}
        if not rejected:
            raise compile_failure(result.errors)
        unviable |= {identity: {"version": versions[identity], "error": error} for identity, error in rejected.items()}
        cache.write_text(json.dumps(unviable, indent=1))
    shutil.copy(result.executable, SIMULATOR)
    sample = [
        Sampled(mutation.id, half, mutation.line, files[mutation.file].lines[mutation.line - 1].decode().strip())
        for half in HALVES
        for mutation in viable[half][: (size + 1) // 2]
    ]
    (STATE / "sample.json").write_text(
        json.dumps({"seed": seed, "population": len(mutations), "sample": list(map(asdict, sample))})
    )


def read_sample() -> tuple[str, list[Sampled]]:
    """Returns a description of the sample, and its mutations."""
    if not (STATE / "sample.json").exists():
        raise Failure(f"{STATE} has no build; run `scripts/blind-spots mutations build` first")
    saved = json.loads((STATE / "sample.json").read_text())
    sample = [Sampled(**entry) for entry in saved["sample"]]
    return f"{len(sample)} of {saved['population']} mutations, sampled with seed {saved['seed']}", sample
