"""The drill of docs/start/from-kafka.md: running applications move from Kafka to Ottla and back.

The commands come from the page, and so does the table of the clients that need a restart. Each
command is killed once in the middle of its work, and is then run again.
"""

import io
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import fastavro
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from move_clusters import (
    ROOT,
    Cluster,
    Forwarder,
    Place,
    create_certificate,
    java_login,
    librdkafka_login,
    write_properties,
)
from move_ledger import (
    CLIENTS,
    CONSUMERS,
    Applications,
    check_consumers,
    check_topics,
    expect_same,
)

from services import TIME_LIMIT_S, expect, until

PAGE = (ROOT / "docs/start/from-kafka.md").read_text()
ROWS = {
    "Idempotent producer": "producer",
    "Transactional producer": "transactions",
    "Consumer with `group.protocol=classic`": "classic",
    "Consumer with `group.protocol=consumer`": "consumer",
    "Consumer that assigns its partitions": "assigned",
    "Kafka Streams, exactly once": "streams",
}
COMPACTED = "-c cleanup.policy=compact -c segment.ms=2000 -c min.cleanable.dirty.ratio=0.01"
KAFKA_SETUP = f"""
topic create words payments counts -p 3
topic create balances -p 2 {COMPACTED}
topic create invoices -p 1
topic create _schemas -p 1 -c cleanup.policy=compact
acl create shop read,write --topic words
acl create shop read,write --topic payments
acl create shop write --topic balances
acl create shop read,write --topic invoices
acl create shop read --group *
acl create shop write --transactional-id *
acl create counter read --topic words
acl create counter write --topic counts
acl create counter all --topic word-counter --prefixed
acl create counter read --group word-counter
acl create counter write --transactional-id word-counter --prefixed
acl create link read,describe-configs --topic *
acl create link describe,describe-configs --group *
acl create link describe,describe-configs --cluster
quota set --user shop producer_byte_rate=10000000
"""
ITEM = {"name": "item", "type": "string"}
FIRST_SCHEMA = {"type": "record", "name": "Invoice", "fields": [ITEM]}
SECOND_SCHEMA = FIRST_SCHEMA | {"fields": [ITEM, {"name": "count", "type": "int", "default": 1}]}
BEGAN = time.monotonic()


def step(text: str) -> None:
    print(f"[{time.monotonic() - BEGAN:3.0f} s] {text}", flush=True)


def needing_a_restart(is_return: bool) -> list[str]:
    """Returns the clients that do not continue, according to the page."""
    names = []
    for title, kind in ROWS.items():
        cell = re.search(rf"^\| {re.escape(title)} \|(.*)\|$", PAGE, re.MULTILINE)[1].split("|")[
            is_return
        ]
        if cell.strip() != "It continues.":
            names += [name for name in [*CLIENTS, "streams"] if name.endswith(kind)]
    return names


class Drill:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack
        create_certificate(folder)
        self.kafka, self.ottla = Cluster("kafka", folder, stack), Cluster("ottla", folder, stack)
        # The applications' `bootstrap.servers`, which stands for a name in DNS.
        self.address = Forwarder(self.kafka.ports["CLIENTS"][1])
        self.applications = Applications(folder, self.address.address, stack)
        self.switches: list[tuple[int, dict[Place, int]]] = []

    def start_command(self, beginning: str) -> subprocess.Popen[str]:
        """Starts the page's first command that begins with these words."""
        blocks = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)).replace("\\\n", "")
        line = next(line for line in blocks.splitlines() if line.strip().startswith(beginning))
        print(f"$ {' '.join(line.split())}", flush=True)
        line = re.sub(r"kafka-(\d):9093", lambda n: self.kafka.operators[int(n[1])].address, line)
        command = [os.environ["OTTLA_BIN"], *shlex.split(line, comments=True)[1:]]
        command += ["-b", self.ottla.operators[1].address, "--command-config", "admin.properties"]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
        process = subprocess.Popen(
            command, cwd=self.folder, stderr=subprocess.STDOUT, text=True, **streams
        )
        self.stack.callback(process.kill)
        return process

    def finish_command(self, process: subprocess.Popen[str], codes: tuple[int, ...] = (0,)) -> str:
        printed = process.communicate(timeout=TIME_LIMIT_S)[0]
        print(printed, end="", flush=True)
        assert process.returncode in codes, f"the command has the exit code {process.returncode}"
        return printed

    def kill_command(self, beginning: str, cluster: Cluster, is_due: Callable[[], object]) -> None:
        """Kills the command at the first answer of `cluster` at which `is_due` holds."""
        lock = threading.Lock()

        def on_answer() -> None:
            with lock:
                if process.poll() is None and is_due():
                    process.kill()

        forwarders = cluster.operators.values()
        with lock:
            for forwarder in forwarders:
                forwarder.on_answer = on_answer
            process = self.start_command(beginning)
        self.finish_command(process, (-9,))
        for forwarder in forwarders:
            forwarder.on_answer = lambda: None
        step("the command is killed")

    def producer(self, user: str, **settings: object) -> Producer:
        settings = {key.replace("_", "."): value for key, value in settings.items()}
        settings |= {"bootstrap.servers": self.address.address, "log_level": 0}
        return Producer(settings | librdkafka_login(self.folder, user))

    def send(self, producer: Producer, topic: str, key: bytes, value: bytes) -> tuple[int, int]:
        outcomes = []
        producer.produce(topic, value, key, on_delivery=lambda *outcome: outcomes.append(outcome))
        producer.flush(TIME_LIMIT_S)
        error, record = outcomes[0]
        expect(f"the error of a record for {topic}", error, None)
        return record.partition(), record.offset()

    def send_invoice(self, schema_id: int, schema: dict, invoice: dict) -> None:
        body = io.BytesIO()
        fastavro.schemaless_writer(body, schema, invoice)
        value = b"\0" + schema_id.to_bytes(4, "big") + body.getvalue()
        self.send(self.producer("shop"), "invoices", b"", value)

    def wait_for_compaction(self, cluster: Cluster, since: int) -> None:
        """Waits until a balance is gone that was written after this entry of the ledger."""
        entries = self.applications.ledger[since:]
        acked = [entry[3:5] for entry in entries if entry[1:3] == ["acked", "balances"]]
        written = {(int(number), int(offset)) for number, offset in acked}
        until(f"compaction in {cluster.name}", lambda: written - cluster.read("balances").keys())

    def prepare(self) -> None:
        kafka, ottla = self.kafka, self.ottla
        ottla.wait()
        ottla.ottla("user create admin --password-from -", "admin-secret")
        kafka.wait()
        for user in ("admin", "link", "shop", "counter"):
            kafka.ottla(f"user create {user} --password-from -", f"{user}-secret")
            write_properties(self.folder / f"{user}.properties", java_login(self.folder, user))
        for line in KAFKA_SETUP.strip().splitlines():
            kafka.ottla(line)
        for forwarder in kafka.operators.values():
            login = f"-b {forwarder.address} --command-config {self.folder}/counter.properties"
            command = [os.environ["OTTLA_BIN"], "topic", "describe", "counts", *login.split()]
            until("the users", lambda c=command: not subprocess.call(c, stdout=subprocess.DEVNULL))
        # This is the record that Confluent's registry writes for a new schema.
        named = {"subject": "invoices-value", "version": 1}
        key = {"keytype": "SCHEMA", **named, "magic": 1}
        value = {**named, "id": 41, "schema": json.dumps(FIRST_SCHEMA), "deleted": False}
        key, value = (json.dumps(one, separators=(",", ":")).encode() for one in (key, value))
        self.send(self.producer("admin"), "_schemas", key, value)
        self.send_invoice(41, FIRST_SCHEMA, {"item": "tea"})
        self.applications.start([*CLIENTS, "streams"])
        self.applications.wait_for_work(kafka)
        self.wait_for_compaction(kafka, 0)
        step("the applications run on Kafka")

    def link(self) -> None:
        answers = iter(range(1_000_000))
        self.kill_command("ottla link check --from", self.kafka, lambda: next(answers) > 15)
        # The exit codes 7 and 8 mean that the command has listed something.
        self.finish_command(self.start_command("ottla link check --from"), (0, 7, 8))
        metadata = "__cluster_metadata-0"
        (self.folder / "kraft-copy").mkdir()
        shutil.copytree(
            self.folder / "kafka1/data" / metadata, self.folder / "kraft-copy" / metadata
        )
        self.kill_command(
            "ottla link create", self.ottla, lambda: "old" in self.ottla.ottla("link list")
        )
        self.finish_command(self.start_command("ottla link create"))
        ends = self.kafka.ends(self.kafka.places("words", "payments", "balances", "counts"))
        until(
            "the copies", lambda: all(e >= ends[at] for at, e in self.ottla.ends([*ends]).items())
        )
        self.applications.wait_for_work(self.kafka)
        step("the link has caught up")

    def switch(self, old: Cluster, new: Cluster, began: int) -> None:
        """Leads the applications to the other cluster, and restarts those that the page names."""
        applications, restarted = self.applications, needing_a_restart(new is self.kafka)
        self.switches.append((began, new.ends(new.places("words", "payments"))))
        for name in restarted:
            print(f"{name} is restarted: {applications.end_of(name) or 'it still runs'}")
        applications.stop(restarted)
        since = len(applications.ledger)
        new.admit_applications(True)
        self.address.lead_to(new.ports["CLIENTS"][1])
        old.admit_applications(False)
        applications.start(restarted)
        applications.wait_for_work(new)
        self.wait_for_compaction(new, since)
        step(f"the applications run on {new.name}")

    def promote(self) -> None:
        acls = self.kafka.ottla("acl list -o ndjson")
        ledger = self.applications.ledger
        slow = self.producer("shop", transactional_id="slow", transaction_timeout_ms=300_000)
        slow.init_transactions(TIME_LIMIT_S)
        slow.begin_transaction()
        at = self.send(slow, "payments", b"slow", b"slow")
        ledger.append(["slow", "acked", "payments", *map(str, at), "slow", "slow"])
        # The open transaction keeps the command from finishing.
        command = self.start_command("ottla link promote")
        until(
            "the fence",
            lambda: command.poll() is not None or "DENY" in self.kafka.ottla("acl list").upper(),
        )
        command.kill()
        self.finish_command(command, (-9,))
        step("the command is killed")
        began = len(ledger)
        command = self.start_command("ottla link promote")
        with suppress(subprocess.TimeoutExpired):
            command.wait(5)
        if command.poll() is not None:
            self.finish_command(command, ())
        slow.commit_transaction(TIME_LIMIT_S)
        ledger.append(["slow", "committed", "slow"])
        self.finish_command(command)
        step("the link is promoted")
        expect_lines("Ottla's ACLs", self.ottla.ottla("acl list -o ndjson"), acls)
        quotas = [cluster.ottla("quota list -o ndjson") for cluster in (self.ottla, self.kafka)]
        expect_lines("Ottla's quotas", *quotas)
        words = self.ottla.admin.list_topics(timeout=TIME_LIMIT_S).topics["words"]
        expect("the replicas of words", len(words.partitions[0].replicas), 3)
        self.acls = acls
        self.switch(self.kafka, self.ottla, began)

    def change_the_schema(self) -> None:
        trusted = f"{self.folder}/ca.pem"
        login = {"basic.auth.user.info": "shop:shop-secret", "ssl.ca.location": trusted}
        registry = SchemaRegistryClient({"url": self.ottla.registry, "timeout": 60} | login)
        expect("the schema 41", json.loads(registry.get_schema(41).schema_str), FIRST_SCHEMA)
        second = registry.register_schema(
            "invoices-value", Schema(json.dumps(SECOND_SCHEMA), "AVRO")
        )
        expect("the id of the new schema", second, 42)
        self.send_invoice(second, SECOND_SCHEMA, {"item": "milk", "count": 2})

    def go_back(self) -> None:
        kafka, ottla = self.kafka, self.ottla

        def is_left() -> bool:
            groups = kafka.admin.list_consumer_groups().result().valid
            empty = {group.group_id for group in groups if group.state.name == "EMPTY"}
            return empty >= {*CONSUMERS, "word-counter"}

        until("the end of the sessions in Kafka", is_left)
        places = kafka.places("words", "payments", "balances", "counts")
        ends = kafka.ends(places)
        self.kill_command(
            "ottla link return",
            kafka,
            lambda: sum(kafka.ends(places).values()) > sum(ends.values()) + 30,
        )
        began = len(self.applications.ledger)
        self.finish_command(self.start_command("ottla link return"))
        step("the topics have returned")
        expect_lines("Kafka's ACLs", kafka.ottla("acl list -o ndjson"), self.acls)
        self.switch(ottla, kafka, began)

    def compare(self) -> None:
        kafka, ottla = self.kafka, self.ottla
        self.applications.finish(kafka)
        check_topics(self.applications, kafka)
        check_consumers(self.applications, kafka, self.switches)
        for topic in ("words", "payments", "counts", "invoices", "_schemas"):
            ends = ottla.ends(ottla.places(topic))
            returned = {
                at: one for at, one in kafka.read(topic).items() if at[1] < ends[topic, at[0]]
            }
            expect_same(f"Kafka's and Ottla's records of {topic}", returned, ottla.read(topic))
        expect("the invoices", len(kafka.read("invoices")), 2)
        # Java's consumers read uncommitted by default, so Ottla's aborted records must not return.
        moved = self.switches[0][1]
        back = self.switches[1][1]
        aborted = kafka.read("payments", "read_uncommitted").keys() - kafka.read("payments").keys()
        tail = [(n, at) for n, at in aborted if moved["payments", n] <= at < back["payments", n]]
        expect("aborted records that the return has written", tail, [])
        step("nothing is lost, doubled or wrongly committed")


def expect_lines(what: str, found: str, wanted: str) -> None:
    assert wanted, f"{what} should not be empty"
    expect(what, sorted(found.splitlines()), sorted(wanted.splitlines()))


def main() -> None:
    folder = Path(tempfile.mkdtemp(prefix="move-"))
    with ExitStack() as stack:
        drill = Drill(folder, stack)
        try:
            drill.prepare()
            drill.link()
            drill.promote()
            drill.change_the_schema()
            drill.go_back()
            drill.compare()
        except Exception:
            ledger = "".join(" ".join(entry) + "\n" for entry in drill.applications.ledger)
            (folder / "ledger").write_text(ledger)
            print(f"The logs and the ledger are in {folder}.", file=sys.stderr)
            raise
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
