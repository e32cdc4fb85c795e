"""What the checks of the chart share: sets of values, and running Helm."""

import json
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "packaging/helm/ottla"
MANIFEST = ROOT / "packaging/kubernetes.yaml"
RELEASE, NAMESPACE = "events", "shop"
HOST = f"{RELEASE}.{NAMESPACE}.svc"
ZONE = "topology.kubernetes.io/zone"

Tree = dict[str, Any]

SINGLE: Tree = {"replicas": 1, "controllers": 1}
TLS: Tree = {"tls": {"secretName": "keys"}}
OPEN: Tree = {"enabled": True, "allowUnauthenticated": True}
# The values that the first released chart does not have.
ADDITIONS: Tree = {
    "external": {
        "enabled": True,
        "type": "LoadBalancer",
        "host": "kafka-{id}.example.com",
        "annotations": {"example.com/pod": "{id}"},
        "trafficPolicy": "Local",
        "sourceRanges": ["192.0.2.0/24"],
        "loadBalancerClass": "example.com/internal",
    },
    "serviceAccount": {"create": True, "annotations": {"example.com/role": "backup"}},
    "podLabels": {"team": "data"},
    "podAnnotations": {"prometheus.io/port": "15020"},
    "serviceAnnotations": {"example.com/owner": "data"},
    "extraVolumes": [{"name": "scratch", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
    "terminationGracePeriodSeconds": 301,
    "removedVoters": [5, 6],
    "upgradeCheck": {"timeoutSeconds": 90},
    "updateStrategy": "RollingUpdate",
}
EVERYTHING: Tree = {
    "replicas": 7,
    "controllers": 5,
    "image": {"repository": "registry.example.com/ottla", "tag": "1", "pullSecrets": ["login"]},
    "storage": {"size": "1Ti", "class": "fast"},
    "resources": {"limits": {"cpu": 2, "memory": "4Gi"}},
    "config": {
        "log.retention.ms": 604800000,
        "auto.create.topics.enable": False,
        "min.insync.replicas": 3,
        "ottla.http.hosts": "proxy.example.com",
        "ssl.principal.mapping.rules": 'RULE:^CN=(\\w+)"?$/$1/,\nDEFAULT',
    },
    "env": [{"name": "RUST_LOG", "value": "info"}],
    "tls": {"secretName": "keys", "keyStore": "both.pem", "clientAuth": "required"},
    "rack": {"enabled": True},
    "metrics": {"annotations": False, "serviceMonitor": {"enabled": True, "labels": {"a": "b"}}},
    "disruptionBudget": False,
    "antiAffinity": "required",
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "brokers", "operator": "Exists"}],
    "readinessProbe": {"periodSeconds": 2},
}
VALID: list[Tree] = [{}, SINGLE, TLS, EVERYTHING, {"antiAffinity": "none", "resources": None}]


class Failed(AssertionError):
    """A command exited with an error. The message has its output."""


def run(*command: str | Path, given: str = "") -> str:
    done = subprocess.run(
        command, input=given, capture_output=True, text=True, timeout=120, check=False
    )
    if done.returncode != 0:
        raise Failed(done.stdout + done.stderr)
    return done.stdout


def helm(values: Tree, *arguments: str | Path) -> str:
    options = ["--namespace", NAMESPACE, "--values", "-"]
    return run(os.environ["HELM"], *arguments, *options, given=json.dumps(values))


def render(values: Tree) -> Tree:
    return parse(helm(values, "template", RELEASE, CHART))


def parse(text: str) -> Tree:
    """Returns the objects by kind, but the external services by name."""
    documents = [document for document in text.split("---\n") if document]
    # Python has no YAML parser of its own, so a chart of one line converts the documents to JSON.
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "Chart.yaml").write_text("{apiVersion: v2, name: json, version: 1.0.0}")
        Path(folder, "templates").mkdir()
        template = "{{ range .Values.documents }}\n---\n{{ fromYaml . | toJson }}{{ end }}"
        Path(folder, "templates/all.yaml").write_text(template)
        lines = helm({"documents": documents}, "template", folder).splitlines()
    objects = {}
    for one in (json.loads(line) for line in lines if line.startswith("{")):
        name = one["metadata"]["name"]
        objects[name if name.endswith("-ext") else one["kind"]] = one
    return objects


def pod_of(objects: Tree) -> Any:
    return objects["StatefulSet"]["spec"]["template"]


def container_of(objects: Tree) -> Any:
    return pod_of(objects)["spec"]["containers"][0]


def keys_of(objects: Tree) -> dict[str, str]:
    lines = objects["ConfigMap"]["data"]["server.properties"].splitlines()
    return dict(line.split("=", 1) for line in lines)
