"""Reads tables with Spark."""

import os
from collections.abc import Callable
from functools import partial

from model import Row
from pyspark.sql import SparkSession
from sql_engine import SqlEngine

METADATA_TABLES = ["snapshots", "history", "refs", "manifests", "entries", "files", "partitions"]
METADATA_TABLES += ["position_deletes", "metadata_log_entries", "all_files"]


class Reader(SqlEngine):
    def __init__(self, catalog: str) -> None:
        os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
        self.spark = SparkSession.builder.config(
            map={
                "spark.sql.catalog.kafka": "org.apache.iceberg.spark.SparkCatalog",
                "spark.sql.catalog.kafka.type": "rest",
                "spark.sql.catalog.kafka.uri": catalog,
                "spark.sql.catalog.kafka.cache-enabled": "false",
                "spark.master": "local[1]",
                "spark.driver.host": "127.0.0.1",
                "spark.driver.extraClassPath": f"{os.environ['ICEBERG_JARS']}/*",
                # Iceberg's Arrow needs a kind of memory access that Netty otherwise avoids.
                "spark.driver.extraJavaOptions": "--sun-misc-unsafe-memory-access=allow "
                "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
                "spark.sql.shuffle.partitions": "1",
                "spark.ui.enabled": "false",
                "spark.ui.showConsoleProgress": "false",
                "spark.log.level": "OFF",
            }
        ).getOrCreate()

    def query(self, sql: str) -> list[Row]:
        return [row.asDict(recursive=True) for row in self.spark.sql(sql).collect()]

    def source(self, table: str) -> str:
        return f"kafka.ottla.`{table}`"

    def metadata_tables(self, table: str) -> dict[str, Callable[[], int]]:
        source = self.source(table)
        return {name: partial(self.size_of, f"{source}.{name}") for name in METADATA_TABLES}
