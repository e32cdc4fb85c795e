"""What the test expects of a table, and what it asks of an engine."""

import operator
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

Row = dict[str, Any]
COMPARISONS: dict[str, Callable[[Any, Any], Any]] = {
    "=": operator.eq,
    "<": operator.lt,
    ">=": operator.ge,
}


@dataclass
class Filter:
    column: str  # A dot leads into a struct.
    test: str  # One of COMPARISONS, "IS NULL" or "IS NOT NULL".
    value: Any = None

    def accepts(self, row: Row) -> bool:
        found = cell(row, self.column)
        if self.test in COMPARISONS:
            return found is not None and bool(COMPARISONS[self.test](found, self.value))
        return (found is None) == (self.test == "IS NULL")

    def sql(self, literal: Callable[[Any], str]) -> str:
        operand = f" {literal(self.value)}" if self.test in COMPARISONS else ""
        return f"{self.column} {self.test}{operand}"


@dataclass
class Table:
    name: str
    rows: list[Row]  # In the order of their offsets.
    filters: list[Filter] = field(default_factory=list)
    partitioned_by: list[str] = field(default_factory=list)
    needs_deletes: bool = False


class Engine(ABC):
    @abstractmethod
    def rows(self, table: str) -> list[Row]:
        """All rows with all columns."""

    @abstractmethod
    def offsets(self, table: str, where: Filter) -> list[int]:
        """The offsets of the rows that pass the filter."""

    @abstractmethod
    def count(self, table: str) -> int:
        """The number of rows, which an engine may take from the metadata."""

    def metadata_tables(self, table: str) -> dict[str, Callable[[], int]]:
        """For each metadata table, a function that reads all of it and counts the rows."""
        return {}

    def stand_in(self, column: str) -> object:
        """What the engine returns for null in this column."""
        return None

    def can_filter(self, where: Filter) -> bool:
        """False if the engine cannot apply the filter to any Iceberg table."""
        return True


def cell(row: Row, path: str) -> Any:
    value: Any = row
    for name in path.split("."):
        value = None if value is None else value[name]
    return value


def filters_on(rows: list[Row], *columns: str) -> list[Filter]:
    """Tests for null, for both extremes, which are bounds of files, and for two ranges."""
    filters = []
    for column in columns:
        filters += [Filter(column, "IS NULL"), Filter(column, "IS NOT NULL")]
        values = [value for row in rows if (value := cell(row, column)) is not None]
        if isinstance(values[0], list | dict):
            continue
        values = sorted(set(values))
        middle = values[len(values) // 2]
        filters += [Filter(column, "=", values[0]), Filter(column, "=", values[-1])]
        filters += [Filter(column, "<", middle), Filter(column, ">=", middle)]
    return filters
