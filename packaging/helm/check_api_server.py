"""Installs and upgrades the chart in a real kube-apiserver, which listens on loopback.

There is no kubelet and no controller manager, so the objects are validated and stored but not run.
"""

import json
import os
import re
import secrets
import shutil
import ssl
import subprocess
import tempfile
import time
import unittest
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from chart import (
    ADDITIONS,
    CHART,
    EVERYTHING,
    MANIFEST,
    NAMESPACE,
    OPEN,
    RELEASE,
    ROOT,
    SINGLE,
    TLS,
    Failed,
    Tree,
    create_certificate,
    free_ports,
    helm,
    parse,
    run,
)

# The commits of the releases that have a chart.
RELEASED = ["2d29d3fe", "b89b036f"]


class ApiServer(unittest.TestCase):
    folder: Path
    port: int
    token = secrets.token_hex()

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(tempfile.mkdtemp())
        cls.addClassCleanup(shutil.rmtree, cls.folder)
        cls.port, *ports = free_ports(3, start=32000)
        clients, peers = (f"http://127.0.0.1:{port}" for port in ports)
        create_certificate(cls.folder / "tls.key", cls.folder / "tls.crt")
        (cls.folder / "tokens").write_text(f"{cls.token},admin,1,system:masters\n")
        etcd = cls.start(
            "ETCD",
            f"""--listen-client-urls={clients} --advertise-client-urls={clients}
            --listen-peer-urls={peers} --initial-advertise-peer-urls={peers}
            --initial-cluster=default={peers} --unsafe-no-fsync""",
        )
        server = cls.start(
            "KUBE_APISERVER",
            f"""--etcd-servers={clients} --bind-address=127.0.0.1 --secure-port={cls.port}
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
            --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens
            --authorization-mode=RBAC --service-cluster-ip-range=10.0.0.0/24
            --service-account-key-file=tls.key --service-account-signing-key-file=tls.key
            --service-account-issuer=https://127.0.0.1:{cls.port}""",
        )
        cls.direct_helm()
        deadline = time.monotonic() + 300
        while etcd.poll() is None and server.poll() is None and time.monotonic() < deadline:
            try:
                cls.request("GET", "/readyz")
                return
            except (OSError, Failed):
                time.sleep(0.5)
        raise Failed((cls.folder / "log").read_text()[-5000:])

    @classmethod
    def start(cls, variable: str, options: str) -> subprocess.Popen[bytes]:
        command = [os.environ[variable], *options.split()]
        with (cls.folder / "log").open("a") as log:
            process = subprocess.Popen(command, cwd=cls.folder, env={}, stdout=log, stderr=log)
        cls.addClassCleanup(process.wait)
        cls.addClassCleanup(process.kill)
        return process

    @classmethod
    def direct_helm(cls) -> None:
        """Makes Helm use this server, and never a cluster of the developer."""
        cluster = {"server": f"https://127.0.0.1:{cls.port}", "certificate-authority": "tls.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": cls.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (cls.folder / "config").write_text(json.dumps(config))
        for name in [name for name in os.environ if name.startswith("HELM_")]:
            del os.environ[name]
        os.environ.update(KUBECONFIG=f"{cls.folder}/config", KUBECACHEDIR=f"{cls.folder}/cache")

    @classmethod
    def request(cls, method: str, path: str, body: Tree | None = None) -> str:
        context = ssl.create_default_context(cafile=cls.folder / "tls.crt")
        connection = HTTPSConnection("127.0.0.1", cls.port, timeout=60, context=context)
        headers = {"Authorization": f"Bearer {cls.token}", "Content-Type": "application/json"}
        try:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status >= 300:
            raise Failed(text)
        return text

    def path(self, version: str, kind: str) -> str:
        root = "api" if version == "v1" else "apis"
        return f"/{root}/{version}/namespaces/{NAMESPACE}/{kind.lower()}s"

    def stateful_set(self, method: str = "GET") -> Any:
        return json.loads(self.request(method, f"{self.path('apps/v1', 'StatefulSet')}/{RELEASE}"))

    def validate(self, one: Tree) -> None:
        path = self.path(one["apiVersion"], one["kind"])
        self.request("POST", f"{path}?dryRun=All&fieldValidation=Strict", one)

    def install(self, values: Tree, chart: Path = CHART, *options: str) -> None:
        helm(values, "install", RELEASE, chart, "--create-namespace", *options)
        self.addCleanup(run, os.environ["HELM"], "uninstall", RELEASE, "--namespace", NAMESPACE)

    def upgrade(self, values: Tree, *options: str) -> None:
        helm(values, "upgrade", RELEASE, CHART, "--reuse-values", *options)

    def check_refused(self, values: Tree, message: str) -> None:
        before = self.stateful_set()
        with self.assertRaisesRegex(Failed, re.escape(message)):
            self.upgrade(values)
        self.assertEqual(self.stateful_set(), before)

    def node_ports(self) -> list[int]:
        services = json.loads(self.request("GET", self.path("v1", "Service")))["items"]
        ports = [port for service in services for port in service["spec"]["ports"]]
        return [port["nodePort"] for port in ports if "nodePort" in port]

    def test_the_chart_its_pod_and_the_manifest_are_valid(self) -> None:
        # A ServiceMonitor would need the definitions of the Prometheus Operator.
        self.install(EVERYTHING | ADDITIONS | {"metrics": {}})
        # Kubernetes checks the mounts and the account only when it creates a pod.
        pod = self.stateful_set()["spec"]["template"]
        pod["metadata"]["name"] = f"{RELEASE}-0"
        pod["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
        self.validate(pod | {"apiVersion": "v1", "kind": "Pod"})
        for one in parse(MANIFEST.read_text()).values():
            self.validate(one)

    def test_released_charts_are_upgraded_but_keep_their_voters(self) -> None:
        for commit in RELEASED:
            chart = self.folder / f"{commit}.tgz"
            run("git", "-C", ROOT, "archive", "-o", chart, f"{commit}:packaging/helm", "ottla")
            # Helm 3 applies changes on the client, and Helm 4 on the server.
            for option in ["--server-side=false", "--server-side=true"]:
                self.install(TLS, chart, option)
                self.check_refused(SINGLE, "from 3 to 1")
                self.upgrade({})
                self.assertIn("can-stop", str(self.stateful_set()))
                self.upgrade({"external": {"enabled": True}})
                self.assertEqual(self.node_ports(), [30092, 30093, 30094])
                self.upgrade(ADDITIONS)
                helm(TLS, "upgrade", RELEASE, CHART)
                pod = self.stateful_set()["spec"]["template"]["spec"]
                self.assertEqual((pod["serviceAccountName"], self.node_ports()), ("default", []))
                self.doCleanups()

    def test_a_cluster_grows_and_shrinks_but_loses_no_voter_by_accident(self) -> None:
        self.install(SINGLE | {"external": OPEN})
        self.upgrade({"replicas": 6, "controllers": 5})
        self.upgrade({"replicas": 5})
        self.assertEqual(self.node_ports(), list(range(30092, 30097)))
        self.check_refused({"replicas": 4}, "less than controllers")
        self.check_refused({"controllers": 3, "removedVoters": [4]}, "removedVoters={3,4}")
        voters = {"name": "KAFKA_CONTROLLER_QUORUM_VOTERS", "value": "0@localhost:9093"}
        self.check_refused({"env": [voters]}, "may not change the voters")
        self.upgrade({"controllers": 3}, "--set", "removedVoters={3,4}")
        self.check_refused(SINGLE, "from 3 to 1")
        self.check_refused({"controllers": 5}, "removedVoters has 3")
        self.upgrade({"controllers": 5}, "--set-json", "removedVoters=[]")

    def test_a_failed_upgrade_or_a_deleted_stateful_set_does_not_mislead_the_guard(self) -> None:
        self.install({})
        self.check_refused(
            {"replicas": 5, "controllers": 5, "storage": {"size": "1Ti"}}, "Forbidden"
        )
        self.upgrade({"controllers": 3})
        self.stateful_set("DELETE")
        with self.assertRaisesRegex(Failed, "from 3 to 1"):
            self.upgrade(SINGLE)


if __name__ == "__main__":
    unittest.main()
