"""Tables follow PostgreSQL: migrations.py CLASSPATH AVRO_CONVERTER [SEED [ROUNDS]]

In each round every table gets random changes and a migration, while a broker may be killed. Then it
must equal `SELECT *`. A cell may differ only if the change stream cannot tell its value and Ottla
names its column, and it must be equal after the remedy. The seed fixes the changes, but not the
timing.
"""

import sys
import tempfile
import time
from collections import Counter
from functools import partial
from itertools import product
from pathlib import Path
from random import Random

from connect_worker import connect, source
from migrations_compare import Differences, compare
from migrations_kinds import deck, migrate
from migrations_table import Table
from postgres_server import Postgres, postgres
from s3_server import s3_server, use_test_credentials
from three_brokers import NODES, Cluster, three_brokers

from services import http, until

# The time that the tables get to follow their topics and settings.
PATIENCE_S = 90
AS_IN_THE_TUTORIAL = {
    "skipped.operations": "none",
    "value.converter.replace.null.with.default": "false",
    "value.converter.ignore.default.for.nullables": "true",
}


class Run:
    def __init__(self, cluster: Cluster, database: Postgres, worker: str, seed: int) -> None:
        self.cluster, self.database, self.worker = cluster, database, worker
        self.random = Random(seed)
        self.kinds = deck(self.random)
        self.counts: Counter[str] = Counter()
        self.tables: list[Table] = []
        self.connectors: list[str] = []

    def add_database(self, name: str, converter: str) -> None:
        self.database.sql("postgres", f"create database {name}")
        self.database.sql(name, "create table marks (id serial primary key)")
        # Pulsar's copy of the Avro converter always writes a column's default in place of NULL.
        keeps_null = "pulsar" not in converter
        for full, compacted in product((False, True), repeat=2):
            table = Table(name, full, compacted, keeps_null, self.random, self.counts)
            self.tables.append(table)
            table.create()
            self.execute(table)
            flags = ["-p3", "-r3", "-cottla.table=state", "-cottla.table.format=debezium"]
            flags += ["-cottla.table.commit.interval.ms=1s"]
            flags += ["-ccleanup.policy=compact" if compacted else "-cretention.ms=-1"]
            self.cluster.ottla("topic", "create", table.topic, *flags)
            for part in ("key", "value") if "Avro" in converter else ():
                subject = f"{table.topic}-{part}"
                self.cluster.ottla("schema", "create", subject, "--compatibility", "none")
        config = source(name, converter, self.cluster.addresses, self.database)
        config |= AS_IN_THE_TUTORIAL | {"poll.interval.ms": "100"}
        http(f"{self.worker}/connectors", {"name": name, "config": config})
        self.connectors.append(name)

    def execute(self, table: Table) -> None:
        self.database.sql(table.database, "\n".join(table.pending))
        table.pending.clear()

    def command(self, table: Table, *words: str) -> None:
        table.history.append(f"-- ottla {' '.join(words)} {table.topic}")
        self.cluster.ottla(*words, table.topic)

    def give_hints(self, table: Table) -> None:
        self.command(table, "topic", "config", f"--set=ottla.table.renames={','.join(table.hints)}")

    def has_sent(self, name: str, position: int) -> bool:
        """Connect stores a position when the brokers have acknowledged all events before it."""
        url = f"{self.worker}/connectors/{name}"
        for task in http(f"{url}/status")["tasks"]:
            assert task["state"] != "FAILED", task["trace"]
        offsets = [one["offset"] for one in http(f"{url}/offsets")["offsets"]]
        if any(one["lsn"] >= position and not one.get("snapshot") for one in offsets):
            return True
        self.database.sql(name, "insert into marks default values")
        return False

    def wait_for_debezium(self) -> None:
        position = int(self.database.sql("postgres", "select pg_current_wal_insert_lsn() - '0/0'"))
        for name in self.connectors:
            self.database.sql(name, "insert into marks default values")
        for name in self.connectors:
            until(f"the events of {name}", partial(self.has_sent, name, position))

    def check(self, tables: list[Table]) -> dict[str, Differences]:
        self.wait_for_debezium()
        deadline = time.monotonic() + PATIENCE_S
        found: dict[str, Differences] = {}
        while True:
            failures = []
            for table in [one for one in tables if one.topic not in found]:
                try:
                    found[table.topic] = compare(self.cluster, self.database, table)
                except (AssertionError, OSError) as error:
                    failures.append((table, error))
            if not failures:
                return found
            if time.monotonic() > deadline:
                raise AssertionError("".join(self.report(*failure) for failure in failures))
            time.sleep(1)

    def report(self, table: Table, error: Exception) -> str:
        print(f"-- the statements of {table.topic}", *table.history, sep="\n", file=sys.stderr)
        described = self.cluster.run("table", "describe", table.topic)
        return f"\n== {table.topic}: {error}\n{described.stdout}{described.stderr}"

    def remedy(self, table: Table, found: Differences) -> None:
        """Updates only the rows that differ, so the others keep their older schemas."""
        table.history.append("-- remedies")
        for column in [one for one in table.columns if one.name in found]:
            excuse = table.excuses[column.name]
            self.counts[f"columns named and remedied: {excuse.cause}"] += 1
            if excuse.hint:
                table.hints.append(excuse.hint)
                self.give_hints(table)
                continue
            value = "'2000-01-01'" if excuse.cause == "infinity" else column.name
            if column.large:
                value = f"({value}::text || '')::{column.type}"
            for key in found[column.name]:
                table.set_cell(key, column.name, value)
        self.execute(table)

    def change(self) -> None:
        for table in self.tables:
            table.change_rows()
            self.execute(table)
        # Debezium reads defaults from the catalog as it is now, even for earlier events.
        self.wait_for_debezium()
        for table in self.tables:
            hints = len(table.hints)
            migrate(table, self.kinds)
            table.change_rows()
            if len(table.hints) > hints:
                self.give_hints(table)
        for table in self.tables:
            self.execute(table)
        if self.random.random() < 0.5:
            self.kill_a_broker()

    def kill_a_broker(self) -> None:
        time.sleep(self.random.uniform(0, 1))
        self.cluster.kill(self.random.choice(NODES))
        self.counts["broker killed"] += 1
        time.sleep(self.random.uniform(0, 3))
        self.cluster.start()

    def maintain(self, table: Table) -> bool:
        """Returns whether it has done anything."""
        now = f"--set=ottla.table.confirmed.ms={time.time_ns() // 1_000_000}"
        choices = [
            ("topic compacted", 0.2 if table.compacted else 0, ("topic", "compact", "--wait")),
            ("table rebuilt", 0.1, ("table", "rebuild", "--wait")),
            ("doubts dismissed", 0.15, ("topic", "config", now)),
        ]
        chosen = [(name, words) for name, odds, words in choices if self.random.random() < odds]
        for name, words in chosen:
            self.command(table, *words)
            self.counts[name] += 1
        return bool(chosen)

    def round(self, number: int) -> None:
        for table in self.tables:
            table.history.append(f"-- round {number}")
        self.change()
        found = self.check(self.tables)
        differing = [table for table in self.tables if found[table.topic]]
        for table in differing:
            self.remedy(table, found[table.topic])
        for table in self.tables:
            table.excuses.clear()
        self.check(differing)
        self.check([table for table in self.tables if self.maintain(table)])
        equal = len(self.tables) - len(differing)
        self.counts.update({"tables equal": equal, "tables equal after a remedy": len(differing)})
        print(f"round {number}: {equal} equal, {len(differing)} equal after a remedy", flush=True)


def main(classpath: str, avro: str, seed: int = 1, rounds: int = 4) -> None:
    print(f"scripts/recipes migrations {seed} {rounds}", flush=True)
    use_test_credentials()
    with (
        tempfile.TemporaryDirectory() as folder,
        s3_server(Path(folder)) as s3,
        three_brokers(Path(folder), s3) as cluster,
        postgres(Path(folder)) as database,
        connect(Path(folder), cluster.addresses, classpath, replicas=3) as worker,
    ):
        run = Run(cluster, database, worker, seed)
        run.add_database("in_avro", avro)
        run.add_database("in_json", "org.apache.kafka.connect.json.JsonConverter")
        run.wait_for_debezium()
        for number in range(1, rounds + 1):
            run.round(number)
        for name, count in sorted(run.counts.items()):
            print(f"{count:6} {name}")
        print("Debezium with migrations: passed")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))
