"""Judges results by verdicts.txt, and writes the table of the compatibility page."""

import re
import sys
from collections import Counter
from fnmatch import fnmatchcase
from typing import NamedTuple

from execution import HERE, SUITES, Method, Result

PAGE = HERE.parents[1] / "docs/reference/compatibility.md"
GENERATED = re.compile(r"(?<=<!-- scripts/conformance -->\n).*(?=<!-- end -->)", re.DOTALL)
EXCLUSIONS = {
    "kafka": "Fail on Kafka too",
    "internals": "Need the Java objects or the internal protocol of a Kafka node",
    "plug-in": "Need a Java plug-in in the broker",
}


class Entry(NamedTuple):
    pattern: str
    verdict: str
    # A part of the expected error. It shows that the case still gets as far as it did.
    error: str


def matches(case: str, pattern: str) -> bool:
    """A pattern names a class, a method or one variant of it, and may contain `*`."""
    names = (case, case.partition("#")[0], case.partition(".")[0])
    return any(fnmatchcase(name, pattern) for name in names)


class Verdicts:
    def __init__(self, methods: list[Method]) -> None:
        self.entries: list[Entry] = []
        page = PAGE.read_text()
        verdict = ""
        for number, line in enumerate((HERE / "verdicts.txt").read_text().splitlines(), 1):
            if not line.strip() or line.startswith("#"):
                continue
            if line.startswith(" "):
                pattern, _, error = line.strip().partition(" ")
                if not any(matches(str(method), pattern.partition("#")[0]) for method in methods):
                    sys.exit(f"verdicts.txt:{number}: no test is called {pattern}")
                self.entries.append(Entry(pattern, verdict, error.strip()))
                continue
            verdict, _, reason = line.partition(": ")
            if verdict not in [*EXCLUSIONS, "difference"] or not reason:
                sys.exit(f"verdicts.txt:{number}: expected a verdict, a colon and a reason")
            if verdict == "difference" and f"\n| {reason} |" not in page:
                sys.exit(f"verdicts.txt:{number}: {PAGE.name} has no row that begins with this")

    def entry(self, result: Result) -> Entry:
        """Returns the first entry for the case, or the one that it has without being listed."""
        if result.outcome == "disabled":
            return Entry(result.case, "disabled", "")
        listed = (entry for entry in self.entries if matches(result.case, entry.pattern))
        return next(listed, Entry(result.case, "pass", ""))

    def of(self, result: Result) -> str:
        return self.entry(result).verdict

    def objection(self, result: Result, on_kafka: bool) -> str | None:
        """Says why the result is not the expected one."""
        _, verdict, error = self.entry(result)
        should_pass = verdict != "kafka" if on_kafka else verdict == "pass"
        if result.outcome == "pass":
            return None if should_pass else f'passes, but verdicts.txt lists it as "{verdict}"'
        is_as_listed = result.outcome != "crash" and (on_kafka or error in result.detail)
        if verdict == "disabled" or (is_as_listed and not should_pass):
            return None
        return f"{result.outcome}: {result.detail}"

    def page(self, results: list[Result]) -> str:
        """Returns the compatibility page with the figures of a complete run."""
        counts = Counter((result.method.suite, self.of(result)) for result in results)

        def row(title: str, *verdicts: str) -> str:
            cells = [sum(counts[suite, one] for one in verdicts) for suite in SUITES.values()]
            return f"| {title} | {' | '.join(f'{cell:,}' for cell in [*cells, sum(cells)])} |"

        ran = ["pass", "difference", *EXCLUSIONS]
        totals = Counter(map(self.of, results))
        passed, eligible = totals["pass"], totals["pass"] + totals["difference"]
        summary = (
            f"**Ottla passes {passed:,} of the {eligible:,} cases of Apache Kafka's own cluster"
            f" tests that apply to it ({passed * 1000 // eligible / 10} %).**"
        )
        lines = [
            summary,
            "",
            f"| Cases | {' | '.join(SUITES.values())} | all |",
            "|---|" + "---:|" * (len(SUITES) + 1),
            row("Exist", "disabled", *ran),
            row("Are disabled in Kafka", "disabled"),
            row("Ran", *ran),
            row("**Pass**", "pass"),
            row("**Fail because of a difference on this page**", "difference"),
            *(row(title, verdict) for verdict, title in EXCLUSIONS.items()),
        ]
        return GENERATED.sub("\n".join(lines) + "\n", PAGE.read_text())
