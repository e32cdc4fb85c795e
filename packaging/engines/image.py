"""The image and the containers of a test. Their names are unique, and they are removed at the end,
so a test can share an engine with its user."""

import os
import shlex
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from checks import REPOSITORY, attempt, sh, until

ENGINES = Path(__file__).resolve().parent
DOWNLOADS = Path(os.environ["OTTLA_CACHE"]) / "engines"


def unique_name() -> str:
    return f"ottla-test-{uuid.uuid4().hex[:12]}"


def provide(image: str) -> None:
    """A box gets its substitute for a public image. Another engine pulls the original itself."""
    if os.environ.get("IN_BOX"):
        subprocess.run([ENGINES / "images", image], check=True)


def commit() -> str:
    return sh(f"git -C {shlex.quote(str(REPOSITORY))} rev-parse --short=8 HEAD")


@contextmanager
def built_image(binary: str | None) -> Iterator[str]:
    """Builds docker/Dockerfile around the binary, or without one as the manual says."""
    # Some Testcontainers modules read the tag as Confluent's version.
    name = f"{unique_name()}:8.0.0"
    if binary:
        command = [str(ENGINES / "build-image"), name, binary]
    else:
        provide("rust")
        command = ["docker", "build", "-f", "docker/Dockerfile", "--progress", "plain"]
        command += ["--build-arg", f"OTTLA_COMMIT={commit()}", "-t", name, "."]
    subprocess.run(command, cwd=REPOSITORY, env={**os.environ, "DOCKER_BUILDKIT": "1"}, check=True)
    try:
        yield name
    finally:
        sh(f"docker rmi {name}")


@contextmanager
def volume() -> Iterator[str]:
    name = sh(f"docker volume create {unique_name()}")
    try:
        yield name
    finally:
        sh(f"docker volume rm {name}")


class Container:
    """`docker run`, with Kafka's port on localhost. The end of its `with` block kills it."""

    def __init__(self, image: str, options: str = "", command: str = "") -> None:
        self.name = unique_name()
        self._arguments = f"-p 127.0.0.1:9092:9092 {options} {image} {command}"

    def __enter__(self) -> Self:
        try:
            sh(f"docker run --detach --name {self.name} {self._arguments}")
        except BaseException:
            attempt(f"docker rm --force --volumes {self.name}")
            raise
        return self

    def __exit__(self, *_: object) -> None:
        sh(f"docker rm --force --volumes {self.name}")

    def state(self, field: str) -> str:
        return sh(f"docker inspect -f '{{{{.State.{field}}}}}' {self.name}")

    def logs(self) -> str:
        return sh(f"docker logs --tail 20 {self.name}")

    def wait_until_healthy(self) -> None:
        until(lambda: self.state("Health.Status") != "starting" or self.state("Running") != "true")
        if self.state("Health.Status") != "healthy" or self.state("Running") != "true":
            raise RuntimeError(f"{self._arguments} does not become healthy:\n{self.logs()}")

    def run(self, command: str) -> str:
        return sh(f"docker exec {self.name} {command}", timeout=60)

    def stops_cleanly(self) -> bool:
        sh(f"docker stop -t 30 {self.name}")
        return self.state("ExitCode") == "0"
