"""Checks which objects Kubernetes accepts from Helm 3 and Helm 4. No pod runs, and no hook."""

import json
import shlex

from chart import ADDITIONS, CHART, EVERYTHING, OPEN, RELEASE, SINGLE, TLS, Tree
from checks import expect, until
from release import RELEASED, Release, main

UNSCHEDULED: Tree = {"nodeSelector": {"node": "none"}}


def install(release: Release, values: Tree, chart: object = CHART, options: str = "") -> None:
    release.must(release.helm(f"install {RELEASE} {chart} {options}", values | UNSCHEDULED))


def upgrade(release: Release, values: Tree, options: str = "") -> None:
    release.must(release.try_upgrade(values, f"--no-hooks {options}"))


def expect_refusal(release: Release, values: Tree, why: str) -> None:
    release.expect_refusal(
        f"refused: {why}", lambda: release.try_upgrade(values, "--no-hooks"), why
    )


def node_ports(release: Release) -> list[int]:
    ports = [port for one in release.get("services")["items"] for port in one["spec"]["ports"]]
    return [port["nodePort"] for port in ports if "nodePort" in port]


def all_values(release: Release) -> None:
    # A ServiceMonitor would need the definitions of the Prometheus Operator.
    install(release, EVERYTHING | ADDITIONS | {"metrics": {}})
    # Kubernetes checks the mounts and the account only when it creates a pod.
    expect("Kubernetes creates the pods", until(lambda: len(release.pods()) == 7, 60))
    hook = release.helm(f"get hooks {RELEASE}")[1]
    created = release.kubectl(f"create --validate=strict -o json -f - <<<{shlex.quote(hook)}")
    selector = f"-l job-name={json.loads(created)['metadata']['name']}"
    expect("and that of the check", until(lambda: release.get(f"pods {selector}")["items"], 60))


def released_charts(release: Release) -> None:
    release.use_helm_4()
    for commit in RELEASED:
        # Helm 3 applies changes on the client, and Helm 4 on the server.
        for option in ["--server-side=false", "--server-side=true"]:
            install(release, TLS, release.released_chart(commit), option)
            expect_refusal(release, SINGLE, "from 3 to 1")
            # The server cannot remove the defaults of a strategy that these charts did not set.
            upgrade(release, {"updateStrategy": "OnDelete"}, "--server-side=false")
            upgrade(release, {"updateStrategy": "RollingUpdate"}, option)
            upgrade(release, {"updateStrategy": "OnDelete"})
            upgrade(release, {"external": {"enabled": True, "firstNodePort": 30392}})
            ports = node_ports(release)
            upgrade(release, ADDITIONS)
            release.must(release.helm(f"upgrade {RELEASE} {CHART} --no-hooks", TLS | UNSCHEDULED))
            pod = release.get(f"statefulset {RELEASE}")["spec"]["template"]["spec"]
            expect(
                f"{commit} with {option} gains and loses the newer values",
                ports == [30392, 30393, 30394]
                and (pod["serviceAccountName"], node_ports(release)) == ("default", []),
            )
            release.must(release.helm(f"uninstall {RELEASE}"))


def voters(release: Release) -> None:
    install(release, SINGLE | {"external": OPEN | {"firstNodePort": 30492}})
    upgrade(release, {"replicas": 6, "controllers": 5})
    upgrade(release, {"replicas": 5})
    expect("each pod has a node port", node_ports(release) == list(range(30492, 30497)))
    expect_refusal(release, {"replicas": 4}, "less than controllers")
    expect_refusal(release, {"controllers": 3, "removedVoters": [4]}, "removedVoters={3,4}")
    variable = {"name": "KAFKA_CONTROLLER_QUORUM_VOTERS", "value": "0@localhost:9093"}
    expect_refusal(release, {"env": [variable]}, "may not change the voters")
    upgrade(release, {"controllers": 3}, "--set 'removedVoters={3,4}'")
    expect_refusal(release, SINGLE, "from 3 to 1")
    expect_refusal(release, {"controllers": 5}, "removedVoters has 3")
    upgrade(release, {"controllers": 5}, "--set-json 'removedVoters=[]'")


def failed_upgrade(release: Release) -> None:
    install(release, {})
    resized: Tree = {"replicas": 5, "controllers": 5, "storage": {"size": "1Ti"}}
    expect("a volume cannot grow", "Forbidden" in release.try_upgrade(resized, "--no-hooks")[1])
    upgrade(release, {"controllers": 3})
    release.kubectl(f"delete statefulset {RELEASE}")
    output = release.try_upgrade(SINGLE, "--no-hooks")[1]
    expect("the voters are known without the StatefulSet", "from 3 to 1" in output)


if __name__ == "__main__":
    main(all_values, released_charts, voters, failed_upgrade)
