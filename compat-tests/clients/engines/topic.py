"""Produces records to a topic with a table, and remembers the rows that they must become."""

import io
import json
from datetime import UTC, datetime, timedelta
from typing import Any

import fastavro
from confluent_kafka import Producer
from model import Row

from services import TIME_LIMIT_S, Broker, expect, http, until

START = datetime(2024, 2, 28, 22, tzinfo=UTC)


def metadata(broker: Broker, table: str) -> Any:
    return http(f"{broker.http}/iceberg/v1/namespaces/ottla/tables/{table}")["metadata"]


def summary(table: Any) -> dict[str, str]:
    """That of the current snapshot in a table's metadata."""
    summaries = {one["snapshot-id"]: one["summary"] for one in table.get("snapshots", [])}
    return dict(summaries.get(table.get("current-snapshot-id"), {}))


def record(name: str, /, **types: Any) -> Row:
    """An Avro record whose fields are all optional."""
    fields = [{"name": one, "type": ["null", of], "default": None} for one, of in types.items()]
    return {"type": "record", "name": name, "fields": fields}


def decimal(precision: int, scale: int) -> Row:
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


class Topic:
    def __init__(self, broker: Broker, name: str, kind: str, *settings: str) -> None:
        self.broker, self.name, self.kind = broker, name, kind
        self.rows: list[Row] = []
        self.end = 0
        settings += (f"ottla.table={kind}", "ottla.table.commit.interval.ms=100", "retention.ms=-1")
        flags = [word for setting in settings for word in ("-c", setting)]
        broker.ottla("topic", "create", name, "-p", "1", *flags)
        self.producer = Producer(
            {"bootstrap.servers": broker.address, "enable.idempotence": True, "linger.ms": 1000}
        )

    def use(self, schema: Row) -> None:
        """Each version gets its own subject, so that it need not be compatible with the last."""
        url = f"{self.broker.registry}/subjects/{self.name}-{self.end}/versions"
        self.prefix = b"\0" + http(url, {"schema": json.dumps(schema)})["id"].to_bytes(4, "big")
        self.schema = fastavro.parse_schema(schema)

    def send(self, key: str, value: bytes | None, at: datetime | None = None) -> Row:
        """Returns the columns that do not come from the value."""
        offset = self.end
        self.end += 1
        at = at or START + timedelta(milliseconds=1001 * offset)
        timestamp = round(at.timestamp() * 1000)
        self.producer.produce(self.name, value, key, timestamp=timestamp, headers=[("of", key)])
        if self.kind == "state":
            self.rows = [row for row in self.rows if row["key"] != key]
        header = {"name": "of", "value": key, "name_bytes": None, "value_bytes": None}
        return {
            "_kafka_partition": 0,
            "_kafka_offset": offset,
            "_kafka_timestamp": at,
            "_kafka_headers": [header],
            "key": key,
        }

    def put(self, key: str, fields: Row, at: datetime | None = None) -> None:
        encoded = io.BytesIO()
        fastavro.schemaless_writer(encoded, self.schema, fields)
        row = self.send(key, self.prefix + encoded.getvalue(), at)
        self.rows.append(row | fields)

    def commit(self) -> None:
        """Waits until the table has all that was sent."""
        expect("undelivered records", self.producer.flush(TIME_LIMIT_S), 0)
        until(
            f"a commit of {self.name}",
            lambda: summary(metadata(self.broker, self.name)).get("ottla.cut") == f"0:{self.end}",
        )
