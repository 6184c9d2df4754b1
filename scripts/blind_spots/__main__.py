"""Measures which product code the simulator rarely or never executes, and which mechanical mutations it does not detect."""

import argparse
import math
import os
import sys
import unittest

from . import branches, coverage, mutations, sample
from .workspace import HERE, Failure


def positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"expected a positive number, not {text}")
    return float(text)


def count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected at least 1, not {text}")
    return int(text)


def parser() -> argparse.ArgumentParser:
    main = argparse.ArgumentParser(prog="scripts/blind-spots", description=__doc__, epilog="See docs/test/BLIND_SPOTS.md.")
    commands = main.add_subparsers(dest="command", required=True)
    lines = commands.add_parser("coverage", help="report the product lines that no simulation executes")
    rare = commands.add_parser("branches", help="report the branches of the client and the node that `fuzz` rarely takes")
    mutate = commands.add_parser("mutations", help="report how many sampled mutations the runs of `make fuzz` detect")
    commands.add_parser("test", help="run the tests of this tool")
    for command in (lines, rare):
        command.add_argument("step", nargs="?", choices=["build", "run", "report"], help="perform only this step")
    rare.add_argument("--seed", type=int, default=0, help="the first seed (default: 0)")
    rare.add_argument("--seeds", type=count, default=600, help="the number of seeds (default: 600, a little over one core-minute)")
    mutate.add_argument("step", nargs="?", choices=["build", "record", "run", "report"], help="perform only this step")
    lines.add_argument(
        "--scale", type=positive, default=1.0, help="multiply the time of the random runs and models (default: 1)"
    )
    mutate.add_argument(
        "--scale", type=positive, default=1.0, help="multiply the seeds and seconds of `make fuzz` (default: 1)"
    )
    for command in (lines, rare, mutate):
        command.add_argument(
            "--jobs", type=count, default=os.cpu_count() or 1, help="parallel runs (default: the number of CPUs)"
        )
    mutate.add_argument("--half", choices=sample.HALVES, default="tuning", help="the half to run and list (default: tuning)")
    mutate.add_argument(
        "--seconds", type=positive, default=30.0, help="CPU time after which a mutation survives (default: 30)"
    )
    mutate.add_argument("--only", default="", metavar="TEXT", help="run only the mutations whose ID contains this text")
    mutate.add_argument(
        "--limit", type=count, metavar="N", help="run only the first N mutations, which are a uniform sample too"
    )
    mutate.add_argument("--seed", type=int, default=1, help="build: the seed of the sample and of its halves (default: 1)")
    mutate.add_argument(
        "--size", type=count, default=200, help="build: the number of mutations in both halves (default: 200)"
    )
    return main


def main() -> int:
    options = parser().parse_args()
    if options.command == "test":
        tests = unittest.defaultTestLoader.discover(str(HERE), "*_tests.py", str(HERE.parent))
        return 0 if unittest.TextTestRunner().run(tests).wasSuccessful() else 1
    steps = [options.step] if options.step else ["build", "run", "report"]
    if options.command != "mutations" and "report" in steps:
        # A missing tool is reported before minutes are spent on the build.
        coverage.llvm_tool("llvm-profdata")
        coverage.llvm_tool("llvm-cov")
    if options.command == "branches":
        if "build" in steps:
            branches.build()
        if "run" in steps:
            branches.run(options.seed, options.seeds, options.jobs)
        if "report" in steps:
            branches.report()
        return 0
    if options.command == "coverage":
        if "build" in steps:
            coverage.build()
        if "run" in steps:
            coverage.run(options.scale, options.jobs)
        if "report" in steps:
            coverage.report()
        return 0
    if "build" in steps:
        sample.build(options.seed, options.size)
    if "record" in steps:
        mutations.record(options.scale, options.jobs)
    if "run" in steps:
        mutations.run(options.half, options.only, options.limit, options.seconds, options.scale, options.jobs)
    if "report" in steps:
        mutations.report(options.half)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        print(f"blind-spots: {failure}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
