"""Faults on request, as real clients experience them."""

import http.client
import time
from contextlib import closing

import kafka
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from driver import OTTLA, PATIENCE, ottla, run, until
from pytest_ottla import Cluster, OttlaError

pytestmark = pytest.mark.ottla(faults=True)


def send(cluster: Cluster, topic: str, *values: str, **config: object) -> list[int]:
    """Returns the error code of each value. Each has a request of its own."""
    config = {key.replace("_", "."): value for key, value in config.items()}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **config})
    errors = []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(PATIENCE) == 0
    return [error.code() if error else 0 for error in errors]


def stored(cluster: Cluster, topic: str) -> list[str]:
    return ottla("-b", cluster.bootstrap, "consume", topic, "--exit-at-end").split()


def member(cluster: Cluster, protocol: str = "classic") -> closing[Consumer]:
    config = {"group.id": "g/1", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return closing(
        Consumer({"bootstrap.servers": cluster.bootstrap, "group.protocol": protocol, **config})
    )


def status(url: str, method: str, path: str, **headers: str) -> int:
    with closing(http.client.HTTPConnection(url.removeprefix("http://"))) as connection:
        connection.request(method, path, headers=headers)
        return connection.getresponse().status


def test_an_error_hits_only_the_next_requests_of_its_topic_and_client(
    ottla_broker: Cluster,
) -> None:
    rule = ottla_broker.fault(api="Produce", topic="t", client="shop", count=2, error=87)
    assert send(ottla_broker, "other", "a", client_id="shop") == [0]
    assert send(ottla_broker, "t", "b") == [0]
    assert send(ottla_broker, "t", "c", "d", "e", client_id="shop") == [87, 87, 0]
    assert stored(ottla_broker, "t") == ["b", "e"] and rule.applied == 2


@pytest.mark.parametrize(
    ("action", "is_idempotent", "copies"),
    [("lose_response", False, 2), ("lose_response", True, 1), ("close", False, 1)],
)
def test_only_a_lost_response_without_idempotence_duplicates(
    ottla_broker: Cluster, action: str, is_idempotent: bool, copies: int
) -> None:
    assert send(ottla_broker, "t", "first") == [0]
    rule = ottla_broker.fault(api="Produce", **{action: True})
    assert send(ottla_broker, "t", "a", enable_idempotence=is_idempotent) == [0]
    assert stored(ottla_broker, "t")[1:] == ["a"] * copies and rule.applied == 1


@pytest.mark.parametrize(
    ("fields", "copies"),
    [
        ({"error": "REQUEST_TIMED_OUT"}, 2),
        ({"error": "NOT_ENOUGH_REPLICAS_AFTER_APPEND"}, 2),
        ({"error": "NOT_ENOUGH_REPLICAS"}, 1),
        ({"error": "REQUEST_TIMED_OUT", "after": False}, 1),
        ({"error": "NOT_LEADER_OR_FOLLOWER", "after": True}, 2),
    ],
)
def test_an_error_can_follow_the_append(
    ottla_broker: Cluster, fields: dict[str, object], copies: int
) -> None:
    rule = ottla_broker.fault(api="Produce", **fields)
    assert send(ottla_broker, "t", "a") == [0]
    assert stored(ottla_broker, "t") == ["a"] * copies and rule.applied == 1


@pytest.mark.parametrize("after", [False, True])
def test_clearing_releases_a_delayed_request(ottla_broker: Cluster, after: bool) -> None:
    assert send(ottla_broker, "t", "a") == [0]
    rule = ottla_broker.fault(api="Produce", delay_ms=3_600_000, after=after)
    timeouts = {"socket.timeout.ms": 300_000, "request.timeout.ms": 300_000}
    producer = Producer({"bootstrap.servers": ottla_broker.bootstrap, **timeouts})
    producer.produce("t", "b")
    until(lambda: rule.applied and stored(ottla_broker, "t") == ["a", "b"][: 1 + after])
    assert producer.flush(0.2) == 1
    ottla_broker.clear_faults()
    assert producer.flush(PATIENCE) == 0 and stored(ottla_broker, "t") == ["a", "b"]


@pytest.mark.parametrize("action", [{"close": True}, {"error": 6}, {"delay_ms": 3_600_000}])
def test_a_waiting_fetch_is_selected(ottla_broker: Cluster, action: dict[str, object]) -> None:
    send(ottla_broker, "t", "a")
    first = ottla_broker.fault(api="Fetch", delay_ms=0)
    config = {"group.id": "g", "fetch.wait.max.ms": 250_000, "socket.timeout.ms": 300_000}
    with closing(Consumer({"bootstrap.servers": ottla_broker.bootstrap, **config})) as consumer:
        consumer.assign([TopicPartition("t", 0, 1)])
        until(lambda: first.applied)
        rule = ottla_broker.fault(api="Fetch", topic="t", count=1_000_000, **action)
        until(lambda: rule.applied)
        send(ottla_broker, "t", "b")
        assert all(it.error() for it in consumer.consume(1, 0.5))
        ottla_broker.clear_faults()
        until(lambda: (record := consumer.poll(1)) and record.value() == b"b")


@pytest.mark.parametrize("after", [False, True])
def test_a_rule_selects_one_partition_of_one_group(ottla_broker: Cluster, after: bool) -> None:
    ottla("-b", ottla_broker.bootstrap, "topic", "create", "t", "--partitions=2")
    fields = {"api": "OffsetCommit", "error": "OFFSET_METADATA_TOO_LARGE", "after": after}
    other = ottla_broker.fault(group="other", **fields)
    ottla_broker.fault(group="g/1", topic="t", partition=1, **fields)
    both = [TopicPartition("t", 0, 1), TopicPartition("t", 1, 1)]
    with member(ottla_broker) as consumer:
        consumer.committed(both, PATIENCE)
        with pytest.raises(KafkaException, match="OFFSET_METADATA_TOO_LARGE"):
            consumer.commit(offsets=both, asynchronous=False)
        assert [it.offset == 1 for it in consumer.committed(both, PATIENCE)] == [True, after]
    assert other.applied == 0
    with pytest.warns(UserWarning, match="group=other"):
        ottla_broker.close()


def test_a_paused_broker_is_silent_and_the_registry_answers(ottla_cluster: Cluster) -> None:
    def register(name: str) -> int:
        registry = SchemaRegistryClient({"url": ottla_cluster.registry, "max.retries": 9})
        return registry.register_schema(name, Schema(f'"{name}"', "AVRO"))

    assert register("int") == 1
    ottla_cluster.pause(1)
    first = ottla_cluster.brokers[0]
    silent = run("-b", first.address, "--timeout=1s", "topic", "list")
    assert silent.returncode != 0 and "refused" not in silent.stderr
    assert status(ottla_cluster.registry, "GET", "/schemas/types") == 200
    ottla_cluster.resume(1)
    assert ottla("-b", first.address, "produce", "t", "a", "-o", "json")
    ottla_cluster.kill(1)
    assert register("long") == 2
    with pytest.raises(OttlaError, match="not running"):
        ottla_cluster.pause(1)


def test_a_rule_that_selected_nothing_is_reported_at_the_end() -> None:
    rules = ["--fault=api=Produce,topic=misspelt,close", "--fault=api=Produce,delay_ms=0"]
    done = run("dev", "--memory", *rules, "--", OTTLA, "produce", "t", "a")
    assert done.returncode == 0 and done.stderr.count("has not selected") == 1
    assert "api=Produce,close,count=1,topic=misspelt" in done.stderr


def test_a_delay_keeps_the_order_also_without_acknowledgements(ottla_broker: Cluster) -> None:
    assert send(ottla_broker, "t", "a") == [0]
    ottla_broker.fault(api="Produce", delay_ms=2_000)
    began = time.monotonic()
    send(ottla_broker, "t", "b", "c", acks=0)
    until(lambda: stored(ottla_broker, "t") == ["a", "b", "c"])
    assert time.monotonic() - began >= 2


def test_the_other_topics_of_a_request_are_served(ottla_broker: Cluster) -> None:
    assert send(ottla_broker, "a", "1") + send(ottla_broker, "b", "1") == [0, 0]
    ottla_broker.fault(api="OffsetCommit", topic="a", error="OFFSET_METADATA_TOO_LARGE")
    both = [TopicPartition("a", 0, 1), TopicPartition("b", 0, 1)]
    with member(ottla_broker) as consumer:
        consumer.committed(both, PATIENCE)
        with pytest.raises(KafkaException, match="OFFSET_METADATA_TOO_LARGE"):
            consumer.commit(offsets=both, asynchronous=False)
        assert [it.offset == 1 for it in consumer.committed(both, PATIENCE)] == [False, True]


def test_a_running_consumer_with_fetch_sessions_is_selected_by_topic(ottla_broker: Cluster) -> None:
    send(ottla_broker, "t", "a")
    config = {"bootstrap_servers": ottla_broker.bootstrap, "auto_offset_reset": "earliest"}
    with closing(kafka.KafkaConsumer("t", **config)) as consumer:
        until(lambda: consumer.poll(100))
        idle = ottla_broker.fault(api="Fetch", count=2, delay_ms=0)
        until(lambda: not consumer.poll(100) and idle.applied == 2)
        ottla_broker.fault(api="Fetch", topic="t", error="TOPIC_AUTHORIZATION_FAILED")
        with pytest.raises(kafka.errors.TopicAuthorizationFailedError):
            until(lambda: consumer.poll(100))


def test_a_consumer_gets_through_an_error_in_each_step(ottla_broker: Cluster) -> None:
    send(ottla_broker, "t", "a")
    errors = {"FindCoordinator": 15, "JoinGroup": 16, "SyncGroup": 27, "OffsetFetch": 14}
    rules = [ottla_broker.fault(api=api, error=error) for api, error in errors.items()]
    rules += [ottla_broker.fault(api=it, topic="t", error=6) for it in ("ListOffsets", "Fetch")]
    with member(ottla_broker) as consumer:
        consumer.subscribe(["t"])
        until(lambda: (record := consumer.poll(1)) and record.value() == b"a")
    assert [rule.applied for rule in rules] == [1] * 6


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_rebalance_delivers_what_was_not_committed(ottla_broker: Cluster, protocol: str) -> None:
    send(ottla_broker, "t", "a")
    with member(ottla_broker, protocol) as consumer:
        consumer.subscribe(["t"])
        assert consumer.poll(PATIENCE).value() == b"a"
        ottla_broker.rebalance("g/1")
        assert consumer.poll(PATIENCE).value() == b"a"


def test_a_transaction_can_be_fenced(ottla_broker: Cluster) -> None:
    producer = Producer({"bootstrap.servers": ottla_broker.bootstrap, "transactional.id": "x"})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    producer.produce("t", "a")
    ottla_broker.fault(api="EndTxn", error="PRODUCER_FENCED")
    with pytest.raises(KafkaException) as raised:
        producer.commit_transaction(PATIENCE)
    assert raised.value.args[0].code() == KafkaError._FENCED


def test_a_cluster_keeps_its_records_and_replicates_past_rules(ottla_cluster: Cluster) -> None:
    rule = ottla_cluster.fault(api="Fetch", count=1_000, close=True)
    assert send(ottla_cluster, "t", "a", enable_idempotence=True) == [0] and rule.applied == 0
    with pytest.warns(UserWarning, match="api=Fetch,close,count=1000 has not selected"):
        ottla_cluster.clear_faults()
    ottla_cluster.stop(1)
    assert status(ottla_cluster.http, "GET", "/ready") == 503
    assert send(ottla_cluster, "t", "b", enable_idempotence=True) == [0]
    for broker in (2, 3):
        ottla_cluster.kill(broker)
    for broker in (1, 2, 3):
        ottla_cluster.start(broker)
    until(lambda: stored(ottla_cluster, "t") == ["a", "b"])


def test_the_probe_waits_until_a_restarted_broker_is_in_sync(ottla_cluster: Cluster) -> None:
    admin = ["-b", ottla_cluster.brokers[0].address]
    third = ottla_cluster.brokers[2].http
    throttled = "leader.replication.throttled.replicas"
    ottla(*admin, "topic", "create", "t", "-c", f"{throttled}=*")
    ottla_cluster.stop(3)
    assert send(ottla_cluster, "t", *["x" * 900_000] * 20) == [0] * 20
    for broker in (1, 2):
        rate = "leader.replication.throttled.rate=1000"
        ottla(*admin, "cluster", "config", "--broker", broker, "--set", rate)
    with closing(http.client.HTTPConnection(third.removeprefix("http://"))) as starting:
        starting.request("POST", "/dev/brokers/3/start")
        until(lambda: status(third, "GET", "/ready") == 200)
        assert status(third, "GET", "/ready?in_sync=true") == 503
        ottla(*admin, "topic", "config", "t", "--reset", throttled)
        until(lambda: status(third, "GET", "/ready?in_sync=true") == 200)


def test_wrong_requests_are_refused(ottla_broker: Cluster) -> None:
    with pytest.raises(OttlaError, match="did you mean Produce"):
        ottla_broker.fault(api="Produse", close=True)
    with pytest.raises(OttlaError, match="no broker 2"):
        ottla_broker.stop(2)
    with pytest.raises(OttlaError, match="nobody"):
        ottla_broker.rebalance("nobody")
    kill = (ottla_broker.http, "POST")
    assert status(*kill, "/dev/brokers/1/kill", Origin="http://site.example") == 403
    assert status(*kill, "/dev/brokers/1/kill?dry_run=true") == 400
    assert status(ottla_broker.http, "GET", "/ready") == 200


@pytest.mark.ottla(faults=False)
def test_there_are_no_faults_without_the_flag(ottla_broker: Cluster) -> None:
    with pytest.raises(OttlaError, match="faults=True"):
        ottla_broker.fault(close=True)
    assert run("faults", "--http", ottla_broker.http, "list").returncode == 3
    assert "unexpected argument" in run("server", "--faults").stderr
