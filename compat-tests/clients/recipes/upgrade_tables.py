"""Tables of a release survive an upgrade, a rollback and a rebuild: upgrade_tables.py OLD NEW

OLD and NEW are the binaries. A state table and a log table get the same records. Below feature
level 2 a table compares keys as bytes, so after a change of the key's schema it doubles rows and
misses deletes.
"""

import json
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import time
from pathlib import Path
from typing import Any

from pyiceberg.catalog.rest import RestCatalog

from services import Broker, broker, expect, http, until

Row = dict[str, Any]
# Each topic is named after the kind of its table.
TOPICS = ("state", "log")


def rows(table: Any, snapshot: int | None = None) -> list[Row]:
    found = table.scan(snapshot_id=snapshot).to_arrow().to_pylist()
    return sorted(found, key=lambda row: row["_kafka_offset"])


class Tables:
    broker: Broker

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.end = 0
        self.snapshots: dict[str, dict[int, list[Row]]] = {topic: {} for topic in TOPICS}

    @contextmanager
    def served_by(self, binary: str) -> Iterator[None]:
        os.environ["OTTLA_BIN"] = binary
        with broker(self.folder) as self.broker:
            yield

    def load(self, topic: str) -> Any:
        return RestCatalog("kafka", uri=f"{self.broker.http}/iceberg").load_table(("ottla", topic))

    def columns(self, topic: str) -> dict[str, str]:
        return {one.name: str(one.field_type) for one in self.load(topic).schema().fields}

    def cells(self, topic: str, column: str) -> list[Any]:
        return [row[column] for row in rows(self.load(topic))]

    def register(self, key: Row, precision: int, scale: int, *added: Row) -> None:
        total = {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}
        clock = {"type": "long", "logicalType": "time-micros"}
        value = [{"name": "total", "type": total}, {"name": "clock", "type": clock}, *added]
        for part, fields in (("key", [key]), ("value", value)):
            body = {"schema": json.dumps({"type": "record", "name": part, "fields": fields})}
            for topic in TOPICS:
                http(f"{self.broker.registry}/subjects/{topic}-{part}/versions", body)

    def commit(self, totals: dict[int, float | None], **added: str) -> None:
        """Produces a record for each key, and waits for both tables. None deletes the key."""
        for key, total in totals.items():
            value = json.dumps({"total": total, "clock": 3_600_000_000} | added)
            record = ["-Z", "-k", json.dumps({"id": key}), "" if total is None else value]
            for topic in TOPICS:
                schemas = [f"--{part}-schema={topic}-{part}" for part in ("key", "value")]
                self.broker.ottla("produce", topic, *schemas, *record)
        self.end += len(totals)
        until(f"the commits of {self.end} records", lambda: all(map(self.is_current, TOPICS)))
        self.check_history()

    def is_current(self, topic: str) -> bool:
        table = http(f"{self.broker.http}/iceberg/v1/namespaces/ottla/tables/{topic}")["metadata"]
        cuts = [one["summary"].get("ottla.cut") for one in table.get("snapshots", [])]
        return f"0:{self.end}" in cuts

    def check_history(self) -> None:
        """Every snapshot seen so far still has its rows, and the log table has every record."""
        for topic in TOPICS:
            table = self.load(topic)
            found = {one.snapshot_id: rows(table, one.snapshot_id) for one in table.snapshots()}
            for snapshot, wanted in self.snapshots[topic].items():
                expect(f"snapshot {snapshot} of {topic}", found.get(snapshot), wanted)
            self.snapshots[topic] = found
        expect("the log's offsets", self.cells("log", "_kafka_offset"), list(range(self.end)))

    def expect_state(self, **columns: list[Any]) -> None:
        for name, wanted in columns.items():
            expect(f"the state's column {name}", self.cells("state", name), wanted)


def keys(*ids: int) -> list[Row]:
    return [{"id": one} for one in ids]


def create(tables: Tables, level: int) -> None:
    ottla = tables.broker.ottla
    for topic in TOPICS:
        flags = [f"-cottla.table={topic}", "-cottla.table.commit.interval.ms=100"]
        ottla("topic", "create", topic, "-p1", "-cretention.ms=-1", *flags)
        ottla("schema", "create", f"{topic}-value", "--compatibility", "none")
    key: Row = {"name": "id", "type": "int"}
    tables.register(key, 8, 2)
    tables.commit({1: 1.25, 2: 2.25, 3: 3.25, 4: 4.25})
    tables.commit({4: None})
    status = {"name": "status", "type": "string", "default": "new"}
    tables.register(key | {"default": 0}, 12, 4, status)
    tables.commit({2: 2.0625, 3: None, 5: 5.0625}, status="paid")
    if level < 2:
        tables.expect_state(key=keys(1, 2, 3, 2, 5), status=[None, None, None, "paid", "paid"])
    else:
        tables.expect_state(key=keys(1, 2, 5), status=["new", "paid", "paid"])
    ottla("topic", "trim", "log", "--before", "6", "--yes")
    expect("the records left by the trim", len(tables.broker.records("log")), 2)


def rebuild(tables: Tables) -> None:
    log = {name: tables.cells("log", name) for name in ("key", "total", "total_2")}
    clocks = [clock and "01:00:00.000000" for clock in tables.cells("log", "clock")]
    for topic in TOPICS:
        tables.broker.ottla("table", "rebuild", topic, "--wait")
    tables.check_history()
    totals = {name: kind for name, kind in tables.columns("state").items() if "total" in name}
    expect("the state's totals", totals, {"total": "decimal(12, 4)"})
    tables.expect_state(key=keys(1, 2, 7, 8), total=[1.25, 2.0625, 7.0625, 8.0625])
    tables.expect_state(clock=["01:00:00.000000"] * 4, status=["new", "paid", "paid", "paid"])
    for name, wanted in (log | {"clock": clocks}).items():
        expect(f"the log's column {name}", tables.cells("log", name), wanted)
    tables.broker.ottla("table", "verify", "state")


def main(old: str, new: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        tables = Tables(Path(folder))
        with tables.served_by(old):
            status = json.loads(tables.broker.ottla("cluster", "upgrade", "-o", "json"))
            level = status["finalized_level"]
            create(tables, level)
            columns = [tables.columns(topic) for topic in TOPICS]
        for binary, key in ((new, 6), (old, 7)):
            with tables.served_by(binary):
                tables.commit({key - 1: None, key: key + 0.0625}, status="paid")
                expect("the columns", [tables.columns(topic) for topic in TOPICS], columns)
                tables.expect_state(key=keys(1, 2, 3, 2, key) if level < 2 else keys(1, 2, key))
        with tables.served_by(new):
            tables.broker.ottla("cluster", "upgrade", "--finalize")
            tables.commit({8: 8.0625}, status="paid")
            expect("the columns", [tables.columns(topic) for topic in TOPICS], columns)
            tables.expect_state(key=keys(1, 2, 7, 8), status=["new", "paid", "paid", "paid"])
            if level < 2:
                tables.expect_state(
                    total=[1.25, None, None, None],
                    total_2=[None, 2.0625, 7.0625, 8.0625],
                    clock=[time(1)] * 4,
                )
            else:
                tables.expect_state(
                    total=[1.25, 2.0625, 7.0625, 8.0625], clock=["01:00:00.000000"] * 4
                )
            rebuild(tables)
    print("Tables through an upgrade: passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
