"""A release of the chart in the Kubernetes of a box, for scripts/helm-check --kubelet."""

import json
import os
import shlex
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import checks
from chart import CHART, RELEASE, ROOT, Tree
from checks import attempt, expect, sh, until
from clients import client

# The commits of the releases that have a chart, the oldest first.
RELEASED = ["2d29d3fe", "b89b036f"]
# The node has few cores.
SMALL: Tree = {"resources": {"requests": {"cpu": "10m"}}}
QUICK: Tree = {"minReadySeconds": 2, "readinessProbe": {"periodSeconds": 2}}


class Release:
    """It has a namespace of its own, with the strictest Pod Security Standard."""

    def __init__(self) -> None:
        self.namespace = "shop-" + uuid.uuid4().hex[:6]
        self.host = f"{RELEASE}.{self.namespace}.svc"
        self.clients = client(f"{self.host}:9092")
        self.folder = Path(tempfile.mkdtemp(dir="/run"))
        self.helm_program = "helm"
        self.kubectl(f"create namespace {self.namespace}")
        self.kubectl(
            f"label namespace {self.namespace} pod-security.kubernetes.io/enforce=restricted"
        )

    def use_helm_4(self) -> None:
        self.helm_program = os.environ["OTTLA_HELM_4"]

    def remove(self) -> None:
        """Does not wait for the preStop hooks."""
        self.kubectl("delete statefulsets --all --cascade=orphan")
        self.kubectl("delete pods --all --grace-period=1")
        self.kubectl(f"delete namespace {self.namespace} --wait=false")

    def kubectl(self, arguments: str, check: bool = True) -> str:
        return str(sh(f"kubectl -n {self.namespace} {arguments}", check))

    def get(self, what: str) -> Any:
        return json.loads(self.kubectl(f"get {what} -o json"))

    def helm(self, arguments: str, values: Tree | None = None) -> tuple[int, str]:
        command = f"{self.helm_program} -n {self.namespace} {arguments}"
        if values is not None:
            command += f" --values - <<<{shlex.quote(json.dumps(values))}"
        code, output = attempt(command)
        return code, output

    def must(self, result: tuple[int, str]) -> None:
        if result[0] != 0:
            raise RuntimeError(f"{result[1]}\n{self.log_of_check()}")

    def released_chart(self, commit: str) -> Path:
        chart = self.folder / f"{commit}.tgz"
        git = f"git -c safe.directory={ROOT} -C {ROOT}"
        sh(f"{git} archive -o {chart} {commit}:packaging/helm ottla")
        return chart

    def install(self, values: Tree, chart: Path = CHART) -> None:
        self.must(self.helm(f"install {RELEASE} {chart}", SMALL | values))
        self.settle()

    def try_upgrade(self, values: Tree, options: str = "") -> tuple[int, str]:
        return self.helm(f"upgrade {RELEASE} {CHART} --reuse-values {options}", values)

    def upgrade(self, values: Tree) -> None:
        self.must(self.try_upgrade(values))

    def try_rollback(self, revision: int) -> tuple[int, str]:
        return self.helm(f"rollback {RELEASE} {revision}")

    def revision(self) -> int:
        """The revision that the pods come from."""
        history = json.loads(self.helm(f"history {RELEASE} -o json")[1])
        return max(int(one["revision"]) for one in history if one["status"] == "deployed")

    def log_of_check(self) -> str:
        return self.kubectl(f"logs job/{RELEASE}-check", check=False)

    def expect_refusal(self, name: str, action: Callable[[], tuple[int, str]], why: str) -> None:
        """Expects that Helm fails, that it or the check says `why`, and that nothing changes."""

        def state() -> list[Any]:
            return [self.get(f"sts {RELEASE}")["spec"], self.get(f"configmap {RELEASE}")["data"]]

        before = state()
        code, output = action()
        output += self.log_of_check()
        right = code != 0 and why in output and state() == before
        expect(name, right, "" if right else output)

    def pods(self) -> dict[int, Any]:
        found = self.get("pods -l app.kubernetes.io/name=ottla")["items"]
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in found}

    def ready(self) -> set[int]:
        return {
            number
            for number, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
            and pod["status"].get("containerStatuses", [{}])[0].get("ready")
        }

    def containers(self) -> dict[int, str]:
        """The ids of the containers, which change with every restart."""
        return {
            number: pod["status"].get("containerStatuses", [{}])[0].get("containerID", "")
            for number, pod in self.pods().items()
        }

    def is_settled(self) -> bool:
        stateful_set = self.get("statefulsets")["items"][0]
        status, pods = stateful_set["status"], self.pods()
        revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods.values()}
        return (
            status.get("observedGeneration") == stateful_set["metadata"]["generation"]
            and revisions == {status["updateRevision"]}
            and set(pods) == self.ready() == set(range(stateful_set["spec"]["replicas"]))
        )

    def wait_for(self, what: str, test: Callable[[], object], seconds: int = 240) -> None:
        def holds() -> object:
            time.sleep(2)
            return test()

        if not until(holds, seconds):
            raise RuntimeError(f"timed out waiting for {what}:\n{self.kubectl('get pods')}")

    def delete_pod(self, number: int) -> None:
        """Waits by itself, because kubectl can miss the end of a pod whose name is used again."""
        old = self.pods()[number]["metadata"]
        self.kubectl(f"delete pod {old['name']} --wait=false")
        uids = "get pods -o jsonpath={..metadata.uid}"
        self.wait_for("the pod's end", lambda: old["uid"] not in self.kubectl(uids))

    def settle(self) -> None:
        """Waits until all pods are up to date and ready, and their names resolve to them."""
        self.wait_for("the pods", self.is_settled, 480)
        for pod in self.pods().values():
            name = f"{pod['metadata']['name']}.{pod['spec']['subdomain']}.{self.namespace}.svc"
            lookup = f"getent hosts {name} | grep '^{pod['status']['podIP']} '"
            if not until(lambda lookup=lookup: attempt(lookup)[0] == 0):
                raise RuntimeError(f"{name} does not resolve to its pod")

    def admin(self, arguments: str, check: bool = True) -> str:
        return self.kubectl(
            f"exec {RELEASE}-0 -- /mnt/shared/config/ottla-admin {arguments}", check
        )

    def voters(self) -> list[int]:
        rows = json.loads(self.admin("cluster voter list -o json"))
        return sorted(row["node"] for row in rows if row["role"] != "observer")

    def run_pre_stop(self, number: int) -> tuple[int, str]:
        """Runs the pod's preStop hook without stopping the pod."""
        pod = self.pods()[number]
        hook = pod["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
        name = pod["metadata"]["name"]
        code, output = attempt(f"kubectl -n {self.namespace} exec {name} -- {shlex.join(hook)}")
        return code, output


def main(*scenarios: Callable[[Release], None]) -> None:
    """Runs each scenario with a new release. Arguments select scenarios by name."""

    def body() -> None:
        by_name = {scenario.__name__: scenario for scenario in scenarios}
        if set(sys.argv[1:]) - set(by_name):
            raise ValueError(f"the scenarios are {', '.join(by_name)}")
        for name in sys.argv[1:] or by_name:
            print("==", name)
            release = Release()
            try:
                by_name[name](release)
            finally:
                release.remove()

    checks.main(body)
