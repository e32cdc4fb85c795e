"""Three brokers of Apache Kafka or of Ottla, with TLS, SCRAM and ACLs.

Applications and operators reach the brokers through forwarders, which stand for the network. The
drill can cut a cluster off, lead the applications' address elsewhere, and hold answers back. The
brokers and the drill's own checks use a third listener.
"""

import os
import socket
import subprocess
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from services import TIME_LIMIT_S, free_port, running, until

NODES = (1, 2, 3)
ROOT = Path(__file__).parents[3]
CACHE = Path(os.environ["OTTLA_CACHE"])
JVM_OPTIONS = [
    *("-Xms64m", "-Xmx384m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xlog:cds*=off"),
    f"-XX:SharedArchiveFile={CACHE}/clients/java/classes.jsa",
]
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
SETTINGS = {
    "process.roles": "broker,controller",
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "INTERNAL",
    "listener.security.protocol.map": "INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT,"
    "CLIENTS:SASL_SSL,OPERATORS:SASL_SSL",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "listener.name.clients.scram-sha-512.sasl.jaas.config": f"{SCRAM};",
    "listener.name.operators.scram-sha-512.sasl.jaas.config": f"{SCRAM};",
    "ssl.keystore.type": "PEM",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS;User:admin",
    "offsets.topic.num.partitions": 3,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.num.partitions": 3,
    "transaction.state.log.replication.factor": 3,
    "transaction.state.log.min.isr": 2,
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.min.session.timeout.ms": 30_000,
    "group.consumer.session.timeout.ms": 30_000,
    "log.cleaner.backoff.ms": 1000,
    "log.cleaner.dedupe.buffer.size": 4_000_000,
}
# Ottla does not get the first two, so its replicas must come from the link. The others keep a busy
# machine from causing elections.
KAFKA_SETTINGS = {
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    "num.network.threads": 1,
    "broker.session.timeout.ms": 60_000,
    "controller.quorum.fetch.timeout.ms": 20_000,
    "controller.quorum.request.timeout.ms": 20_000,
}

Place = tuple[str, int]
Record = tuple[bytes | None, bytes | None]


class Forwarder:
    """A port that leads to `target`, or nowhere. `on_answer` runs before each answer passes."""

    def __init__(self, target: int | None) -> None:
        self.port, self.target = free_port(), target
        self.address = f"127.0.0.1:{self.port}"
        self.on_answer: Callable[[], None] = lambda: None
        self.lock = threading.Lock()
        self.connections: list[socket.socket] = []
        server = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self.serve, args=[server], daemon=True).start()

    def lead_to(self, target: int | None) -> None:
        """Also ends the connections that exist."""
        with self.lock:
            self.target = target
            for connection in self.connections:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
            self.connections.clear()

    def serve(self, server: socket.socket) -> None:
        while True:
            client = server.accept()[0]
            with self.lock:
                broker = socket.socket()
                if self.target is None or broker.connect_ex(("127.0.0.1", self.target)):
                    client.close()
                    broker.close()
                    continue
                self.connections += [client, broker]
            threading.Thread(target=self.connect, args=[client, broker], daemon=True).start()

    def connect(self, client: socket.socket, broker: socket.socket) -> None:
        with client, broker:
            requests = threading.Thread(target=self.copy, args=[client, broker, False], daemon=True)
            requests.start()
            self.copy(broker, client, True)
            requests.join()

    def copy(self, source: socket.socket, sink: socket.socket, is_answer: bool) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if is_answer:
                    self.on_answer()
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Cluster:
    def __init__(self, name: str, folder: Path, stack: ExitStack) -> None:
        """Starts the brokers of "kafka" or "ottla". They end with `stack`."""
        self.name, self.folder = name, folder
        self.ports = {
            listener: {node: free_port() for node in NODES}
            for listener in ("INTERNAL", "CONTROLLER", "CLIENTS", "OPERATORS", "HTTP")
        }
        self.clients = {node: Forwarder(self.ports["CLIENTS"][node]) for node in NODES}
        self.operators = {node: Forwarder(self.ports["OPERATORS"][node]) for node in NODES}
        self.internal = ",".join(f"127.0.0.1:{port}" for port in self.ports["INTERNAL"].values())
        self.registry = f"https://127.0.0.1:{self.ports['HTTP'][1]}/schema-registry"
        environment = os.environ | {"KAFKA_JVM_PERFORMANCE_OPTS": " ".join(JVM_OPTIONS)}
        for node in NODES:
            log = folder / f"{name}{node}.log"
            stack.enter_context(running(self.command(node), log, grace_s=0, env=environment))
        self.admin = AdminClient({"bootstrap.servers": self.internal, "log_level": 0})

    def command(self, node: int) -> list[str]:
        home = self.folder / f"{self.name}{node}"
        bound = {name: ports[node] for name, ports in self.ports.items() if name != "HTTP"}
        advertised = {
            "INTERNAL": bound["INTERNAL"],
            "CLIENTS": self.clients[node].port,
            "OPERATORS": self.operators[node].port,
        }
        voters = self.ports["CONTROLLER"].items()
        settings = SETTINGS | {
            "node.id": node,
            "log.dirs": home / "data",
            "listeners": listeners(bound),
            "advertised.listeners": listeners(advertised),
            "controller.quorum.voters": ",".join(f"{n}@127.0.0.1:{port}" for n, port in voters),
            "ssl.keystore.location": self.folder / "broker.pem",
        }
        if self.name == "kafka":
            ports = [str(bound["INTERNAL"]), str(bound["CONTROLLER"])]
            lines = [f"{key}={value}" for key, value in (settings | KAFKA_SETTINGS).items()]
            return [f"{ROOT}/scripts/kafka-server", str(home), *ports, *lines]
        settings["ottla.http.listeners"] = f"https://127.0.0.1:{self.ports['HTTP'][node]}"
        write_properties(home.with_suffix(".properties"), settings)
        return [os.environ["OTTLA_BIN"], "server", f"{home}.properties"]

    def wait(self) -> None:
        def has_all_brokers() -> bool:
            with suppress(KafkaException):
                return len(self.admin.list_topics(timeout=5).brokers) == len(NODES)
            return False

        until(f"the brokers of {self.name}", has_all_brokers)

    def admit_applications(self, is_open: bool) -> None:
        for node, forwarder in self.clients.items():
            forwarder.lead_to(self.ports["CLIENTS"][node] if is_open else None)

    def ottla(self, line: str, stdin: str = "") -> str:
        command = [os.environ["OTTLA_BIN"], "-b", self.internal, "--timeout", "60s", *line.split()]
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=TIME_LIMIT_S, check=False
        )
        if done.returncode:
            raise ChildProcessError(f"ottla {line}: {done.stdout}{done.stderr}")
        return done.stdout

    def places(self, *topics: str) -> list[Place]:
        known = self.admin.list_topics(timeout=TIME_LIMIT_S).topics
        return [(topic, number) for topic in topics for number in known[topic].partitions]

    def ends(self, places: list[Place]) -> dict[Place, int]:
        def attempt() -> dict[Place, int] | None:
            asked = {TopicPartition(*place): OffsetSpec.latest() for place in places}
            with suppress(KafkaException):
                answers = self.admin.list_offsets(asked).items()
                return {(at.topic, at.partition): end.result().offset for at, end in answers}
            return None

        return until(f"the end offsets of {self.name}", attempt)

    def read(self, topic: str, isolation: str = "read_committed") -> dict[tuple[int, int], Record]:
        """Returns the records by partition and offset."""
        settings = {"bootstrap.servers": self.internal, "group.id": "drill", "log_level": 0}
        settings |= {"enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
        consumer = Consumer(settings | {"isolation.level": isolation, "fetch.wait.max.ms": 50})
        unread = {number for _, number in self.places(topic)}
        consumer.assign([TopicPartition(topic, number, -2) for number in unread])
        records = {}
        while unread:
            record = consumer.poll(TIME_LIMIT_S)
            assert record is not None, f"{self.name} does not serve {topic}"
            if not record.error():
                records[record.partition(), record.offset()] = record.key(), record.value()
            elif record.error().code() == KafkaError._PARTITION_EOF:
                unread.discard(record.partition())
        consumer.close()
        return records


def listeners(ports: dict[str, int]) -> str:
    return ",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items())


def write_properties(file: Path, settings: dict) -> None:
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))


def create_certificate(folder: Path) -> None:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    command += " -subj /CN=drill -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out ca.pem"
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    parts = [(folder / name).read_text() for name in ("key.pem", "ca.pem")]
    (folder / "broker.pem").write_text("".join(parts))


def java_login(folder: Path, user: str) -> dict[str, str]:
    return {
        "security.protocol": "SASL_SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": f"{folder}/ca.pem",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{SCRAM} username="{user}" password="{user}-secret";',
    }


def librdkafka_login(folder: Path, user: str) -> dict[str, str]:
    return {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": f"{folder}/ca.pem",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": f"{user}-secret",
    }
