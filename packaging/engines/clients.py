"""Kafka clients for the tests that run on Docker or Kubernetes, with a load that is verified."""

import threading
import time
import uuid
from collections import Counter
from typing import Any

from checks import expect, until
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

Config = dict[str, Any]


def client(bootstrap: str) -> Config:
    return {"bootstrap.servers": bootstrap, "log_level": 0}


def create(config: Config, topic: str, partitions: int = 6, only_on: int | None = None) -> None:
    """With `only_on`, each partition has a single replica, on that broker."""
    wanted = NewTopic(topic, partitions)
    if only_on is not None:
        wanted = NewTopic(topic, partitions, replica_assignment=[[only_on]] * partitions)
    admin = AdminClient(config)
    admin.create_topics([wanted], request_timeout=60)[topic].result()


def read(config: Config, topic: str, seconds: float = 90) -> list[bytes]:
    """The values of all partitions, or those that arrive within that time."""
    consumer = Consumer(
        {**config, "group.id": "reader", "enable.partition.eof": True, "enable.auto.commit": False}
    )
    unread = set(consumer.list_topics(topic, 60).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread])
    values = []
    deadline = time.monotonic() + seconds
    while unread and time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is None:
            continue
        if not message.error():
            values.append(message.value())
        elif message.error().code() == KafkaError._PARTITION_EOF:
            unread.discard(message.partition())
    consumer.close()
    return values


def round_trip(config: Config, topic: str = "") -> bool:
    """Whether a new record can be written and read, by default in a new topic."""
    topic, value = topic or uuid.uuid4().hex, uuid.uuid4().bytes
    producer = Producer(config)
    producer.produce(topic, value)
    return producer.flush(30) == 0 and value in read(config, topic)


def writable(config: Config, topic: str, partitions: int, seconds: int = 15) -> int:
    """How many of the partitions acknowledge a record with acks=all."""
    producer = Producer({**config, "message.timeout.ms": seconds * 1000})
    errors: list[object] = []
    for partition in range(partitions):
        producer.produce(
            topic, b"x", partition=partition, on_delivery=lambda error, _: errors.append(error)
        )
    producer.flush(seconds + 5)
    return sum(error is None for error in errors)


class Load:
    """Writes twenty idempotent records a second to a new topic, until `running` is cleared."""

    PARTITIONS = 6

    def __init__(self, config: Config) -> None:
        self.config = config
        self.topic = "load-" + uuid.uuid4().hex[:6]
        self.acked: list[bytes] = []
        self.failed: list[str] = []
        self.slowest = 0.0
        self.running = True
        self._known_duplicates = 0
        self._lock = threading.Lock()
        create(config, self.topic, self.PARTITIONS)
        self._producer = Producer(
            {**config, "enable.idempotence": True, "message.timeout.ms": 120_000}
        )
        threading.Thread(target=self._run, daemon=True).start()
        if not until(lambda: len(self.acked) > 30):
            raise RuntimeError(f"the load does not start: {Counter(self.failed)}")
        self.slowest = 0.0

    def _delivered(self, error: Any, message: Any) -> None:
        if error:
            self.failed.append(error.name())
        else:
            self.acked.append(message.value())
            self.slowest = max(self.slowest, message.latency() or 0)

    def _run(self) -> None:
        number = 0
        while self.running:
            with self._lock:
                self._producer.produce(
                    self.topic,
                    b"%d" % number,
                    partition=number % self.PARTITIONS,
                    on_delivery=self._delivered,
                )
                self._producer.poll(0)
            number += 1
            time.sleep(0.05)

    def check(self, name: str) -> bool:
        """Expects that no write has failed since the last check, and that each is stored once."""
        with self._lock:
            unsent = self._producer.flush(130)
            acked, failed, slowest = set(self.acked), self.failed, self.slowest
            self.failed, self.slowest = [], 0.0
        values = read(self.config, self.topic)
        lost = len(acked - set(values))
        duplicates = len(values) - len(set(values)) - self._known_duplicates
        self._known_duplicates += duplicates
        return expect(
            name,
            not (lost or duplicates or failed or unsent),
            f"acked={len(acked)} lost={lost} duplicates={duplicates} unsent={unsent} "
            f"failed={dict(Counter(failed))} slowest={slowest:.1f}s",
        )
