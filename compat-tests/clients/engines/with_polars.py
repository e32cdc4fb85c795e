"""Reads tables with polars, which finds them through pyiceberg and reads the files itself."""

import os

import polars
from model import COMPARISONS, Engine, Filter, Row
from pyiceberg.catalog.rest import RestCatalog


class Reader(Engine):
    def __init__(self, catalog: str) -> None:
        os.environ["POLARS_ICEBERG_PLANNER"] = "pyiceberg"  # The other is a separate package.
        self.catalog = RestCatalog("kafka", uri=catalog)

    def scan(self, table: str) -> polars.LazyFrame:
        return polars.scan_iceberg(self.catalog.load_table(("ottla", table)))

    def rows(self, table: str) -> list[Row]:
        return list(self.scan(table).collect().to_dicts())

    def offsets(self, table: str, where: Filter) -> list[int]:
        name, *members = where.column.split(".")
        column = polars.col(name)
        for member in members:
            column = column.struct.field(member)
        if where.test in COMPARISONS:
            test = COMPARISONS[where.test](column, where.value)
        else:
            test = column.is_null() if where.test == "IS NULL" else column.is_not_null()
        return list(self.scan(table).filter(test).select("_kafka_offset").collect().to_series())

    def count(self, table: str) -> int:
        return int(self.scan(table).select(polars.len()).collect().item())
