"""Reads tables with DuckDB."""

from collections.abc import Callable
from functools import partial

from model import Row
from read_table import connect_to_duckdb
from sql_engine import SqlEngine


class Reader(SqlEngine):
    def __init__(self, catalog: str) -> None:
        self.connection = connect_to_duckdb()
        self.connection.execute(
            f"ATTACH '' AS kafka (TYPE iceberg, ENDPOINT '{catalog}', AUTHORIZATION_TYPE 'none')"
        )

    def query(self, sql: str) -> list[Row]:
        result = self.connection.execute(sql)
        names = [column[0] for column in result.description]
        return [dict(zip(names, row, strict=True)) for row in result.fetchall()]

    def source(self, table: str) -> str:
        return f'kafka.ottla."{table}"'

    def metadata_tables(self, table: str) -> dict[str, Callable[[], int]]:
        return {
            name: partial(self.size_of, f"iceberg_{name}('{self.source(table)}')")
            for name in ("snapshots", "metadata", "column_stats", "partition_stats")
        }
