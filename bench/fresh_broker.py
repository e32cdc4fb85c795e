"""Times a test that has a broker of its own, with Ottla and with Apache Kafka in alternating pairs.

The time includes the start, one record that is produced and then consumed by a group, and the stop.
Ottla runs as the fixture `ottla_broker` starts it. Kafka is set up as for tests, with one partition
for offsets, no rebalance delay and only the quick compiler; it is formatted, started and killed.
The clients have their defaults. A first pair warms the caches and is not counted.
"""

import os
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from confluent_kafka import Consumer, Producer
from pytest_ottla import Cluster

PAIRS = 7
TIMEOUT_SECONDS = 120
KAFKA_SERVER = Path(__file__).resolve().parents[1] / "scripts/kafka-server"
JVM_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"


@contextmanager
def ottla() -> Iterator[str]:
    with Cluster() as broker:
        yield broker.bootstrap


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def kafka() -> Iterator[str]:
    any_port = ("127.0.0.1", 0)
    with socket.create_server(any_port) as first, socket.create_server(any_port) as second:
        ports = [first.getsockname()[1], second.getsockname()[1]]
    with tempfile.TemporaryDirectory() as folder:
        process = subprocess.Popen(
            [KAFKA_SERVER, folder, *map(str, ports), "offsets.topic.num.partitions=1"],
            env={**os.environ, "KAFKA_JVM_PERFORMANCE_OPTS": JVM_OPTIONS},
            stderr=subprocess.DEVNULL,
        )
        try:
            while not is_open(ports[0]):
                assert process.poll() is None, "Kafka did not start"
                time.sleep(0.01)
            yield f"127.0.0.1:{ports[0]}"
        finally:
            process.kill()
            process.wait()


def produce(bootstrap: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("orders", b"tea")
    assert producer.flush(TIMEOUT_SECONDS) == 0


def consume(bootstrap: str) -> None:
    config = {"bootstrap.servers": bootstrap, "group.id": "g", "auto.offset.reset": "earliest"}
    consumer = Consumer(config)
    consumer.subscribe(["orders"])
    assert consumer.poll(TIMEOUT_SECONDS).value() == b"tea"
    consumer.close()


def measure(broker: AbstractContextManager[str]) -> list[float]:
    """Returns the seconds of each phase, and their sum."""
    times = [time.perf_counter()]
    with broker as bootstrap:
        times.append(time.perf_counter())
        for phase in (produce, consume):
            phase(bootstrap)
            times.append(time.perf_counter())
    times.append(time.perf_counter())
    return [*(times[n + 1] - times[n] for n in range(4)), times[-1] - times[0]]


def main() -> None:
    pairs = [(measure(ottla()), measure(kafka())) for _ in range(PAIRS + 1)][1:]
    print("| median, ms | start | produce | consume | stop | whole test |")
    print("|---|---|---|---|---|---|")
    for name, runs in zip(("Ottla", "Kafka"), zip(*pairs)):
        cells = (f"{1000 * statistics.median(phase):.0f}" for phase in zip(*runs))
        print(f"| {name} | {' | '.join(cells)} |")
    ratios = [of_kafka[-1] / of_ottla[-1] for of_ottla, of_kafka in pairs]
    print(f"Kafka / Ottla: {statistics.median(ratios):.1f} ({min(ratios):.1f}-{max(ratios):.1f})")


if __name__ == "__main__":
    main()
