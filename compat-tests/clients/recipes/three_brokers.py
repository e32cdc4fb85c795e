"""Three brokers that keep their tables in S3, and can be killed and started again."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from s3_server import ACCESS_KEY, BUCKET, REGION, SECRET

from services import TIME_LIMIT_S, Broker, free_port, http, until

NODES = range(3)


class Cluster:
    def __init__(self, folder: Path, s3: str) -> None:
        self.folder, self.s3 = folder, s3
        self.store = f"s3://{BUCKET}/t?endpoint={s3}&region={REGION}"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        kafka, voters, web, registry = (
            [f"127.0.0.1:{free_port()}" for _ in NODES] for _ in range(4)
        )
        self.registries = [f"http://{address}" for address in registry]
        self.addresses = Broker(",".join(kafka), ",".join(self.registries), f"http://{web[0]}")
        for node in NODES:
            settings = {
                "node.id": node,
                "process.roles": "broker,controller",
                "log.dirs": folder / f"broker{node}",
                "listeners": f"PLAINTEXT://{kafka[node]},CONTROLLER://{voters[node]}",
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": ",".join(f"{n}@{voters[n]}" for n in NODES),
                "default.replication.factor": 3,
                "min.insync.replicas": 2,
                "offsets.topic.num.partitions": 2,
                "group.initial.rebalance.delay.ms": 0,
                "ottla.http.listeners": f"http://{web[node]}",
                "ottla.schema.registry.listeners": self.registries[node],
                "ottla.table.url": self.store,
            }
            text = "".join(f"{key}={value}\n" for key, value in settings.items())
            (folder / f"broker{node}.properties").write_text(text)

    def start(self) -> None:
        """Starts the brokers that are not running."""
        for node in set(NODES) - set(self.processes):
            command = [os.environ["OTTLA_BIN"], "server", f"{self.folder}/broker{node}.properties"]
            with (self.folder / f"broker{node}.log").open("a") as log:
                self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)
        until("the brokers", self.answers)

    def answers(self) -> bool:
        for node, process in self.processes.items():
            assert process.poll() is None, f"broker {node} has ended by itself"
        return all(http(f"{url}/subjects") is not None for url in self.registries)

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [os.environ["OTTLA_BIN"], "-b", self.addresses.address, "-o", "json", *words]
        env = os.environ | {"OTTLA_TABLES": self.store}
        return subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=TIME_LIMIT_S, check=False
        )

    def ottla(self, *words: str) -> Any:
        """The command's result. Exit code 8 is a finding, which the caller judges."""
        done = self.run(*words)
        if done.returncode not in (0, 8):
            raise ChildProcessError(f"ottla {' '.join(words)}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout or "null")

    def table(self, topic: str) -> Any:
        from pyiceberg.table import StaticTable

        answer = http(f"{self.addresses.http}/iceberg/v1/namespaces/ottla/tables/{topic}")
        options = {
            "s3.endpoint": self.s3,
            "s3.region": REGION,
            "s3.resolve-region": "false",
            "s3.access-key-id": ACCESS_KEY,
            "s3.secret-access-key": SECRET,
        }
        return StaticTable.from_metadata(answer["metadata-location"], options)


@contextmanager
def three_brokers(folder: Path, s3: str) -> Iterator[Cluster]:
    cluster = Cluster(folder, s3)
    try:
        cluster.start()
        yield cluster
    except Exception:
        for log in sorted(folder.glob("broker?.log")):
            print(f"-- {log.name}\n{log.read_text()[-3000:]}", file=sys.stderr)
        raise
    finally:
        for node in list(cluster.processes):
            cluster.kill(node)
