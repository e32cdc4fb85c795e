"""Runs Apache Kafka's own cluster tests against Ottla (OTTLA_BIN, or a release build)."""

import argparse
import hashlib
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby

from execution import HERE, ClassRun, Method, Tests
from verdicts import PAGE, Verdicts, matches


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/conformance", description=__doc__)
    parser.add_argument("tests", nargs="*", help="CLASS or CLASS.METHOD, with * (default: all)")
    for flag, text in {
        "--quick": "select the tests of quick.txt, which take about a minute",
        "--list": "only print the selected methods",
        "--kafka": "run on Apache Kafka, as a control",
        "--resume": "keep this binary's results, and run the methods that have none",
        "--failed": "keep the expected results of any binary, and run the other methods",
        "--update": "write the result of all tests to the compatibility page",
    }.items():
        parser.add_argument(flag, action="store_true", help=text)
    jobs = 2 * len(os.sched_getaffinity(0))
    parser.add_argument("--jobs", type=int, default=jobs, help=f"classes at a time ({jobs})")
    parser.add_argument("--shard", metavar="I/N", help="select the Ith of N groups of classes")
    args = parser.parse_args()
    if args.shard and not re.fullmatch(r"[1-9]\d*/[1-9]\d*", args.shard):
        parser.error("--shard must be like 1/4")
    if args.quick:
        lines = (HERE / "quick.txt").read_text().splitlines()
        args.tests += [line for line in lines if line and not line.startswith("#")]
    if args.update and (args.tests or args.shard or args.kafka):
        parser.error("--update needs the results of all tests on Ottla")
    if args.jobs < 1:
        parser.error("--jobs must be at least 1")
    return args


def select(methods: list[Method], patterns: list[str]) -> list[Method]:
    selected: set[Method] = set()
    for pattern in patterns or ["*"]:
        name = pattern.partition("#")[0]
        found = [one for one in methods if matches(str(one), name) or one.java_class == name]
        if not found:
            sys.exit(f"conformance: no test is called {pattern}; --list prints the names")
        selected.update(found)
    return sorted(selected)


def select_shard(methods: list[Method], shard: str) -> list[Method]:
    """Deals the classes out by size, so that the shards have similar numbers of methods."""
    index, count = map(int, shard.split("/"))
    by_size = [name for name, _ in Counter(one.java_class for one in methods).most_common()]
    classes = by_size[index - 1 :: count]
    if index > count or not classes:
        sys.exit(f"conformance: the shard {shard} has no tests")
    return [one for one in methods if one.java_class in classes]


def choose_binary() -> str:
    """Sets OTTLA_BIN, and returns the digest of that file."""
    binary = os.environ.get("OTTLA_BIN") or subprocess.check_output("scripts/build", text=True)
    os.environ["OTTLA_BIN"] = os.path.abspath(binary.strip())
    if not os.access(os.environ["OTTLA_BIN"], os.X_OK):
        sys.exit(f"conformance: OTTLA_BIN is not a program: {binary}")
    with open(os.environ["OTTLA_BIN"], "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def execute(tests: Tests, runs: list[ClassRun], jobs: int) -> None:
    def one(run: ClassRun) -> None:
        run.run(tests)
        outcomes = Counter(result.outcome for result in run.results())
        counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items())
        print(f"{run.java_class}: {counts}", flush=True)

    # The largest classes start first, so that none of them runs alone at the end.
    runs = sorted((run for run in runs if run.pending()), key=lambda run: -len(run.pending()))
    with ThreadPoolExecutor(jobs) as pool:
        list(pool.map(one, runs))


def main() -> int:
    # The JVMs end with this process, and the finished methods are already in their files.
    for ending in (signal.SIGINT, signal.SIGPIPE):
        signal.signal(ending, signal.SIG_DFL)
    args = arguments()
    tests = Tests()
    verdicts = Verdicts(tests.methods())
    methods = select(tests.methods(), args.tests)
    if args.shard:
        methods = select_shard(methods, args.shard)
    if args.list:
        print(*methods, sep="\n")
        return 0
    digest = "Kafka" if args.kafka else choose_binary()
    classes = groupby(methods, key=lambda method: method.java_class)
    runs = [ClassRun(list(of_class), args.kafka) for _, of_class in classes]
    mixed = sum(run.adopt(digest, keep_results=args.failed) for run in runs)
    for run in runs:
        if args.failed:
            wrong = (one for one in run.results() if verdicts.objection(one, args.kafka))
            run.forget({result.method.name for result in wrong})
        elif not args.resume:
            run.forget(set(run.methods))
    execute(tests, runs, args.jobs)

    results = [result for run in runs for result in run.results()]
    counts = Counter[str]()
    for result in results:
        objection = verdicts.objection(result, args.kafka)
        if objection:
            print(f"UNEXPECTED {result.case}: {objection}")
        counts["failed" if objection else "passed" if result.outcome == "pass" else "listed"] += 1
    print(f"The log of each case is in {runs[0].folder.parent}.")
    print(
        f"conformance: of {len(results)} cases, {counts['passed']} pass,"
        f" {counts['listed']} are listed or disabled, and {counts['failed']} are unexpected"
    )
    if counts["failed"]:
        return 1
    if mixed:
        sys.exit(f"conformance: {mixed} classes have results of another binary; run --resume")
    is_complete = not (args.tests or args.shard or args.kafka)
    if args.update:
        PAGE.write_text(verdicts.page(results))
    elif is_complete and PAGE.read_text() != verdicts.page(results):
        sys.exit(f"conformance: {PAGE.name} is outdated; run scripts/conformance --resume --update")
    return 0


if __name__ == "__main__":
    sys.exit(main())
