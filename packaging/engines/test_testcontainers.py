"""The Kafka modules of Testcontainers for Python, Java, Node and Go, each with a client."""

import os
import shlex

from checks import attempt, expect, main, sh
from clients import client, round_trip
from image import DOWNLOADS, ENGINES, built_image
from testcontainers.community.kafka import KafkaContainer


def python_module(image: str) -> None:
    for mode, container in (
        ("ZooKeeper", KafkaContainer(image)),
        ("KRaft", KafkaContainer(image).with_kraft()),
    ):
        with container as kafka:
            served = round_trip(client(kafka.get_bootstrap_server()))
        expect(f"Python, in the mode for {mode}", served)


def other_modules(image: str) -> None:
    modules, downloads = shlex.quote(str(ENGINES / "modules")), shlex.quote(str(DOWNLOADS))
    # Java's module does not negotiate the version of Docker's API.
    api = sh("docker version -f '{{.Server.APIVersion}}'")
    commands = {
        "Java": f"java -Dapi.version={api} -Dorg.slf4j.simpleLogger.defaultLogLevel=warn "
        f"-cp {downloads}/java/'*' {modules}/java/Containers.java",
        "Node": f"env NODE_PATH={downloads}/node/node_modules node {modules}/node/containers.mjs",
        "Go": f"{downloads}/go/containers",
    }
    for language, command in commands.items():
        code, said = attempt(f"timeout 400 {command} {image}")
        expect(language, code == 0, said if code else "")


def body() -> None:
    with built_image(os.environ.get("OTTLA_BIN")) as image:
        python_module(image)
        other_modules(image)


main(body)
