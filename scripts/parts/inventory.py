"""Checks that each test of the workspace belongs to exactly one part of scripts/test.

Each argument is a file that is named after a part, and has the part's listings from cargo-nextest.
A listing also names the tests of its binaries that it does not select.
"""

import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

# The package, the kind and the name of a test binary.
Target = tuple[str, str, str]


def targets() -> set[Target]:
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    return {
        (package["name"], target["kind"][0], target["name"])
        for package in json.loads(subprocess.check_output(command))["packages"]
        for target in package["targets"]
        if target["test"]
    }


def main() -> int:
    unlisted = targets()
    parts_of: dict[str, list[str]] = {}
    for file in map(Path, sys.argv[1:]):
        for listing in file.read_text().splitlines():
            for binary, suite in json.loads(listing)["rust-suites"].items():
                if suite["status"] == "listed":
                    unlisted.discard((suite["package-name"], suite["kind"], suite["binary-name"]))
                for name, test in suite["testcases"].items():
                    parts = parts_of.setdefault(f"{binary} {name}", [])
                    if test["filter-match"]["status"] == "matches":
                        parts.append(file.name)
    errors = [f"no part has the tests of {' '.join(target)}" for target in sorted(unlisted)]
    errors += [f"{test} is in {it or 'no part'}" for test, it in parts_of.items() if len(it) != 1]
    counts = Counter(part for parts in parts_of.values() for part in parts)
    print(f"{len(parts_of)} tests:", ", ".join(f"{part} {count}" for part, count in counts.items()))
    for error in errors:
        print(f"Error: {error}; see scripts/parts/normal.sh")
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
