"""Reads tables with ClickHouse, embedded as chdb."""

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from functools import partial

import pyarrow
from chdb.session import Session
from model import Filter, Row
from sql_engine import SqlEngine

# ClickHouse has no null for these types.
STAND_INS: dict[str, object] = {
    "a_struct": {"x": None, "label": None},
    "a_list": [],
    "a_map": {},
    "list_of_structs": [],
    "map_of_lists": {},
}


class Reader(SqlEngine):
    def __init__(self, catalog: str) -> None:
        self.session = Session()
        # A String may hold any bytes, which a string in Arrow may not.
        self.session.query("SET output_format_arrow_string_as_string = 0")
        self.session.query("SET allow_database_iceberg = 1")
        self.session.query(
            f"""CREATE DATABASE kafka ENGINE = DataLakeCatalog('{catalog}')
                SETTINGS catalog_type = 'rest', warehouse = 'ottla', vended_credentials = false"""
        )

    def query(self, sql: str) -> list[Row]:
        answer = self.session.query(sql, "Arrow").bytes()
        return list(pyarrow.ipc.open_file(answer).read_all().to_pylist()) if answer else []

    def source(self, table: str) -> str:
        return f"kafka.`ottla.{table}`"

    def literal(self, value: object) -> str:
        if isinstance(value, Decimal):
            return f"toDecimal128('{value:f}', 10)"  # A plain number would be a float.
        return super().literal(value.replace(tzinfo=None) if isinstance(value, datetime) else value)

    def metadata_tables(self, table: str) -> dict[str, Callable[[], int]]:
        where = f"WHERE database = 'kafka' AND table = 'ottla.{table}'"
        return {
            "snapshots": partial(self.size_of, f"system.iceberg_history {where}"),
            "files": partial(self.size_of, f"system.iceberg_files {where}"),
        }

    def stand_in(self, column: str) -> object:
        return STAND_INS.get(column)

    def can_filter(self, where: Filter) -> bool:
        return where.column not in STAND_INS
