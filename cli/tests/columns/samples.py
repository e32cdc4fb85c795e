"""The records of three topics as Confluent's serializers take them, and their expected rows."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

Row = dict[str, Any]

MOMENT = datetime(2026, 3, 4, 5, 6, 7, 890000, tzinfo=UTC)
ID = UUID("00112233-4455-6677-8899-aabbccddeeff")


def logical(of: str, name: str, **more: Any) -> Row:
    return {"type": of, "logicalType": name, **more}


def record(name: str, **fields: Any) -> Row:
    listed = [{"name": it, "type": ["null", of], "default": None} for it, of in fields.items()]
    return {"type": "record", "name": name, "fields": listed}


LINE = record("Line", sku="string", sizes={"type": "array", "items": ["null", "int"]})
AVRO_FIELDS: Row = {
    "flag": "boolean",
    "count": "int",
    "ratio": "float",
    "text": "string",
    "data": "bytes",
    "color": {"type": "enum", "name": "Color", "symbols": ["RED", "BLUE"]},
    "small": logical("bytes", "decimal", precision=9, scale=2),
    "medium": logical("bytes", "decimal", precision=18, scale=4),
    "wide": logical("bytes", "decimal", precision=38, scale=10),
    "day": logical("int", "date"),
    "clock": logical("long", "time-micros"),
    "moment": logical("long", "timestamp-millis"),
    "local": logical("long", "local-timestamp-micros"),
    "id": {"type": "fixed", "name": "Id", "size": 16, "logicalType": "uuid"},
    "lines": {"type": "array", "items": ["null", LINE]},
    "groups": {"type": "map", "values": ["null", {"type": "array", "items": "Line"}]},
}
AVRO_OLD = record("Order", **AVRO_FIELDS)
AVRO_NEW = record("Order", **{**AVRO_FIELDS, "count": "long", "ratio": "double"}, note="string")
AVRO_KEY = record("Key", n="int")
NULLS: Row = dict.fromkeys(AVRO_FIELDS)
AVRO_ROWS: list[Row] = [
    {
        "flag": True,
        "count": -(2**31),
        "ratio": 0.5,
        "text": "grüß",
        "data": b"\x00\xff",
        "color": "BLUE",
        "small": Decimal("-9999999.99"),
        "medium": Decimal("12345678901234.5678"),
        "wide": Decimal("-123456789012345678.0123456789"),
        "day": date(1969, 12, 31),
        "clock": time(23, 59, 59, 999999),
        "moment": MOMENT,
        "local": MOMENT.replace(tzinfo=None),
        "id": ID,
        "lines": [{"sku": "a", "sizes": [1, None, 3]}, None, {"sku": None, "sizes": []}],
        "groups": {"x": [{"sku": "b", "sizes": None}], "y": None, "z": []},
    },
    {**NULLS, "count": 2**40, "ratio": 0.1, "note": "new", "lines": [], "groups": {}},
    NULLS,
]

PROTO = """syntax = "proto3";
import "google/protobuf/timestamp.proto";
message Unused { int32 n = 1; }
message Visit {
  enum Kind { WEB = 0; APP = 1; }
  message Place { string city = 1; repeated sint32 path = 2; }
  uint64 big = 1; optional string name = 2; Kind kind = 3; repeated Place places = 4;
  map<int64, double> scores = 5; google.protobuf.Timestamp moment = 6;
}"""
PROTO_ROWS: list[Row] = [
    {
        "big": 2**64 - 1,
        "name": "",
        "kind": "APP",
        "places": [{"city": "Oslo", "path": [-1, 2]}, {"city": "", "path": []}],
        "scores": {-5: 1.5},
        "moment": MOMENT,
    },
    {"big": 0, "name": None, "kind": "WEB", "places": [], "scores": {}, "moment": None},
]

JSON_SCHEMA: Row = {
    "title": "User",
    "type": "object",
    "properties": {
        "id": {"type": "integer"},
        "ID": {"type": "string"},
        "moment": {"type": "string", "format": "date-time"},
        "tags": {"type": "array", "items": {"type": "string"}},
    },
}
JSON_VALUES: list[Row] = [{"id": 1, "ID": "x", "moment": MOMENT.isoformat(), "tags": ["t"], "n": 2}]
JSON_ROWS: list[Row] = [
    {"id": 1, "ID_2": "x", "moment": MOMENT, "tags": ["t"], "_kafka_unmapped": '{"/value/n":2}'}
]
