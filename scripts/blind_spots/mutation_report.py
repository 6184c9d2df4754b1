"""Computes the detection rate of each half, and lists the survivors."""

from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from .coverage_report import percent
from .operators import number_of
from .sample import HALVES, Sampled
from .workspace import Failure, read_entries

CLASSES = ("missed", "harmless", "equivalent")


@dataclass(frozen=True)
class Result:
    plan: int  # identifies the list of runs that reach the mutation
    done: int
    runs: int
    seconds: float
    detection: str | None = None
    command: str | None = None  # the run that detected the mutation

    def describe(self) -> str:
        if self.detection:
            return f"{self.detection.split(':')[0]} in `{self.command}` after {self.seconds:.1f} s"
        if self.runs == 0:
            return "no run reaches it with a different value"
        return f"passed {self.done} of the {self.runs} runs that reach it in {self.seconds:.1f} s"


@dataclass(frozen=True)
class Label:
    kind: str  # one of CLASSES
    reason: str


def read_labels(path: Path) -> dict[str, Label]:
    labels = {}
    for entry in read_entries(path, "survivor", {"id": str, "class": str, "reason": str}, {}):
        if entry["class"] not in CLASSES:
            raise Failure(f"{path}: `{entry['id']}` has the class `{entry['class']}`; expected one of {', '.join(CLASSES)}")
        if entry["id"] in labels:
            raise Failure(f"{path}: `{entry['id']}` is listed twice; remove one entry")
        labels[entry["id"]] = Label(entry["class"], entry["reason"])
    return labels


def class_of(result: Result, label: Label | None) -> str:
    if result.detection:
        return "detected"
    return label.kind if label else "unclassified"


def render(sample: list[Sampled], results: dict[str, Result], labels: dict[str, Label], listed_half: str) -> str:
    """Gives the rates of both halves, but the survivors of only one, so that tuning does not reveal the held-out half."""
    rows, rates = [], []
    for half in HALVES:
        members = [mutation for mutation in sample if mutation.half == half]
        tested = [
            (mutation, results[mutation.id], labels.get(mutation.id)) for mutation in members if mutation.id in results
        ]
        if not tested:
            rates.append(f"{half}: not run")
            continue
        counts = Counter(class_of(result, label) for _, result, label in tested)
        total = len(tested) - counts["equivalent"]
        harmful = total - counts["harmless"]
        unfinished = sum(not result.detection and result.done < result.runs for _, result, _ in tested)
        detectors = Counter(result.detection.split(":")[0] for _, result, _ in tested if result.detection)
        rates += [
            f"{half}: {percent(counts['detected'], total)} detected ({counts['detected']} of {total}, without {counts['equivalent']} equivalent)",
            f"    harmful: {percent(counts['detected'], harmful)} detected ({counts['detected']} of {harmful}, without {counts['harmless']} harmless)",
            f"    tested {len(tested)} of {len(members)} in {sum(result.seconds for _, result, _ in tested):.0f} core-seconds",
            f"    survivors: {counts['missed']} missed, {counts['unclassified']} unclassified; {unfinished} stopped at the time limit",
            f"    detected by: {', '.join(f'{name} {count}' for name, count in detectors.most_common())}",
        ]
        for mutation, result, label in sorted(tested, key=lambda entry: entry[0].id) if half == listed_half else []:
            if not result.detection:
                rows += [f"{class_of(result, label)}: {mutation.id}", f"    line {mutation.line}: {mutation.code}"]
                rows += [
                    f"    MUTATION={number_of(mutation.id)}: {result.describe()}",
                    *([f"    {label.reason}"] if label else []),
                ]
            elif label:
                rows.append(f"detected, so remove it from the survivors: {mutation.id}")
    sampled = {mutation.id for mutation in sample}
    rows += [f"not in this sample: {identity}" for identity in labels if identity not in sampled]
    return "\n".join([*rows, "", *rates])
