"""The drill's applications, what they have reported, and its comparison with a cluster's topics."""

import subprocess
import sys
import threading
from collections import Counter, defaultdict
from contextlib import ExitStack
from pathlib import Path

from move_clusters import CACHE, JVM_OPTIONS, Cluster, Place, java_login, librdkafka_login

from services import expect, until

KINDS = ("producer", "transactions", "classic", "consumer", "assigned")
CLIENTS = [f"{library}-{kind}" for library in ("java", "librdkafka") for kind in KINDS]
PRODUCERS = [name for name in CLIENTS if name.endswith(KINDS[:2])]
CONSUMERS = [name for name in CLIENTS if name not in PRODUCERS]
JAVA = ["java", *JVM_OPTIONS, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
JAVA += ["-cp", f"{CACHE}/kafka/cp/*:{CACHE}/clients/java"]


def arguments(settings: dict) -> list[str]:
    return [f"{key}={value}" for key, value in settings.items()]


class Applications:
    """Runs the clients of move_clients.py and MoveClients.java, and the client "streams"."""

    def __init__(self, folder: Path, address: str, stack: ExitStack) -> None:
        self.folder, self.address, self.stack = folder, address, stack
        # Each entry has a client's name, an event and its details. The drill adds entries too.
        self.ledger: list[list[str]] = []
        self.started: dict[str, int] = {}
        self.processes: dict[str, subprocess.Popen[str]] = {}
        bootstrap = {"bootstrap.servers": address}
        impatient = {"metadata.recovery.rebootstrap.trigger.ms": 15_000}
        java = arguments(bootstrap | impatient | java_login(folder, "shop"))
        self.spawn("java", [*JAVA, "MoveClients", *java])
        librdkafka = arguments(bootstrap | librdkafka_login(folder, "shop"))
        program = str(Path(__file__).with_name("move_clients.py"))
        self.spawn("librdkafka", [sys.executable, program, *librdkafka])

    def spawn(self, name: str, command: list[str]) -> None:
        pipe = subprocess.PIPE
        with (self.folder / f"{name}.log").open("a") as log:
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.processes[name] = process

        def listen() -> None:
            for line in process.stdout:
                self.ledger.append(line.split())

        threading.Thread(target=listen, daemon=True).start()

    def order(self, order: str, name: str) -> None:
        print(order, name, file=self.processes[name.split("-")[0]].stdin, flush=True)

    def start(self, names: list[str]) -> None:
        for name in names:
            self.started[name] = len(self.ledger)
            if name == "streams":
                settings = java_login(self.folder, "counter") | {"commit.interval.ms": 1000}
                settings["producer.transaction.timeout.ms"] = 15_000
                command = [*JAVA, "WordCounter", self.address, f"{self.folder}/state"]
                self.spawn(name, [*command, *arguments(settings)])
            else:
                self.order("start", name)

    def stop(self, names: list[str]) -> None:
        clients = [name for name in names if name != "streams"]
        if "streams" in names:
            self.processes["streams"].kill()
            self.processes["streams"].wait()
        for name in clients:
            self.order("stop", name)
        for name in clients:
            until(f"the end of {name}", lambda name=name: self.end_of(name))

    def events(self, name: str, event: str, since: int = 0) -> list[list[str]]:
        return [entry[2:] for entry in self.ledger[since:] if entry[:2] == [name, event]]

    def end_of(self, name: str) -> str | None:
        """Says why the client has ended since its last start, if it has."""
        if name == "streams":
            return None if self.processes[name].poll() is None else "its process has ended"
        since = self.started[name]
        ends = self.events(name, "failed", since) + self.events(name, "stopped", since)
        return " ".join(ends[0]) or "stopped" if ends else None

    def wait_for_work(self, cluster: Cluster) -> None:
        """Waits until each client has done new work in `cluster`. None may fail."""
        since, ends = len(self.ledger), cluster.ends(cluster.places("words", "payments"))
        counted = len(cluster.read("counts"))

        def has_worked(name: str) -> bool:
            expect(f"the end of {name}", self.end_of(name), None)
            if name == "streams":
                return len(cluster.read("counts")) > counted + 20
            if name in CONSUMERS:
                stored = self.events(name, "stored", since)
                return ends.keys() == {
                    (topic, int(number))
                    for topic, number, offset in stored
                    if int(offset) > ends[topic, int(number)]
                }
            if name.endswith("transactions"):
                return all(self.events(name, end, since) for end in ("committed", "aborted"))
            return len(self.events(name, "acked", since)) > 20

        for name in [*CLIENTS, "streams"]:
            until(f"{name} in {cluster.name}", lambda name=name: has_worked(name))

    def acknowledged(self, topic: str) -> dict[tuple[int, int], tuple[bytes, bytes | None]]:
        entries = [entry[3:] for entry in self.ledger if entry[1:3] == ["acked", topic]]
        records = {
            (int(number), int(offset)): (key.encode(), None if value == "-" else value.encode())
            for number, offset, key, value in entries
        }
        expect(f"distinct acknowledged offsets of {topic}", len(records), len(entries))
        return records

    def finish(self, cluster: Cluster) -> None:
        """Stops the producers, and lets the others read everything."""
        self.stop(PRODUCERS)
        words = len(self.acknowledged("words"))
        until("the last counts", lambda: len(cluster.read("counts")) >= words)
        wanted = {key for topic in ("words", "payments") for key, _ in cluster.read(topic).values()}

        def has_read_all(name: str) -> bool:
            return wanted <= {entry[3].encode() for entry in self.events(name, "read")}

        for name in CONSUMERS:
            until(f"the last records of {name}", lambda name=name: has_read_all(name))
        self.stop([*CONSUMERS, "streams"])


def expect_same(what: str, found: dict, wanted: dict) -> None:
    places = sorted(at for at in found.keys() | wanted.keys() if found.get(at) != wanted.get(at))
    differences = [(at, found.get(at), wanted.get(at)) for at in places[:10]]
    expect(f"{what} differ as (place, found, wanted)", differences, [])


def check_topics(applications: Applications, cluster: Cluster) -> None:
    """Each acknowledged record must be at its offset, and no other may exist."""
    words = cluster.read("words")
    expect_same("the words", words, applications.acknowledged("words"))
    expect("distinct words", len({key for key, _ in words.values()}), len(words))

    payments, sent = cluster.read("payments"), applications.acknowledged("payments")
    committed, committing = (
        {entry[2].encode() for entry in applications.ledger if entry[1] == event}
        for event in ("committed", "committing")
    )
    # A commit without an answer may have happened or not, but not in part.
    committed |= committing & {payment for _, payment in payments.values()}
    wanted = {at: record for at, record in sent.items() if record[1] in committed}
    expect_same("the payments", payments, wanted)

    balances, sent = cluster.read("balances"), applications.acknowledged("balances")
    expect_same("the balances", balances, {at: sent.get(at) for at in balances})
    found, wanted = (dict(records[at] for at in sorted(records)) for records in (balances, sent))
    expect_same("the latest balances", found, wanted)

    counts = defaultdict(list)
    for _, (word, count) in sorted(cluster.read("counts").items()):
        counts[word].append(int(count))
    totals = Counter(word for _, word in words.values())
    expect_same("the counts", counts, {word: [*range(1, n + 1)] for word, n in totals.items()})
    aborted = len(applications.acknowledged("payments")) - len(payments)
    print(f"{len(words)} words, {len(sent)} balances, {len(payments)} payments, {aborted} aborted")


def check_consumers(
    applications: Applications, cluster: Cluster, switches: list[tuple[int, dict[Place, int]]]
) -> None:
    """Each consumer must have got exactly the committed records, and none after committing it.

    A switch is the ledger's length when a command began, and the end offsets that it took along.
    The command cannot take along what is committed in the old cluster afterwards.
    """
    wanted = {
        (topic, *at): key.decode()
        for topic in ("words", "payments")
        for at, (key, _) in cluster.read(topic).items()
    }
    for name in CONSUMERS:
        read, stored, repeated = {}, Counter(), 0
        for index, (client, event, *details) in enumerate(applications.ledger):
            if client != name or event not in ("read", "stored"):
                continue
            place, offset = (details[0], int(details[1])), int(details[2])
            if event == "read":
                assert offset >= stored[place], f"{name} got {place} {offset} after its commit"
                repeated += (*place, offset) in read
                read[(*place, offset)] = details[3]
            elif not any(index >= began and offset <= ends[place] for began, ends in switches):
                stored[place] = offset
        expect_same(f"the records of {name}", read, wanted)
        print(f"{name} has read {len(read)} records, and {repeated} of them again")
