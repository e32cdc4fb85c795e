"""What the engines that take SQL have in common."""

from abc import abstractmethod
from datetime import date
from decimal import Decimal

from model import Engine, Filter, Row


class SqlEngine(Engine):
    @abstractmethod
    def query(self, sql: str) -> list[Row]: ...

    @abstractmethod
    def source(self, table: str) -> str:
        """The table's name in a query."""

    def literal(self, value: object) -> str:
        if isinstance(value, bytes):
            return f"unhex('{value.hex()}')"
        if isinstance(value, Decimal):
            return f"{value:f}"
        return f"'{value}'" if isinstance(value, str | date) else str(value)

    def rows(self, table: str) -> list[Row]:
        return self.query(f"SELECT * FROM {self.source(table)}")

    def offsets(self, table: str, where: Filter) -> list[int]:
        sql = f"SELECT _kafka_offset FROM {self.source(table)} WHERE {where.sql(self.literal)}"
        return [row["_kafka_offset"] for row in self.query(sql)]

    def count(self, table: str) -> int:
        return int(self.query(f"SELECT count(*) AS n FROM {self.source(table)}")[0]["n"])

    def size_of(self, source: str) -> int:
        return len(self.query(f"SELECT * FROM {source}"))
