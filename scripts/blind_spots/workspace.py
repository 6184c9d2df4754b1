"""Locates the repository, copies its sources, and builds the simulator."""

import json
import os
import subprocess
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
Json = dict[str, Any]


class Failure(Exception):
    """An error that is reported to the user without a traceback."""


def files_below(root: Path, names: Iterable[str]) -> Iterator[str]:
    """Yields the files in the given files and directories, relative to `root`."""
    for name in names:
        if (root / name).is_file():
            yield name
        for directory, children, files in os.walk(root / name, followlinks=True):
            children[:] = [child for child in children if child not in ("target", "__pycache__")]
            yield from (str(Path(directory, file).relative_to(root)) for file in files)


def mirror(contents: dict[str, bytes], destination: Path) -> None:
    """Makes `destination` hold exactly these files. Unchanged files keep their times, so Cargo does not rebuild them."""
    for name in set(files_below(destination, ["."])) - contents.keys():
        (destination / name).unlink()
    for name, content in contents.items():
        path = destination / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)


def read_files(names: Iterable[str]) -> dict[str, bytes]:
    return {name: (ROOT / name).read_bytes() for name in files_below(ROOT, names)}


def regression_artifacts() -> list[str]:
    """Returns the artifacts of the corpus that run correct code."""
    paths = sorted(ROOT.glob("scenarios/regressions/*.json"))
    return [str(path.relative_to(ROOT)) for path in paths if not json.loads(path.read_text()).get("mutant")]


@dataclass
class Build:
    executable: Path | None = None  # None if the build failed
    crates: set[str] = field(default_factory=set)  # the directories of the workspace's compiled crates
    errors: list[Json] = field(default_factory=list)  # rustc's diagnostics


def build_simulator(source: Path, wrapper: str) -> Build:
    """Builds the workspace in `source` as `cargo sim` does, but through one of the rustc wrappers in this directory."""
    command = ["build", "--config", "build.rustflags=['--cfg','madsim']", "--target-dir", str(ROOT / "target/sim")]
    command += ["--profile", "sim", "-p", "eraft-sim", "--bin", "eraft-sim", "--keep-going"]
    return build_binary("eraft-sim", command, source, wrapper)


def build_production(wrapper: str) -> Build:
    """Builds the simulation of the production build. It selects packages as `make test` does, to reuse its dependencies."""
    command = ["test", "--no-run", "--workspace", "--exclude", "eraft-sim", "--features", "eraft/mutants", "--test", "campaign"]
    return build_binary("eraft-sim-production", command, ROOT, wrapper)


def build_binary(name: str, arguments: list[str], source: Path, wrapper: str) -> Build:
    command = ["cargo", *arguments, "--quiet", "--message-format", "json"]
    environment = {name: value for name, value in os.environ.items() if name not in ("RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS")}
    environment["RUSTC_WORKSPACE_WRAPPER"] = str(HERE / wrapper)
    result = subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True, check=False)
    build = Build()
    for message in map(json.loads, result.stdout.splitlines()):
        if message["reason"] == "compiler-message" and message["message"]["level"] == "error":
            build.errors.append(message["message"])
        elif message["reason"] == "compiler-artifact":
            directory = Path(message["manifest_path"]).parent
            if directory.is_relative_to(source.resolve()):
                build.crates.add(str(directory.relative_to(source.resolve())))
            if message["executable"] and message["target"]["name"] == name:
                build.executable = Path(message["executable"])
    if build.executable is None and not build.errors:
        raise Failure(f"cannot build {name} in {source}:\n{result.stderr}")
    return build


def compile_failure(errors: list[Json]) -> Failure:
    return Failure("the simulator does not compile:\n" + "".join(error["rendered"] for error in errors[:5]))


def read_entries(path: Path, table: str, required: dict[str, type], optional: dict[str, type]) -> list[Json]:
    """Reads the `[[table]]` entries of a TOML file and checks their keys."""
    try:
        document = tomllib.loads(path.read_text())
    except (OSError, tomllib.TOMLDecodeError) as error:
        raise Failure(f"cannot read {path}: {error}") from error
    entries = document.pop(table, [])
    if document or not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        raise Failure(f"{path}: expected only [[{table}]] entries")
    types = required | optional
    for number, entry in enumerate(entries, 1):
        for key in sorted(required.keys() | entry.keys()):
            if key not in types:
                raise Failure(f"{path}: entry {number}: unknown key `{key}`; expected {', '.join(types)}")
            if not isinstance(entry.get(key), types[key]) or not entry[key]:
                raise Failure(f"{path}: entry {number}: `{key}` must be a non-empty {types[key].__name__}")
    return entries
