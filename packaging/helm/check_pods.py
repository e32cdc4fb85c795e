"""Starts brokers with the rendered command, variables and files, and runs their probes and hooks.

It replaces host names, ports and mount points, so it checks nothing that Kubernetes itself does.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path

from chart import (
    ADDITIONS,
    EVERYTHING,
    HOST,
    MANIFEST,
    RELEASE,
    ROOT,
    SINGLE,
    TLS,
    VALID,
    ZONE,
    Failed,
    Tree,
    container_of,
    create_certificate,
    free_ports,
    parse,
    pod_of,
    render,
    run,
)

TIMED_OUT = 124


class Pods(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder)
        self.binary = self.folder / "ottla"
        self.binary.symlink_to(os.environ["OTTLA_BIN"])
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.variables: dict[int, dict[str, str]] = {}
        free = iter(free_ports(20, start=31000))
        # For each pod, the loopback ports that stand in for its own.
        self.ports = [{port: next(free) for port in (9092, 9093, 9094, 8080)} for _ in range(4)]
        for ports in self.ports:
            ports[9095] = next(free)
        self.client = ["-b", f"127.0.0.1:{self.ports[0][9092]}", "--timeout", "30s"]
        self.secret = self.folder / "secret"
        self.secret.mkdir()
        key, certificate = self.secret / "tls.key", self.secret / "tls.crt"
        create_certificate(key, certificate)
        shutil.copy(certificate, self.secret / "ca.crt")
        (self.secret / "both.pem").write_text(key.read_text() + certificate.read_text())

    def localize(self, text: str, number: int) -> str:
        """Replaces the addresses and paths that pod `number` sees with those of this test."""
        for own in (f"$POD_NAME.{HOST}:", "localhost:"):
            text = text.replace(own, f"{RELEASE}-{number}.{HOST}:")
        for other, ports in enumerate(self.ports):
            for port, local in ports.items():
                text = text.replace(f"{RELEASE}-{other}.{HOST}:{port}", f"127.0.0.1:{local}")
        for port, local in self.ports[number].items():
            text = re.sub(rf"//:{port}\b", f"//127.0.0.1:{local}", text)
        text = text.replace("/var/lib/ottla", f"{self.folder}/{number}")
        text = text.replace("/etc/ottla/tls", str(self.secret))
        text = text.replace("/etc/kafka/docker/run", f"bash '{ROOT}/docker/run'")
        self.assertNotIn(HOST, text, "this is no address of a pod")
        return text

    def start(self, objects: Tree, number: int, zone: str = "") -> subprocess.Popen[bytes]:
        container, name = pod_of(objects)["spec"]["containers"][0], f"{RELEASE}-{number}"
        file = self.folder / f"{number}.properties"
        file.write_text(self.localize(objects["ConfigMap"]["data"]["server.properties"], number))
        fields = {"metadata.name": name, f"metadata.labels['{ZONE}']": zone}
        fields["status.hostIP"] = "127.0.0.1"
        variables = {"PATH": f"{self.folder}:{os.environ['PATH']}", "OTTLA_CONFIG": str(file)}
        for one in container["env"]:
            value = one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[one["name"]] = self.localize(value.replace("$(POD_NAME)", name), number)
        command = [self.localize(word, number) for word in container["command"]]
        with (self.folder / f"{number}.log").open("w") as log:
            process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        self.processes[number], self.variables[number] = process, variables
        return process

    def stop(self, number: int) -> None:
        self.processes[number].terminate()
        self.processes.pop(number).wait(120)

    def hook(self, objects: Tree, number: int) -> subprocess.Popen[str]:
        words = container_of(objects)["lifecycle"]["preStop"]["exec"]["command"]
        process = subprocess.Popen(
            [self.localize(word, number) for word in words],
            env=self.variables[number],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.terminate)
        return process

    def check_hook_passes(self, objects: Tree, number: int) -> None:
        hook = self.hook(objects, number)
        output, _ = hook.communicate(timeout=90)
        self.assertEqual(hook.returncode, 0, output)

    def get(self, number: int, path: str) -> tuple[int | None, str]:
        connection = HTTPConnection("127.0.0.1", self.ports[number][8080], timeout=10)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError:
            return None, ""
        finally:
            connection.close()

    def wait_for(self, number: int, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 120
        while not condition():
            if self.processes[number].poll() is not None or time.monotonic() > deadline:
                self.fail((self.folder / f"{number}.log").read_text())
            time.sleep(0.2)

    def wait_until_ready(self, number: int) -> None:
        container = container_of(self.objects)
        paths = [container[it]["httpGet"]["path"] for it in ("livenessProbe", "readinessProbe")]
        paths.append("/metrics")
        self.wait_for(number, lambda: all(self.get(number, path)[0] == 200 for path in paths))

    def start_all(self, values: Tree) -> None:
        """Starts the pods that are not running."""
        self.objects = render(values)
        numbers = range(self.objects["StatefulSet"]["spec"]["replicas"])
        for number in numbers - self.processes.keys():
            self.start(self.objects, number, f"zone-{number % 3}")
        for number in numbers:
            self.wait_until_ready(number)

    def roll(self, values: Tree) -> None:
        """Does what a StatefulSet does: it adds pods, then replaces the old ones from the top."""
        before, old = self.objects, sorted(self.processes, reverse=True)
        self.start_all(values)
        for number in old:
            self.check_hook_passes(before, number)
            self.stop(number)
            self.start(self.objects, number)
            self.wait_until_ready(number)

    def external(self, **more: str) -> Tree:
        return {"external": {"enabled": True, "firstNodePort": self.ports[0][9095], **more}}

    def node_port(self, number: int) -> str:
        service = self.objects[f"{RELEASE}-{number}-ext"]
        return f"127.0.0.1:{service['spec']['ports'][0]['nodePort']}"

    def use_node_port(self) -> None:
        self.client[1] = self.node_port(0)

    def voters(self) -> list[int]:
        rows = json.loads(self.ottla("cluster voter list -o json"))
        return sorted(row["node"] for row in rows if row["role"] != "observer")

    def ottla(self, command: str) -> str:
        return run(self.binary, *command.split(), *self.client)

    def check_records(self, replicas: int) -> None:
        self.ottla(f"topic create orders --replication-factor {replicas}")
        self.ottla("produce orders one")
        self.ottla("produce orders two --transactional-id till")
        self.assertEqual(self.ottla("consume orders --group shop -n 2"), "one\ntwo\n")

    def use_tls(self) -> None:
        self.client += ["-X", "security.protocol=SSL"]
        self.client += ["-X", f"ssl.ca.location={self.secret}/ca.crt"]

    def test_the_broker_uses_every_rendered_key(self) -> None:
        for values in [*VALID, TLS | ADDITIONS]:
            file = self.folder / "server.properties"
            text = render(values)["ConfigMap"]["data"]["server.properties"]
            text += "node.id=0\nprocess.roles=broker,controller\n"
            file.write_text(text.replace("/etc/ottla/tls", str(self.secret)))
            lines = run(self.binary, "config", "check", file, "-o", "ndjson").splitlines()
            rows = {row["key"]: row for row in map(json.loads, lines)}
            self.assertEqual([row for row in rows.values() if row["verdict"] != "used"], [])
            for key, value in values.get("config", {}).items():
                if isinstance(value, str):
                    self.assertEqual(rows[key]["value"], value)

    def test_four_pods_are_brokers_in_their_racks_and_three_of_them_vote(self) -> None:
        self.start_all({"replicas": 4, "rack": {"enabled": True}})
        self.check_records(4)
        brokers = json.loads(self.ottla("cluster describe -o json"))["brokers"]
        racks = {broker["broker"]: broker["rack"] for broker in brokers}
        self.assertEqual(racks, {0: "zone-0", 1: "zone-1", 2: "zone-2", 3: "zone-0"})
        observers = [n for n in range(4) if 'state="observer"} 1' in self.get(n, "/metrics")[1]]
        self.assertEqual(observers, [3])

    def test_a_pod_without_the_rack_label_says_so(self) -> None:
        process = self.start(render({"rack": {"enabled": True}}), 0, zone="")
        self.assertEqual(process.wait(60), 1)
        self.assertIn(f"no label {ZONE}", (self.folder / "0.log").read_text())

    def test_one_pod_works_alone(self) -> None:
        self.start_all(SINGLE)
        self.check_records(1)

    def test_four_pods_work_with_tls_and_external_clients_need_a_certificate(self) -> None:
        self.start_all(TLS | {"replicas": 4} | self.external())
        self.use_tls()
        self.check_records(4)
        self.assertEqual(self.get(0, "/admin/topics")[0], 401)
        self.check_hook_passes(self.objects, 1)
        self.use_node_port()
        with self.assertRaisesRegex(Failed, "(?i)certificate"):
            self.ottla("topic list")
        self.client += ["-X", f"ssl.keystore.location={self.secret}/both.pem"]
        self.assertEqual(self.ottla("consume orders -n 2"), "one\ntwo\n")
        brokers = json.loads(self.ottla("cluster describe -o json"))["brokers"]
        addresses = {one["broker"]: f"{one['host']}:{one['port']}" for one in brokers}
        self.assertEqual(addresses, {number: self.node_port(number) for number in range(4)})

    def test_clients_can_be_required_to_have_a_certificate(self) -> None:
        self.start_all(SINGLE | {"tls": EVERYTHING["tls"]})
        self.use_tls()
        with self.assertRaisesRegex(Failed, "(?i)certificate"):
            self.ottla("topic list")
        self.client += ["-X", f"ssl.keystore.location={self.secret}/both.pem"]
        self.check_records(1)

    def test_the_hook_waits_only_while_waiting_can_help(self) -> None:
        self.start_all({"replicas": 4})
        both = [self.objects, parse(MANIFEST.read_text())]
        self.ottla("cluster decommission 3 --yes --wait")
        for objects in both:
            self.check_hook_passes(objects, 3)
        self.stop(3)
        self.check_records(3)

        self.stop(2)
        waiting = [self.hook(objects, 1) for objects in both]
        for hook in waiting:
            self.assertTrue(any("cannot be stopped safely" in line for line in hook.stdout or []))
        hurried = self.hook(render({"terminationGracePeriodSeconds": 4}), 1)
        self.assertEqual(hurried.wait(60), TIMED_OUT)
        self.assertEqual([hook.poll() for hook in waiting], [None, None])
        self.start(self.objects, 2)
        self.wait_until_ready(2)
        self.assertEqual([hook.wait(90) for hook in waiting], [0, 0])

        self.ottla("topic create lone --partitions 6 --replication-factor 1")
        for objects in both:
            self.check_hook_passes(objects, 1)
        with self.assertRaisesRegex(Failed, "stop_leaves_no_leader"):
            self.ottla("cluster can-stop 1")

    def test_the_hook_and_external_clients_log_in_with_sasl(self) -> None:
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        login = {
            "name": "KAFKA_LISTENER_NAME_BROKERS_SCRAM___SHA___256_SASL_JAAS_CONFIG",
            "value": f'{module} required\nusername="node" password="a\\"&b";',
        }
        config = {
            "listener.security.protocol.map": "CLIENTS:SSL,CONTROLLER:SSL,BROKERS:SASL_SSL",
            "sasl.enabled.mechanisms": "SCRAM-SHA-256",
            "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-256",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:node;User:CN=ottla;User:shop",
        }
        values = {"replicas": 2, "tls": EVERYTHING["tls"], "config": config, "env": [login]}
        self.start_all(SINGLE | values | self.external(protocol="SASL_SSL"))
        self.check_hook_passes(self.objects, 1)
        self.use_tls()
        password = self.ottla(f"user create shop -X ssl.keystore.location={self.secret}/both.pem")
        self.use_node_port()
        self.client += ["-X", "security.protocol=SASL_SSL", "-X", "sasl.mechanism=SCRAM-SHA-256"]
        self.client += ["-X", "sasl.username=shop", "-X", f"sasl.password={password.strip()}"]
        self.check_records(2)

    def test_one_pod_grows_to_three_voters_and_shrinks_again(self) -> None:
        self.start_all(SINGLE)
        self.ottla("topic create orders")
        self.ottla("produce orders one")
        self.roll({})
        self.wait_for(0, lambda: self.voters() == [0, 1, 2])
        for number in (2, 1):
            self.ottla(f"cluster voter remove {number}")
        self.roll({"controllers": 1, "removedVoters": [1, 2]})
        self.assertEqual(self.voters(), [0])
        self.assertEqual(self.ottla("consume orders -n 1"), "one\n")


if __name__ == "__main__":
    unittest.main()
