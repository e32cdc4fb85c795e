"""A worker of Kafka Connect, and the settings of Debezium's connector."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from postgres_server import Postgres

from services import Broker, free_port, http, running, until


@contextmanager
def connect(folder: Path, ottla: Broker, classpath: str, replicas: int = 1) -> Iterator[str]:
    """A worker in distributed mode, which keeps its own state in the broker; its URL."""
    url = f"http://127.0.0.1:{free_port()}"
    settings = {
        "bootstrap.servers": ottla.address,
        "group.id": "connect",
        "listeners": url,
        "offset.flush.interval.ms": "300",
        "offset.storage.partitions": "2",
        "plugin.discovery": "service_load",
        "key.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    }
    for kind in ("config", "offset", "status"):
        settings[f"{kind}.storage.topic"] = f"connect-{kind}"
        settings[f"{kind}.storage.replication.factor"] = str(replicas)
    file = folder / "worker.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath]
    command += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    command += ["org.apache.kafka.connect.cli.ConnectDistributed", str(file)]
    with running(command, folder / "connect.log"):
        until("Kafka Connect", lambda: http(f"{url}/health"))
        yield url


def source(name: str, converter: str, ottla: Broker, database: Postgres) -> dict[str, str]:
    """The settings that copy the database `name` to topics with that prefix."""
    return {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": "127.0.0.1",
        "database.port": str(database.port),
        "database.user": "postgres",
        "database.dbname": name,
        "plugin.name": "pgoutput",
        "slot.name": name,
        "topic.prefix": name,
        "key.converter": converter,
        "key.converter.schema.registry.url": ottla.registry,
        "value.converter": converter,
        "value.converter.schema.registry.url": ottla.registry,
    }
