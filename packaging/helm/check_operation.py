"""Restarts and replaces the pods of the chart and of the manifest, under load."""

import json
import time
from pathlib import Path

from chart import MANIFEST, OPEN, RELEASE, ZONE
from checks import expect
from clients import Load, client, create, round_trip, writable
from release import Release, main


def restarts(release: Release) -> None:
    """The probes, the hook and the pauses have their defaults."""
    release.kubectl(f"label node node --overwrite {ZONE}=north")
    # Kubernetes copies the node's label to the pod only from version 1.35 on.
    release.install({"rack": {"enabled": True}, "podLabels": {ZONE: "north"}, "external": OPEN})
    brokers = json.loads(release.admin("cluster describe -o json"))["brokers"]
    expect("the brokers have their rack", [one["rack"] for one in brokers] == ["north"] * 3)
    expect("a client uses the node ports", round_trip(client("192.0.2.1:30092")))
    load = Load(release.clients)
    for name, commands in {
        "a pod is deleted": [f"delete pod {RELEASE}-0 --wait=false"],
        "a volume is lost": [
            f"delete pvc data-{RELEASE}-1 --wait=false",
            f"delete pod {RELEASE}-1 --wait=false",
        ],
        "the pods restart in turn": [f"rollout restart statefulset {RELEASE}"],
        "all pods are deleted": ["delete pods --all --wait=false"],
    }.items():
        for command in commands:
            release.kubectl(command)
        release.settle()
        load.check(name)

    release.upgrade({"replicas": 4})
    release.settle()
    expect("the fourth pod has no vote", release.voters() == [0, 1, 2])
    release.wait_for(
        "the fourth pod's replicas",
        lambda: any(3 in one["isr"] for one in partitions(release, load.topic)),
    )
    load.check("a fourth pod gets its share")
    load.running = False


def partitions(release: Release, topic: str) -> list[dict[str, list[int]]]:
    lines = release.admin(f"topic describe {topic} -o ndjson").splitlines()
    return [json.loads(line) for line in lines]


def check_pre_stop(release: Release, name: str) -> None:
    # The service's name has the address of a deleted pod for as long as DNS caches it.
    config = client(f"{name}-2.{name}.{release.namespace}.svc:9092")
    create(config, "orders")
    volume = release.get(f"pvc data-{name}-0")["spec"]["volumeName"]
    folder = Path(release.get(f"pv {volume}")["spec"]["local"]["path"])
    away = folder.rename(f"{folder}.away")
    release.delete_pod(0)
    needed = release.containers()[1]
    release.kubectl(f"delete pod {name}-1 --wait=false")
    time.sleep(10)
    expect("a needed pod serves on after its deletion", writable(config, "orders", 6) == 6)
    away.rename(folder)
    release.settle()
    expect("it is replaced in the end", release.containers()[1] != needed)

    # The cluster itself places no replica on a broker that the others have not reached yet.
    create(config, "lone", 1, only_on=1)
    expect("the pod serves a topic with one replica", writable(config, "lone", 1, 60) == 1)
    code, output = release.run_pre_stop(1)
    is_right = code == 0 and "leader" in output
    expect("that topic does not delay a stop", is_right, "" if is_right else (code, output))


def pre_stop(release: Release) -> None:
    release.install({})
    check_pre_stop(release, RELEASE)
    code, output = release.try_upgrade({"config": {"num.partitions": 2}})
    expect("nor does it prevent an upgrade", code == 0, output if code else "")


def manifest(release: Release) -> None:
    release.kubectl(f"apply --validate=strict -f {MANIFEST}")
    release.settle()
    check_pre_stop(release, "ottla")


if __name__ == "__main__":
    main(restarts, pre_stop, manifest)
