"""Tables that errors, deletes, new schemas and partitioning have shaped."""

import random
from datetime import timedelta
from decimal import Decimal

from model import Table, filters_on
from topic import START, Topic, decimal, metadata, record

from services import Broker, until


def empty(broker: Broker) -> list[Table]:
    Topic(broker, "unused", "log")
    until("the table of an empty topic", lambda: metadata(broker, "unused"))
    topic = Topic(broker, "emptied", "state")
    for value in (b"text", None):
        topic.send("k", value)
        topic.commit()
    return [Table("unused", []), Table("emptied", [])]


def errors(broker: Broker) -> list[Table]:
    topic = Topic(broker, "mixed", "log")
    topic.use(record("Value", n="int"))
    for n in range(150):
        topic.put(f"k{n}", {"n": n})
    reason = {"reason": "the value has no schema"}
    rows = [
        topic.send("text", b"tea") | reason | {"value": "tea", "value_bytes": None},
        topic.send("bytes", b"\xff\0") | reason | {"value": None, "value_bytes": b"\xff\0"},
    ]
    topic.commit()
    return [Table("mixed", topic.rows), Table("mixed~errors", rows, filters_on(rows, "value"))]


def updates_and_deletes(broker: Broker) -> list[Table]:
    """Keys that change often get files rewritten, and the others leave deletes in old files."""
    topic, chance = Topic(broker, "changed", "state"), random.Random(1)
    topic.use(record("Value", version="int", filler="string"))
    keys = 0
    for version in range(22):
        added = 1000 if version == 0 else 60
        changed = [*chance.sample(range(50), 20), *chance.sample(range(keys), 10)] if keys else []
        for n in [*changed, *range(keys, keys + added)]:
            topic.put(f"k{n}", {"version": version, "filler": chance.randbytes(50).hex()})
        keys += added
        for n in chance.sample(range(keys), 10):
            topic.send(f"k{n}", None)
        topic.commit()
    filters = filters_on(topic.rows, "key", "version")
    return [Table(topic.name, topic.rows, filters, needs_deletes=True)]


def migrated_state(broker: Broker) -> list[Table]:
    topic = Topic(broker, "migrated", "state")
    topic.use(record("Value", n="int", price=decimal(9, 2)))
    for n in range(50):
        topic.put(f"k{n}", {"n": n - 5 or None, "price": Decimal(n - 5) / 4 or None})
    topic.commit()
    schema = record("Value", n="long", price=decimal(12, 4))
    schema["fields"].append({"name": "status", "type": "string", "default": "open"})
    topic.use(schema)
    for n in range(48, 52):
        topic.put(f"k{n}", {"n": 2**40 + n, "price": n + Decimal("0.0001"), "status": "paid"})
    topic.commit()
    rows = [{"status": "open"} | row for row in topic.rows]
    return [Table(topic.name, rows, filters_on(rows, "n", "price", "status"))]


def promoted_log(broker: Broker) -> list[Table]:
    """The first file keeps the narrow types, and lacks a column."""
    topic = Topic(broker, "promoted", "log")
    topic.use(record("Value", n="int", ratio="float", price=decimal(9, 2)))
    for n in range(-5, 45):
        topic.put("old", {"n": n or None, "ratio": n / 4, "price": Decimal(n) / 4})
    topic.commit()
    topic.use(record("Value", n="long", ratio="double", price=decimal(20, 2), note="string"))
    topic.put("new", {"n": 2**40, "ratio": 100.1, "price": Decimal(f"{10**17}.25"), "note": "a"})
    topic.commit()
    rows = [{"note": None} | row for row in topic.rows]
    return [Table(topic.name, rows, filters_on(rows, "n", "ratio", "price", "note"))]


def struct_in_old_files(broker: Broker) -> list[Table]:
    """The table gains a column, and the first file stays as it is."""
    topic = Topic(broker, "grown", "log")
    place = record("Place", x="int")
    topic.use(record("Value", place=place))
    for n in range(10):
        topic.put("old", {"place": {"x": n or None}})
    topic.commit()
    topic.use(record("Value", place=place, note="string"))
    topic.put("new", {"place": {"x": 20}, "note": "a"})
    topic.commit()
    rows = [{"note": None} | row for row in topic.rows]
    return [Table(topic.name, rows, filters_on(rows, "place.x", "note"))]


def partitioned(broker: Broker, unit: str, length: timedelta) -> list[Table]:
    """Each commit spans partitions, and records lie on both sides of each boundary."""
    topic = Topic(broker, f"by_{unit}", "log", f"ottla.table.partition.by={unit}")
    topic.use(record("Value", n="int"))
    for shift in (timedelta(0), timedelta(milliseconds=-1), length / 2):
        for n in range(3):
            topic.put("k", {"n": topic.end}, START.replace(hour=0) + n * length + shift)
        topic.commit()
    filters = filters_on(topic.rows, "_kafka_timestamp", "n")
    return [Table(topic.name, topic.rows, filters, partitioned_by=[unit])]


def by_day(broker: Broker) -> list[Table]:
    return partitioned(broker, "day", timedelta(days=1))


def by_hour(broker: Broker) -> list[Table]:
    return partitioned(broker, "hour", timedelta(hours=1))
