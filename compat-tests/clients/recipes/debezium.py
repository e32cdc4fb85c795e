"""Debezium copies PostgreSQL through Kafka Connect: debezium.py CLASSPATH CONVERTER...

For each converter: a snapshot of a row with all common column types, an insert, an update, a
delete, and two changes of the table. A second table is flattened, as for a sink. The records are
read back with `ottla consume`, which decodes them with the schemas that the converter registered.
Then the page docs/use/debezium.md is run.
"""

import base64
import struct
import sys
import tempfile
from pathlib import Path
from typing import Any

from connect_worker import connect, source
from debezium_page import run_page
from postgres_server import Postgres, postgres

from services import Broker, broker, expect, http, until

UUID = "123e4567-e89b-12d3-a456-426614174000"
WKB = struct.pack("<BIdd", 1, 1, 1.5, 2.5)
# Name, type, value in SQL, and the value as it is read back from Avro.
COLUMNS: list[tuple[str, str, str, object]] = [
    ("small", "smallint", "-7", -7),
    ("medium", "integer", "70000", 70000),
    ("large", "bigint", "5000000000", 5000000000),
    ("price", "numeric(10,2)", "12.34", 12.34),
    ("any_scale", "numeric", "1.5", {"scale": 1, "value": "\x0f"}),
    ("cash", "money", "5.25", 5.25),
    ("single", "real", "1.5", 1.5),
    ("twice", "double precision", "2.25", 2.25),
    ("flag", "boolean", "true", True),
    ("code", "char(2)", "'de'", "de"),
    ("title", "varchar(20)", "'Grüße'", "Grüße"),
    ("status", "text not null default 'new'", "'paid'", "paid"),
    ("stock", "smallint not null default 0", "3", 3),
    ("fee", "numeric(6,2) default 1.50", "2.50", 2.5),
    ("raw", "bytea", "'abc'", "abc"),
    ("day", "date", "'2020-01-02'", 18263),
    ("clock", "time", "'01:00:00'", 3600000000),
    ("local", "timestamp", "'2020-01-02 03:04:05'", 1577934245000000),
    ("zoned", "timestamptz default now()", "'2020-01-02 03:04:05Z'", "2020-01-02T03:04:05.000000Z"),
    ("span", "interval", "'1 minute'", 60000000),
    ("uid", "uuid", f"'{UUID}'", UUID),
    ("document", "jsonb", """'{"a": 1}'""", '{"a": 1}'),
    ("markup", "xml", "'<a/>'", "<a/>"),
    ("address", "inet", "'127.0.0.1'", "127.0.0.1"),
    ("feeling", "mood", "'good'", "good"),
    ("numbers", "integer[]", "'{1,2}'", [1, 2]),
    ("tags", "text[]", "'{a,b}'", ["a", "b"]),
    (
        "place",
        "point",
        "'(1.5,2.5)'",
        {"x": 1.5, "y": 2.5, "wkb": WKB.decode("latin-1"), "srid": None},
    ),
]
# Protobuf's JSON has 64-bit numbers as text and bytes in Base64; a decimal is a message.
IN_PROTOBUF: dict[str, object] = {
    "large": "5000000000",
    "price": {"value": "BNI=", "precision": 4, "scale": 2},
    "any_scale": {"value": "Dw==", "scale": 1},
    "cash": {"value": "Ag0=", "precision": 3, "scale": 2},
    "fee": {"value": "APo=", "precision": 3, "scale": 2},
    "raw": "YWJj",
    "clock": "3600000000",
    "local": "1577934245000000",
    "span": "60000000",
    "place": {"x": 1.5, "y": 2.5, "wkb": base64.b64encode(WKB).decode()},
}
CHANGES = """
    insert into things (id) values (2);
    update things set title = 'changed' where id = 2;
    delete from things where id = 2;
    alter table things add column note text;
    insert into things (id, note) values (3, 'added');
    alter table things drop column note, alter column medium type bigint;
    insert into things (id, medium) values (4, 6000000000);
    delete from flat;
"""


def tables() -> str:
    definitions = ", ".join(f"{name} {kind}" for name, kind, _, _ in COLUMNS)
    values = ", ".join(value for _, _, value, _ in COLUMNS)
    return f"""
        create type mood as enum ('good', 'bad');
        create table things (id serial primary key, {definitions});
        alter table things replica identity full;
        insert into things values (1, {values});
        create table flat (id integer primary key, deleted boolean);
        insert into flat values (1, false);
    """


def connector(name: str, converter: str, ottla: Broker, database: Postgres) -> dict[str, str]:
    return source(name, converter, ottla, database) | {
        "transforms": "flatten",
        "transforms.flatten.type": "io.debezium.transforms.ExtractNewRecordState",
        "transforms.flatten.delete.tombstone.handling.mode": "rewrite",
        "transforms.flatten.predicate": "flat",
        "predicates": "flat",
        "predicates.flat.type": "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        "predicates.flat.pattern": ".*flat",
    }


def copy(name: str, converter: str, ottla: Broker, database: Postgres, worker: str) -> None:
    def values(table: str, count: int) -> list[Any]:
        def attempt() -> list[Any] | None:
            status = http(f"{worker}/connectors/{name}/status")
            for part in (status["connector"], *status["tasks"]):
                if part["state"] == "FAILED":
                    raise AssertionError(part["trace"])
            records = ottla.records(f"{name}.public.{table}")
            return [record["value"] for record in records] if len(records) >= count else None

        return until(f"{count} records of {table}", attempt)

    database.sql("postgres", f"create database {name}")
    database.sql(name, tables())
    config = connector(name, converter, ottla, database)
    http(f"{worker}/connectors", {"name": name, "config": config})
    row = values("things", 1)[0]["after"]
    differing = IN_PROTOBUF if "Protobuf" in converter else {}
    for column, _, _, value in COLUMNS:
        expect(f"column {column}", row[column], differing.get(column, value))
    values("flat", 1)
    database.sql(name, CHANGES)
    events = values("things", 7)
    expect("operations", [event and event["op"] for event in events], [*"rcud", None, *"cc"])
    expect("the update", events[2]["after"]["title"], "changed")
    expect("the deleted row", events[3]["before"]["id"], 2)
    expect("the new column", events[5]["after"]["note"], "added")
    expect("the wider column", int(events[6]["after"]["medium"]), 6000000000)
    versions = http(f"{ottla.registry}/subjects/{name}.public.things-value/versions")
    expect("the versions of the schema", versions, [1, 2, 3])
    expect("the flat rows", [row["__deleted"] for row in values("flat", 2)], ["false", "true"])


def main(classpath: str, *converters: str) -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        broker(Path(folder)) as ottla,
        postgres(Path(folder)) as database,
        connect(Path(folder), ottla, classpath) as worker,
    ):
        for number, converter in enumerate(converters):
            copy(f"shop{number}", converter, ottla, database, worker)
            print(f"Debezium with {converter}: passed")
        database.sql("postgres", "create database shop")
        replacements = {
            "localhost:8083": worker,
            '"localhost"': '"127.0.0.1"',
            '"5432"': f'"{database.port}"',
        }
        run_page(ottla, lambda text: database.sql("shop", text), replacements)
        print("From PostgreSQL to DuckDB: passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
