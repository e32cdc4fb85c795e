"""Reads tables with pyiceberg."""

from collections.abc import Callable
from decimal import Context, Decimal
from functools import partial
from typing import Any

from model import COMPARISONS, Engine, Filter, Row
from pyiceberg import expressions
from pyiceberg.catalog.rest import RestCatalog

METADATA_TABLES = ["snapshots", "history", "refs", "manifests", "entries", "files", "partitions"]
METADATA_TABLES += ["data_files", "delete_files", "metadata_log_entries", "all_files"]
PREDICATES = {
    "=": expressions.EqualTo,
    "<": expressions.LessThan,
    ">=": expressions.GreaterThanOrEqual,
    "IS NULL": expressions.IsNull,
    "IS NOT NULL": expressions.NotNull,
}


class Reader(Engine):
    def __init__(self, catalog: str) -> None:
        self.catalog = RestCatalog("kafka", uri=catalog)

    def load(self, table: str) -> Any:
        return self.catalog.load_table(("ottla", table))

    def rows(self, table: str) -> list[Row]:
        return list(self.load(table).scan().to_arrow().to_pylist())

    def offsets(self, table: str, where: Filter) -> list[int]:
        loaded, value = self.load(table), where.value
        if isinstance(value, Decimal):  # pyiceberg insists on the column's scale.
            scale = loaded.schema().find_type(where.column).scale
            value = value.quantize(Decimal(10) ** -scale, context=Context(prec=38))
        operands = [value] if where.test in COMPARISONS else []
        scan = loaded.scan(PREDICATES[where.test](where.column, *operands))
        return list(scan.to_arrow()["_kafka_offset"].to_pylist())

    def count(self, table: str) -> int:
        return int(self.load(table).scan().count())

    def metadata_tables(self, table: str) -> dict[str, Callable[[], int]]:
        def size_of(name: str) -> int:
            return len(getattr(self.load(table).inspect, name)())

        return {name: partial(size_of, name) for name in METADATA_TABLES}

    def stand_in(self, column: str) -> object:
        return [] if column == "list_of_structs" else None

    def can_filter(self, where: Filter) -> bool:
        return where.column not in ("a_list", "a_map", "list_of_structs", "map_of_lists")
