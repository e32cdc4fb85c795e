"""What the recipes share: processes that end with the recipe, a broker, and waiting."""

import json
import os
import random
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

TIME_LIMIT_S = 300
PORTS = iter(random.sample(range(10000, 30000), 1000))


def free_port() -> int:
    """A port below those of outgoing connections, so it stays free while its server is down."""
    for port in PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise OSError("no port is free")


def until[T](what: str, attempt: Callable[[], T | None]) -> T:
    """The first true result. A server that does not answer yet is asked again."""
    deadline = time.monotonic() + TIME_LIMIT_S
    failure = None
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except OSError as error:
            failure = error
        time.sleep(0.5)
    raise TimeoutError(f"waited in vain for {what}") from failure


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"{what}: {found!r}, not {wanted!r}")


def http(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=TIME_LIMIT_S) as answer:
        return json.load(answer)


@contextmanager
def running(command: list[str], log: Path, grace_s: float = 60, **options: Any) -> Iterator[None]:
    """The process runs during the block. After a failure the end of its log is shown."""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    try:
        yield
    except Exception:
        print(f"-- {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)
        raise
    finally:
        process.terminate()
        try:
            if grace_s:
                process.wait(grace_s)
        finally:
            process.kill()
            process.wait()


@dataclass
class Broker:
    address: str
    registry: str
    http: str

    def ottla(self, *arguments: str) -> str:
        command = [os.environ["OTTLA_BIN"], "-b", self.address, "--registry", self.registry]
        return subprocess.check_output([*command, *arguments], text=True, timeout=TIME_LIMIT_S)

    def records(self, topic: str) -> list[dict[str, Any]]:
        """All that are committed, decoded with their schemas; none of a topic that is missing."""
        topics = json.loads(self.ottla("topic", "list", "-o", "json"))
        if all(one["topic"] != topic for one in topics):
            return []
        flags = ["--decode", "--exit-at-end", "--read-committed", "-o", "ndjson"]
        return [json.loads(line) for line in self.ottla("consume", topic, *flags).splitlines()]


@contextmanager
def broker(folder: Path) -> Iterator[Broker]:
    port, registry_port, http_port = free_port(), free_port(), free_port()
    command = [os.environ["OTTLA_BIN"], "dev", "--data", str(folder / "broker")]
    command += ["--port", str(port), "--registry-port", str(registry_port)]
    command += ["--http-port", str(http_port), "--override", f"ottla.table.url={folder}/tables"]
    urls = [f"http://127.0.0.1:{one}" for one in (registry_port, http_port)]
    started = Broker(f"127.0.0.1:{port}", *urls)
    with running(command, folder / "broker.log"):
        until("the broker", lambda: http(f"{started.registry}/subjects") is not None)
        yield started
