"""Tables with every type of docs/reference/columns.md."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from model import Table, filters_on
from topic import Topic, decimal, record

from services import Broker


@dataclass
class Column:
    avro: Any
    values: list[Any]
    stored: Callable[[Any], Any] = lambda value: value


def logical(base: str, name: str) -> dict[str, str]:
    return {"type": base, "logicalType": name}


def decimals(precision: int, scale: int) -> Column:
    largest = "9" * (precision - scale) + "." + "9" * scale
    values = [Decimal(text) for text in (f"-{largest}", "-0.01", "1.28", largest)]
    return Column(decimal(precision, scale), values)


INSTANTS = [
    datetime(1969, 12, 31, 23, 59, 59, 999999, UTC),
    datetime(1970, 1, 1, tzinfo=UTC),
    datetime(2024, 2, 29, 12, 30, 1, 123456, UTC),
    datetime(2200, 1, 1, tzinfo=UTC),
]
POINTS = [{"x": 1, "label": "a"}, {"x": None, "label": "b"}, {"x": 3, "label": None}]
# The long strings and bytes get shortened bounds, and bytes above 127 reveal a signed order.
SCALARS = {
    "a_boolean": Column("boolean", [False, False, True, True]),
    "an_int": Column("int", [-(2**31), 0, 7, 2**31 - 1]),
    "a_long": Column("long", [-(2**63), 0, 2**40, 2**63 - 1]),
    "a_float": Column("float", [-1.5, 0.0, 0.25, 1024.5]),
    "a_double": Column("double", [-1e300, 0.0, 0.1, 1e300]),
    "decimal_9": decimals(9, 2),
    "decimal_18": decimals(18, 4),
    "decimal_20": decimals(20, 2),
    "decimal_38": decimals(38, 10),
    "a_string": Column("string", ["", "plain", "tea", "žluťoučký 🐎" * 20]),
    "an_enum": Column({"type": "enum", "name": "Size", "symbols": ["L", "S"]}, ["L", "S"]),
    "a_binary": Column("bytes", [b"", b"\0\1", b"a", b"\xfe\xff" * 50]),
    "a_fixed": Column({"type": "fixed", "name": "Two", "size": 2}, [b"\0\0", b"\x80a", b"ab"]),
    "a_uuid": Column(
        {**logical("fixed", "uuid"), "name": "Id", "size": 16},
        [
            UUID(f"{a}1234567-89ab-4def-{b}123-456789abcdef").bytes
            for a, b in ("0b", "8a", "79", "f8")
        ],
        lambda value: str(UUID(bytes=value)),
    ),
    "a_date": Column(
        logical("int", "date"), [date(1901, 1, 1), *(at.date() for at in INSTANTS[1:])]
    ),
    "a_time": Column(
        logical("long", "time-micros"),
        [time(0), time(9, 5), time(12, 0, 0, 1000), time.max],
        lambda value: value.isoformat("microseconds"),
    ),
    "a_timestamptz": Column(logical("long", "timestamp-micros"), INSTANTS),
    "a_timestamp": Column(
        logical("long", "local-timestamp-micros"), [at.replace(tzinfo=None) for at in INSTANTS]
    ),
    "some_json": Column(record("Nothing"), [{}], lambda _: "{}"),
}
NESTED = {
    "a_struct": Column(record("Point", x="int", label="string"), POINTS),
    "a_list": Column({"type": "array", "items": ["null", "long"]}, [[1, None, 3], [], [4]]),
    "a_map": Column({"type": "map", "values": ["null", "int"]}, [{"a": 1, "b": None}, {}]),
    "list_of_structs": Column({"type": "array", "items": "Point"}, [POINTS, [], POINTS[:1]]),
    "map_of_lists": Column(
        {"type": "map", "values": {"type": "array", "items": decimal(20, 2)}},
        [{"a": [Decimal("-1.50")], "b": []}, {}],
    ),
}


def table_of(topic: Topic, columns: dict[str, Column], *members: str) -> Table:
    """Commits values without nulls, then values among nulls, then only nulls."""
    topic.use(record("Value", **{name: column.avro for name, column in columns.items()}))
    for commit in ([0, 1], [2, None, 3], [None]):
        for n in commit:
            fields = {
                name: None if n is None else column.values[n % len(column.values)]
                for name, column in columns.items()
            }
            topic.put(f"k{topic.end}", fields)
            if n is not None:
                topic.rows[-1] |= {name: columns[name].stored(fields[name]) for name in fields}
        topic.commit()
    return Table(topic.name, topic.rows, filters_on(topic.rows, *columns, *members))


def scalars(broker: Broker) -> list[Table]:
    return [table_of(Topic(broker, "scalars", "log"), SCALARS)]


def nested(broker: Broker) -> list[Table]:
    return [table_of(Topic(broker, "nested", "log"), NESTED, "a_struct.x")]
