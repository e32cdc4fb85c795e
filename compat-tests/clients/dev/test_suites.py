"""What test suites need of a broker: logins, resets, cleanups, and their own variables."""

import json
import os
import signal
import socket
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import kafka
import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, SchemaRegistryError
from driver import OTTLA, PATIENCE, ottla, run, until
from pytest_ottla import Cluster

PASSWORD = 'se"c\\re:t'


@pytest.fixture
def seed(tmp_path: Path) -> Path:
    (tmp_path / "text.avsc").write_text('"string"')
    (tmp_path / "t.csv").write_text("key,value\n" + "".join(f"c{it},old\n" for it in range(30)))
    (tmp_path / "seed.yaml").write_text(
        "topics: [{name: t, partitions: 3}]\n"
        "schemas: [{subject: text, file: text.avsc}]\n"
        "records: [{topic: t, file: t.csv, partitioner: consistent_random}]\n"
    )
    return tmp_path / "seed.yaml"


def registry(cluster: Cluster) -> SchemaRegistryClient:
    return SchemaRegistryClient({"url": cluster.registry})


def avro(name: str) -> Schema:
    return Schema(json.dumps({"type": "fixed", "name": name, "size": 1}), "AVRO")


def deliver(producer: Producer, topic: str, key: str = "key") -> int:
    """Returns the record's partition."""
    reports = []
    producer.produce(topic, "new", key, on_delivery=lambda *report: reports.append(report))
    assert producer.flush(PATIENCE) == 0 and reports[0][0] is None
    return reports[0][1].partition()


def records(cluster: Cluster, topic: str, form: str) -> list[str]:
    words = ["-b", cluster.bootstrap, "consume", topic, "--exit-at-end", "-f", form + r"\n"]
    return ottla(*words).split()


def test_a_seed_and_produce_place_keys_as_librdkafka_does(seed: Path) -> None:
    with Cluster(seed=seed) as cluster:
        for name in ("consistent_random", "murmur2_random", "fnv1a_random"):
            ottla("-b", cluster.bootstrap, "topic", "create", name, "--partitions=7")
            lines = "".join(f"c{it}:old\n" for it in range(30))
            produce = ["produce", name, "-K:", f"--partitioner={name}"]
            ottla("-b", cluster.bootstrap, *produce, input=lines)
            producer = Producer({"bootstrap.servers": cluster.bootstrap, "partitioner": name})
            for topic in [name, "t"] if name == "consistent_random" else [name]:
                placed = {f"c{it}:{deliver(producer, topic, f'c{it}')}" for it in range(30)}
                assert set(records(cluster, topic, "%k:%p")) == placed


@pytest.mark.parametrize("options", [{}, {"brokers": 3, "faults": True, "strict": True}])
def test_a_reset_leaves_only_the_seed_and_running_clients_go_on(
    seed: Path, options: dict[str, object]
) -> None:
    with Cluster(seed=seed, **options) as cluster:
        config = {"bootstrap.servers": cluster.bootstrap, "reconnect.backoff.max.ms": 200}
        producer = Producer({**config, "enable.idempotence": True})
        deliver(producer, "t")
        cluster_id = producer.list_topics(timeout=PATIENCE).cluster_id
        ottla("-b", cluster.bootstrap, "produce", "other", "x")
        ottla("-b", cluster.bootstrap, "consume", "t", "--group=g", "-n", 1)
        assert registry(cluster).register_schema("other", avro("a")) == 2
        if options:
            cluster.fault(api="Produce", count=1_000, close=True)
            cluster.kill(1)
            cluster.pause(2)
            with pytest.warns(UserWarning, match="api=Produce"):
                cluster.reset()
        else:
            cluster.reset()
        assert records(cluster, "t", "%s") == ["old"] * 30
        metadata = Producer(config).list_topics(timeout=PATIENCE)
        assert "other" not in metadata.topics and metadata.cluster_id == cluster_id
        assert json.loads(ottla("-b", cluster.bootstrap, "group", "list", "-o", "json")) == []
        assert registry(cluster).get_subjects() == ["text"]
        deliver(producer, "t")
        assert records(cluster, "t", "%s").count("new") == 1


@pytest.mark.parametrize("users", [{}, {"a": "b"}])
def test_clients_wait_until_a_reset_has_stored_the_users_and_the_seed(
    tmp_path: Path, users: dict[str, str]
) -> None:
    # The seed reads a pipe, so the test decides when it has been loaded.
    pipe, seed = tmp_path / "t.txt", tmp_path / "seed.yaml"
    pipe.write_text("first\n")
    seed.write_text("records: [{topic: t, file: t.txt}]")
    with Cluster(seed=seed, users=users) as cluster, ThreadPoolExecutor() as threads:
        pipe.unlink()
        os.mkfifo(pipe)
        reset = threads.submit(cluster.reset)
        with pipe.open("w") as writer:
            client = socket.create_connection(tuple(cluster.bootstrap.split(":")), 0.5)
            client.sendall(struct.pack(">ihhih", 10, 18, 0, 1, 0))
            with pytest.raises(TimeoutError):
                client.recv(4)
            writer.write("second\n")
        reset.result()
        with client:
            client.settimeout(PATIENCE)
            assert client.recv(4)


def test_kept_data_is_never_reset(tmp_path: Path) -> None:
    dev = ["dev", "--data", tmp_path, "--faults", "--"]
    script = """import os, urllib.request as it
assert "OTTLA_RESET" not in os.environ
it.urlopen(os.environ["OTTLA_HTTP"] + "/dev/reset", b"")"""
    assert "HTTP Error 400" in run(*dev, sys.executable, "-c", script).stderr


@pytest.mark.parametrize("is_created_again", [False, True])
def test_the_registry_keeps_its_ids_when_all_topics_are_deleted(is_created_again: bool) -> None:
    with Cluster() as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        for number in (1, 2, 3):
            assert registry(cluster).register_schema(f"s{number}", avro(f"a{number}")) == number
            for _ in range(2 if is_created_again else 1):
                names = list(admin.list_topics(timeout=PATIENCE).topics)
                for deleted in admin.delete_topics(names).values():
                    deleted.result(PATIENCE)
                until(lambda: not admin.list_topics(timeout=PATIENCE).topics)
                if is_created_again:
                    admin.create_topics([NewTopic("_schemas", 1)])["_schemas"].result(PATIENCE)
            assert len(registry(cluster).get_subjects()) == number


@pytest.mark.parametrize("options", [{}, {"brokers": 3, "faults": True}])
def test_a_user_logs_in_with_each_mechanism(seed: Path, options: dict[str, object]) -> None:
    with Cluster(seed=seed, users={"admin": "x", "shop.eu": PASSWORD}, **options) as cluster:
        config = {"bootstrap.servers": cluster.bootstrap, "security.protocol": "SASL_PLAINTEXT"}
        config |= {"sasl.username": "shop.eu", "sasl.password": PASSWORD}
        for mechanism in ("SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"):
            deliver(Producer({**config, "sasl.mechanism": mechanism}), "t")
            # A client of this version sends the mechanism's messages without a header.
            login = {"sasl_plain_username": "admin", "sasl_plain_password": "x"}
            login |= {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": mechanism}
            login |= {"bootstrap_servers": cluster.bootstrap, "api_version": (0, 11)}
            with closing(kafka.KafkaConsumer(**login)) as old:
                assert "t" in old.topics()
        config |= {"sasl.mechanism": "PLAIN", "group.id": "g", "auto.offset.reset": "earliest"}
        with closing(Consumer(config)) as consumer:
            consumer.subscribe(["t"])
            assert len(consumer.consume(33, PATIENCE)) == 33
        assert run("-b", cluster.bootstrap, "--timeout=1s", "topic", "list").returncode != 0
        with pytest.raises(SchemaRegistryError, match="401"):
            registry(cluster).get_subjects()
        logged_in = {"url": cluster.registry, "basic.auth.user.info": "admin:x"}
        assert SchemaRegistryClient(logged_in).get_subjects() == ["text"]


@pytest.mark.ottla(strict=True)
def test_the_fixture_can_be_strict(ottla_broker: Cluster) -> None:
    admin = AdminClient({"bootstrap.servers": ottla_broker.bootstrap})
    topic = NewTopic("t", 1, config={"message.format.version": "2.8"})
    with pytest.raises(KafkaException, match="INVALID_CONFIG"):
        admin.create_topics([topic])["t"].result(PATIENCE)
    assert registry(ottla_broker).register_schema("s", avro("a")) == 1


def test_a_command_keeps_its_variables_and_the_broker_names_those_that_it_takes() -> None:
    variables = {
        "KAFKA_COMPRESSION_TYPE": "none",
        "KAFKA_BOOTSTRAP_SERVERS": "kafka:9092",
        "KAFKA_PROCESS_ROLES": "controller",
        "KAFKA_NUM_PARTITIONS": "4",
        "KAFKA_BROKER_ID": "1",
        "KAFKA_SASL_PASSWORD": "x",
    }
    script = 'echo $KAFKA_COMPRESSION_TYPE; "$0" produce t x -p 3'
    options = {"env": {**os.environ, **variables}}
    done = run("dev", "--memory", "--brokers=2", "--", "sh", "-c", script, OTTLA, **options)
    assert (done.returncode, done.stdout.split()[0]) == (0, "none"), done.stderr
    assert "ignores the variable KAFKA_COMPRESSION_TYPE" in done.stderr
    assert "ignores the variable KAFKA_PROCESS_ROLES" in done.stderr
    assert "KAFKA_NUM_PARTITIONS sets the broker's num.partitions" in done.stderr
    assert "ignores the variable KAFKA_BROKER_ID" in done.stderr
    assert "KAFKA_BOOTSTRAP_SERVERS" not in done.stderr and "PASSWORD" not in done.stderr
    alone = run("dev", "--memory", "--port=0", **options)
    assert alone.returncode == 2 and "KAFKA_COMPRESSION_TYPE" in alone.stderr


def test_registry_errors_begin_with_confluents_phrases(ottla_broker: Cluster) -> None:
    def message(method: str, path: str, **body: object) -> str:
        data = json.dumps(body).encode() if body else None
        request = Request(ottla_broker.registry + path, data, method=method)
        request.add_header("Content-Type", "application/json")
        try:
            urlopen(request).close()
        except HTTPError as error:
            return json.load(error)["message"]
        return "ok"

    versions = "/subjects/s/versions"
    for phrase, method, path, body in [
        ("ok", "POST", versions, {"schema": '"int"'}),
        ("Schema being registered is incompatible with", "POST", versions, {"schema": '"null"'}),
        ("Invalid schema", "POST", versions, {"schema": "{"}),
        ("Subject s is not in import mode", "POST", versions, {"schema": '"long"', "id": 9}),
        ("The specified version 'a' is not a valid version id", "GET", f"{versions}/a", {}),
        ("Invalid compatibility level", "PUT", "/config", {"compatibility": "x"}),
        ("Invalid mode", "PUT", "/mode", {"mode": "x"}),
        ("Subject 's' does not have subject-level compatibility", "GET", "/config/s", {}),
        ("Subject 's' does not have subject-level mode", "GET", "/mode/s", {}),
        ("Subject 's' was not deleted first", "DELETE", "/subjects/s?permanent=true", {}),
        ("ok", "DELETE", "/subjects/s", {}),
        ("Subject 's' was soft deleted.", "DELETE", "/subjects/s", {}),
        ("Subject 's' Version 1 was soft deleted.", "DELETE", f"{versions}/1", {}),
        ("ok", "PUT", "/mode/s", {"mode": "READONLY"}),
        ("Subject s is in read-only mode", "POST", versions, {"schema": '"long"'}),
    ]:
        assert message(method, path, **body).startswith(phrase)


def test_an_orphan_without_the_variables_is_killed_and_reaped() -> None:
    # `timeout` starts a process group of its own.
    orphan = "env -i timeout 600 sh -c 'echo $$ $PPID; exec sleep 600 >&-' 2> /dev/null"
    output = ottla("dev", "--memory", "--", "sh", "-c", f"({orphan} &) | head -n 1")
    left = [int(pid) for pid in output.split() if Path("/proc", pid).exists()]
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert len(output.split()) == 2 and not left
