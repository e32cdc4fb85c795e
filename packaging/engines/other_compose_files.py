"""Counts the compose files of a folder whose Kafka services work with only the image changed.

Run it as `scripts/image-test --compose FOLDER`. It runs the files' commands and health checks, so
read the files first. Other services, such as ZooKeeper, are not started. Volumes are empty, and
nothing that a file names on the host is mounted.
"""

import json
import os
import re
import shlex
import sys
import tempfile
import uuid
from pathlib import Path, PurePosixPath
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]
from checks import expect, main, sh, until
from clients import client, create, round_trip
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from image import built_image, unique_name

Fields = dict[str, Any]
KAFKA_IMAGE = re.compile(r"(kafka|kafka-native|cp-server|confluent-local)([:@]|$)")
KEPT = ("command", "container_name", "entrypoint", "environment", "hostname", "ports", "user")
HOSTS = Path("/etc/hosts")


def is_node(service: Fields) -> bool:
    """A service with its own command and without listeners only uses Kafka's tools."""
    has_command = "command" in service or "entrypoint" in service
    has_listeners = "LISTENERS" in str(service.get("environment"))
    return bool(KAFKA_IMAGE.search(service.get("image", ""))) and (has_listeners or not has_command)


def with_image(service: Fields, image: str) -> Fields:
    targets = [
        volume["target"] if isinstance(volume, dict) else volume.split(":")[:2][-1]
        for volume in service.get("volumes", [])
    ]
    health = service.get("healthcheck", {})
    return {key: service[key] for key in KEPT if key in service} | {
        "image": image,
        "volumes": [target for target in targets if not PurePosixPath(target).suffix],
        "healthcheck": {"interval": "1s"} | ({"test": health["test"]} if "test" in health else {}),
    }


class Node:
    """A running container."""

    def __init__(self, container: str) -> None:
        self.container = container
        described = json.loads(sh(f"docker inspect {container}"))[0]
        (network,) = described["NetworkSettings"]["Networks"].values()
        self.address: str = network["IPAddress"]
        self.names: list[str] = [described["Config"]["Hostname"], *network["Aliases"]]
        bindings = (described["HostConfig"]["PortBindings"] or {}).values()
        self.published = {binding["HostPort"] for port in bindings for binding in port}
        self.variables = dict(entry.partition("=")[::2] for entry in described["Config"]["Env"])

    def setting(self, name: str) -> str:
        return str(self.variables.get(f"KAFKA_{name}", self.variables.get(f"KAFKA_CFG_{name}", "")))

    def is_healthy(self) -> bool:
        return sh(f"docker inspect -f '{{{{.State.Health.Status}}}}' {self.container}") == "healthy"

    def addresses(self) -> list[str]:
        """The advertised addresses for clients: published ports, and names in the network."""
        default = f"PLAINTEXT://{self.setting('ADVERTISED_HOST_NAME')}:9092"
        advertised = self.setting("ADVERTISED_LISTENERS") or default
        return [
            f"{host or self.names[0]}:{port}"
            for name, host, port in re.findall(r"([\w-]+)://([^,\s]*):(\d+)", advertised)
            if name != self.setting("CONTROLLER_LISTENER_NAMES")
            and (host in ("", *self.names) or port in self.published)
        ]


def problem_at(address: str, brokers: int) -> str:
    config, topic = client(address), uuid.uuid4().hex
    try:
        admin = AdminClient(config)
        if not until(lambda: len(admin.list_topics(timeout=30).brokers) == brokers, 30):
            return f"{address} does not list {brokers} brokers"
        create(config, topic, 1)
        return "" if round_trip(config, topic) else f"{address} does not return a record"
    except KafkaException as error:
        return f"{address}: {error}"


def serves_client(name: str, nodes: list[Node]) -> bool:
    brokers = [node for node in nodes if node.setting("PROCESS_ROLES") != "controller"]
    if not brokers or not all(broker.addresses() for broker in brokers):
        return expect(f"{name}: a client", False, "a broker has no address for clients")
    addresses = [address for broker in brokers for address in broker.addresses()]
    problem = next(filter(None, (problem_at(address, len(brokers)) for address in addresses)), "")
    return expect(f"{name}: a client", not problem, problem or " ".join(addresses))


def try_services(name: str, services: dict[str, Fields], folder: Path) -> tuple[bool, bool]:
    """Returns whether the services serve a client, and whether they are healthy."""
    file, hosts = folder / "compose.json", HOSTS.read_text()
    file.write_text(json.dumps({"services": services}))
    compose = f"docker compose --project-name {unique_name()} -f {shlex.quote(str(file))}"
    try:
        sh(f"{compose} up --detach")
        nodes = [Node(one) for one in sh(f"{compose} ps --all --quiet 2> /dev/null").split()]
        # The client resolves the services' names as a container of their network does.
        HOSTS.write_text(hosts + "".join(f"{n.address} {' '.join(n.names)}\n" for n in nodes))
        healthy = until(lambda: all(node.is_healthy() for node in nodes), 60)
        expect(f"{name}: health", healthy, "" if healthy else sh(f"{compose} logs --tail 3"))
        return serves_client(name, nodes), healthy
    finally:
        HOSTS.write_text(hosts)
        sh(f"{compose} down --volumes --timeout 0")


def body() -> None:
    if not os.environ.get("IN_BOX"):
        raise RuntimeError("run this with scripts/image-test --compose FOLDER")
    files = sorted(Path(sys.argv[1]).glob("*.y*ml"))
    if not files:
        raise RuntimeError(f"{sys.argv[1]} has no compose file")
    served, own_checks = [], []
    with built_image(os.environ.get("OTTLA_BIN")) as image, tempfile.TemporaryDirectory() as folder:
        for file in files:
            given = yaml.safe_load(file.read_text())["services"]
            services = {name: with_image(it, image) for name, it in given.items() if is_node(it)}
            if not services:
                raise RuntimeError(f"{file} has no Kafka service")
            serves, healthy = try_services(file.name, services, Path(folder))
            served.append(serves)
            if any("test" in service["healthcheck"] for service in services.values()):
                own_checks.append(healthy)
    print(f"{sum(served)} of {len(served)} files serve a client")
    print(f"{sum(own_checks)} of {len(own_checks)} files with health checks pass them")


main(body)
