"""docker/compose.yaml without Grafana: commands in its containers, killed leaders, a restart."""

import json
import os
import shlex
import tempfile
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from checks import REPOSITORY, attempt, expect, main, sh, succeeds, until
from clients import Load, client, create, writable
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from image import built_image, provide, unique_name

BROKERS = {1: "ottla", 2: "ottla-2", 3: "ottla-3"}
OUTSIDE = client("localhost:9092,localhost:9192,localhost:9292")


def expect_healthy(compose: str, name: str) -> None:
    health = f"{compose} exec -T ottla ottla cluster health"
    healthy = until(lambda: succeeds(health), 180)
    expect(name, healthy, "" if healthy else sh(health, check=False))


def commands_need_no_flags(compose: str) -> None:
    create(OUTSIDE, "orders")
    expect("each partition takes a record", writable(OUTSIDE, "orders", 6, 60) == 6)
    schema = shlex.quote('{"type": "string"}')
    for service in BROKERS.values():
        for command, wanted in (
            ("ottla cluster describe", "ottla-3"),
            ("ottla doctor", ""),
            ("ottla group list", ""),
            ("ottla consume orders -n 6", "x\n" * 5 + "x"),
            (f"ottla topic create {service}", ""),
            (f"ottla produce {service} hello", ""),
            (f"echo {schema} > /tmp/s.avsc; ottla schema create {service}-value /tmp/s.avsc", ""),
            ("ottla schema list", f"{service}-value"),
            ("kafka-consumer-groups.sh --bootstrap-server localhost:29092 --list", ""),
        ):
            inside = f"{compose} exec -T {service} timeout 60 bash -ec {shlex.quote(command)}"
            code, said = attempt(inside)
            passed = code == 0 and wanted in said
            expect(f"in {service}: {command}", passed, "" if passed else said)


def scraped_brokers() -> int:
    url = "http://127.0.0.1:9090/api/v1/query?query=up==1"
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=10) as answer:
            return len(json.load(answer)["data"]["result"])
    except OSError:
        return 0


def leaders(topic: str) -> set[int]:
    """The brokers that lead the topic's partitions, with -1 for a leader that is not known."""
    try:
        partitions = AdminClient(OUTSIDE).list_topics(topic, 10).topics[topic].partitions
    except KafkaException:
        return {-1}
    return {partition.leader for partition in partitions.values()} or {-1}


def kill_leader(compose: str, load: Load, broker: int) -> None:
    service = BROKERS[broker]
    if not until(lambda: broker in leaders(load.topic), 5):
        sh(f"{compose} exec -T ottla ottla cluster elect")
    expect(f"{service} leads a partition", until(lambda: broker in leaders(load.topic)))
    sh(f"{compose} kill {service}")
    before = len(load.acked)
    expect("the others take over", until(lambda: not leaders(load.topic) & {broker, -1}))
    expect("writes continue", until(lambda: len(load.acked) > before + 60))
    load.check(f"writes while {service} is dead")
    sh(f"{compose} start {service}")
    expect_healthy(compose, f"the cluster is healthy after {service} has returned")


def replace_containers(compose: str, load: Load) -> None:
    sh(f"{compose} stop")
    codes = sh(f"{compose} ps --all --format '{{{{.ExitCode}}}}'").split()
    expect("all containers stop cleanly", codes == ["0"] * 4, codes)
    # `down` alone would leave the containers' anonymous volumes behind. The named ones stay.
    sh(f"{compose} rm --force --volumes && {compose} down")
    # In this order the brokers get each other's addresses.
    for service in reversed(BROKERS.values()):
        sh(f"{compose} up --detach {service}")
    expect_healthy(compose, "the cluster is healthy in new containers")
    load.check("writes across down and up")


def exercise(compose: str) -> None:
    for service in (*BROKERS.values(), "prometheus"):
        sh(f"{compose} up --detach {service}")
    sh(f"{compose} up --detach --wait {' '.join(BROKERS.values())}")
    expect_healthy(compose, "the cluster is healthy")
    hosts = {
        broker.host for broker in AdminClient(OUTSIDE).list_topics(timeout=60).brokers.values()
    }
    expect("the brokers advertise only the address of their ports", hosts == {"127.0.0.1"}, hosts)
    commands_need_no_flags(compose)
    expect("Prometheus scrapes three brokers", until(lambda: scraped_brokers() == 3))
    load = Load(OUTSIDE)
    for broker in BROKERS:
        kill_leader(compose, load, broker)
    replace_containers(compose, load)


def body() -> None:
    provide("prometheus")
    with built_image(os.environ.get("OTTLA_BIN")) as image, tempfile.TemporaryDirectory() as folder:
        override = Path(folder) / "image.json"
        services = {service: {"image": image} for service in BROKERS.values()}
        override.write_text(json.dumps({"services": services}))
        files = ["-f", str(REPOSITORY / "docker/compose.yaml"), "-f", str(override)]
        compose = shlex.join(["docker", "compose", "--project-name", unique_name(), *files])
        try:
            exercise(compose)
        except Exception:
            print(sh(f"{compose} logs --tail 20", check=False))
            raise
        finally:
            sh(f"{compose} down --volumes --timeout 0")


main(body)
