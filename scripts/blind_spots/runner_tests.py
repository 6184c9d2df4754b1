"""Tests of running mutations, and of both reports."""

import sys
import tempfile
import unittest
from pathlib import Path

from . import combined_report, coverage_report, mutation_report
from .campaign import Run, Source, sources_of
from .coverage_report import Measured, Reason, parse_lcov, read_reasons
from .mutation_report import Label, Result, read_labels
from .mutations import Journal, hunt, schedule
from .process import Exit, execute
from .sample import Sampled
from .syntax import SourceFile
from .verdict import detection_of
from .workspace import ROOT, Failure, Json, mirror


def verdict(word: str, oracle: str = "raft.quorum") -> Json:
    return {"verdict": word, "violation": None if word == "pass" else {"oracle": oracle, "message": "text"}}


def ended(code: int, *lines: Json) -> Exit:
    return Exit(code, 1.0, False, list(lines), "")


class DetectionTests(unittest.TestCase):
    def test_violations_and_panics_are_detections(self) -> None:
        for line in (
            verdict("fail"),
            {"run": verdict("fail")},
            {"models": [verdict("pass"), verdict("fail")], "verdict": "fail"},
        ):
            self.assertEqual(detection_of(ended(1, line)), "raft.quorum: text")
        self.assertIsNotNone(detection_of(ended(70)))

    def test_other_failures_are_not_detections(self) -> None:
        changed_digest = {"digest_same": False, "run": verdict("pass")}
        for line in (verdict("vacuous"), verdict("undecided"), verdict("fail", "sim.determinism"), changed_digest):
            self.assertIsNone(detection_of(ended(1, line)), line)
        self.assertIsNone(detection_of(ended(2)))
        self.assertIsNone(detection_of(ended(-9)))

    def test_an_endless_loop_is_a_hang(self) -> None:
        self.assertRegex(detection_of(execute(["sh", "-c", "while :; do :; done"], {}, 0.1)) or "", "^hang")

    @unittest.skipUnless(sys.platform == "linux", "only Linux enforces the limit")
    def test_memory_is_limited(self) -> None:
        self.assertIn("MemoryError", execute([sys.executable, "-c", "bytes(5 << 30)"], {}, 60).stderr)


class CampaignTests(unittest.TestCase):
    def test_recipe_is_split_into_sources_without_digest_checks(self) -> None:
        recipe = """make: Entering directory
SIMULATOR fuzz a.toml \\\n b.toml --seeds 10..15 --check-determinism 20
SIMULATOR fuzz --seeds 0..100
SIMULATOR core --machine shard --seconds 20
SIMULATOR mutants --check
SIMULATOR model --distinct-min 2000000
scripts/same-digests kv=0..20"""
        expected = [
            Source(("fuzz", "a.toml"), 10, 3),
            Source(("fuzz", "b.toml"), 10, 3),
            Source(("fuzz",), 0, 50),
            Source(("core", "--machine", "shard"), seconds=10),
        ]
        self.assertEqual(
            list(sources_of(recipe, ["read"], 0.5)), [*expected, Source(("model", "--only", "read"), seconds=2)]
        )
        with self.assertRaises(Failure):
            list(sources_of("SIMULATOR fuzz a.toml --seconds 5", [], 1))

    def test_schedule_starts_with_cheap_runs_and_alternates_sources(self) -> None:
        runs = [
            Run(source, [], seconds, [])
            for source, seconds in [("model", 9), ("kv", 1.2), ("kv", 1), ("kv", 1.1), ("raft", 2)]
        ]
        self.assertEqual([run.seconds for run in schedule(runs)], [1, 2, 1.1, 1.2, 9])

    def test_hunt_stops_at_the_limit_resumes_and_stops_at_the_first_detection(self) -> None:
        runs, executed = [Run("kv", [str(seed)], 1, []) for seed in range(6)], []

        def fake(arguments: list[str], seconds_max: float) -> Exit:
            executed.append(arguments[0])
            return ended(0, verdict("fail" if arguments == ["3"] else "pass"))

        limited = hunt(runs, None, 2, fake)
        self.assertEqual((limited.detection, limited.done), (None, 2))
        self.assertEqual(hunt(runs, limited, 10, fake).command, "3")
        self.assertEqual(executed, ["0", "1", "2", "3"])
        self.assertEqual(hunt(runs[3:], limited, 10, fake).done, 1, "another list of runs is searched from its start")

    def test_journal_drops_an_interrupted_write(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "journal")
            Journal(path).put("a", {"done": 1})
            path.write_text(path.read_text() + '["b", {"do')
            Journal(path).put("a", {"done": 2})
            self.assertEqual(Journal(path).entries, {"a": {"done": 2}})

    def test_mirror_leaves_unchanged_files_alone(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            root = Path(directory)
            mirror({"same": b"1", "changed": b"1", "old/removed": b"1"}, root)
            written = (root / "same").stat().st_mtime_ns
            mirror({"same": b"1", "changed": b"2"}, root)
            self.assertEqual(
                {path.name: path.read_text() for path in root.rglob("*") if path.is_file()}, {"same": "1", "changed": "2"}
            )
            self.assertEqual((root / "same").stat().st_mtime_ns, written)


class ReportTests(unittest.TestCase):
    def test_combined_coverage_counts_a_line_that_either_simulation_executes(self) -> None:
        source = b"fn a() {\n    one();\n    two();\n}\n#[cfg(not(madsim))]\nfn b() {}\n#[cfg(test)]\nfn c() {}\n"
        files = [SourceFile(path, source) for path in ("src/env/src/lib.rs", "src/cli/common/output.rs")]
        simulated = {"src/env/src/lib.rs": Measured({1: 1, 2: 1, 3: 0, 4: 0}, set())}
        production = {file.path: Measured({1: 1, 2: 0, 3: 1, 4: 0, 6: 0, 8: 1}, set()) for file in files}
        summary, _ = combined_report.render(files, simulated, production)
        self.assertIn("both simulations: 60.0% (3 of 5 ", summary)
        self.assertIn("terminal output: 50.0% (5 of 10 ", summary)

    def test_coverage_counts_unlinked_and_explained_lines_but_not_mutants_or_comments(self) -> None:
        code = b"""fn used() {
            mutate!(m, a(),
                Bug => b());
            // A comment.
            rare();
        }
        fn unused() {}
        #[cfg(not(madsim))] fn real() {}"""
        counts = parse_lcov(
            "SF:a\n" + "".join(f"DA:{line},{count}\n" for line, count in enumerate([5, 5, 0, 0, 0, 5, 0], 1))
        )["a"]
        reasons = [Reason("src/*", ("u*",), "rare()", "needs a real disk"), Reason("src/*", ("gone",), "", "stale")]
        summary, details = coverage_report.render(
            [SourceFile("src/a/b.rs", code)], {"src/a/b.rs": Measured(counts, set(range(7)))}, reasons
        )
        for text in (
            "60.0% (3 of 5 ",
            "1 with a reason, 1 without",
            "linked lines is 75.0%",
            " 1 executable lines of mutants",
            "(gone) matches no",
        ):
            self.assertIn(text, summary)
        unexplained, explained = details.split("with a reason")
        self.assertIn("unused: 7 (not linked)", unexplained)
        self.assertIn("used: 5\n", explained)
        self.assertIn("src/a/b.rs: 1 lines: 8", details)

    def test_detection_rate_excludes_equivalent_and_then_harmless_survivors(self) -> None:
        names = ["found", "mislabelled", "same", "missed", "new", "slower"]
        sample = [*(Sampled(name, "tuning", 1, "") for name in [*names, "pending"]), Sampled("secret", "held-out", 1, "")]
        results = {name: Result(0, 1, 1, 1, "hang" if name in names[:2] else None) for name in [*names, "secret"]}
        labels = {"mislabelled": Label("equivalent", "why"), "same": Label("equivalent", "why")}
        labels |= {"missed": Label("missed", "why"), "slower": Label("harmless", "why"), "old": Label("missed", "why")}
        report = mutation_report.render(sample, results, labels, "tuning")
        for text in (
            "tuning: 40.0% detected (2 of 5, without 1 equivalent)",
            "harmful: 50.0% detected (2 of 4, without 1 harmless)",
            "not in this sample: old",
            "tested 6 of 7",
            "held-out: 0.0%",
            "survivors: mislabelled",
        ):
            self.assertIn(text, report)
        self.assertNotIn("secret", report)

    def test_malformed_labels_are_rejected(self) -> None:
        entry = '[[survivor]]\nid = "a"\nclass = "missed"\nreason = "why"\n'
        malformed = [
            entry * 2,
            entry.replace("missed", "fine"),
            entry.replace("why", ""),
            entry + "other = 1",
            "survivor = 1",
            "[",
        ]
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "survivors.toml")
            path.write_text(entry)
            self.assertEqual(read_labels(path), {"a": Label("missed", "why")})
            for text in malformed:
                path.write_text(text)
                self.assertRaises(Failure, read_labels, path)

    def test_checked_in_lists_are_well_formed(self) -> None:
        read_labels(ROOT / "sim/store/blind_spots/survivors.toml")
        read_reasons(ROOT / "sim/store/blind_spots/uncovered.toml")
