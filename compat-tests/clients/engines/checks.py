"""Compares an engine's answers with what was produced."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any

from model import Engine, Table

from services import expect


class Report:
    """Prints each failure, and goes on."""

    def __init__(self, subject: str) -> None:
        self.subject = subject
        self.checks = self.failures = 0

    @contextmanager
    def check(self, what: str) -> Iterator[None]:
        self.checks += 1
        try:
            yield
        except KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:  # noqa: BLE001 (a panic in polars is not an Exception)
            self.failures += 1
            cause = " ".join(f"{type(error).__name__}: {error}".split())
            print(f"FAILED {self.subject}: {what:.120}: {cause:.500}", flush=True)


def same(found: Any, wanted: Any) -> bool:
    """Equality, apart from how an engine hands maps, text and timestamps to Python."""
    if isinstance(wanted, dict) and isinstance(found, dict | list):
        pairs = found.items() if isinstance(found, dict) else found
        found = {key.decode() if isinstance(key, bytes) else key: value for key, value in pairs}
        return found.keys() == wanted.keys() and all(same(found[k], wanted[k]) for k in wanted)
    if isinstance(wanted, list) and isinstance(found, list):
        return len(found) == len(wanted) and all(map(same, found, wanted))
    if isinstance(wanted, str) and isinstance(found, bytes):
        return found == wanted.encode()
    if isinstance(wanted, datetime) and isinstance(found, datetime):
        return found.astimezone(UTC) == wanted.astimezone(UTC)
    return bool(found == wanted)


def expect_offsets(found: list[int], wanted: list[int]) -> None:
    missing, extra = sorted({*wanted} - {*found}), sorted({*found} - {*wanted})
    expect("missing and extra offsets", (missing[:10], extra[:10]), ([], []))
    expect("rows", len(found), len(wanted))


def check_rows(report: Report, engine: Engine, table: Table) -> None:
    rows = sorted(engine.rows(table.name), key=lambda row: row["_kafka_offset"])
    expect_offsets(*([row["_kafka_offset"] for row in each] for each in (rows, table.rows)))
    for column in table.rows[0] if table.rows else ():
        with report.check(f"{table.name}: column {column}"):
            for row, produced in zip(rows, table.rows, strict=True):
                found, wanted = row[column], produced[column]
                if not same(found, engine.stand_in(column) if wanted is None else wanted):
                    raise AssertionError(f"{found!r}, not {wanted!r}, at {row['_kafka_offset']}")


def check_metadata(read: Callable[[], int], name: str, sizes: dict[str, int]) -> None:
    found = read()
    if name in sizes:
        expect("rows", found, sizes[name])


def check_table(report: Report, engine: Engine, table: Table, sizes: dict[str, int]) -> None:
    """`sizes` has the number of rows of those metadata tables for which it is known."""
    with report.check(f"{table.name}: all rows"):
        check_rows(report, engine, table)
    with report.check(f"{table.name}: count(*)"):
        expect("rows", engine.count(table.name), len(table.rows))
    for where in filter(engine.can_filter, table.filters):
        with report.check(f"{table.name}: {where.sql(repr)}"):
            wanted = [row["_kafka_offset"] for row in table.rows if where.accepts(row)]
            expect_offsets(engine.offsets(table.name, where), wanted)
    for name, read in engine.metadata_tables(table.name).items():
        with report.check(f"{table.name}: metadata table {name}"):
            check_metadata(read, name, sizes)
