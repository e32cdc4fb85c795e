"""Upgrades and rolls back a cluster under load, and tries the changes that must be refused."""

from chart import CHART, RELEASE, SINGLE, Tree
from checks import expect
from clients import Load, create, read, round_trip, writable
from release import QUICK, RELEASED, SMALL, Release, main

TYPO: Tree = {"image": {"tag": "mistyped"}}
# The second key also keeps the check from logging in with the installed configuration.
WRONG_KEYS: Tree = {"config": {"log.retention.hours": "soon", "ssl.key.password": "${no:such}"}}
WRONG_VALUE: Tree = {"config": {"log.retention.hours": "soon"}}
CHANGE: Tree = {"config": {"num.partitions": 2}}
# The pods need this Secret to start, so without it a restarted pod stays down.
SECRET_KEY: Tree = {"secretKeyRef": {"name": "level", "key": "level"}}
NEEDS_SECRET: Tree = {"env": [{"name": "RUST_LOG", "valueFrom": SECRET_KEY}]}


def mistakes(release: Release) -> None:
    release.must(release.helm(f"install {RELEASE} {CHART}", SMALL | QUICK | WRONG_KEYS))
    release.wait_for("the crash", lambda: "CrashLoop" in release.kubectl("get pods"))
    # No pod of a new cluster becomes ready alone, so all must get the change at once.
    release.must(release.helm(f"upgrade {RELEASE} {CHART}", SMALL | QUICK))
    release.kubectl("delete pods --all --wait=false")
    release.settle()
    load = Load(release.clients)
    release.expect_refusal(
        "an image that does not start is refused",
        lambda: release.try_upgrade(TYPO | {"upgradeCheck": {"timeoutSeconds": 15}}),
        "DeadlineExceeded",
    )
    release.upgrade(TYPO | {"upgradeCheck": {"enabled": False}})
    release.wait_for("the mistyped tag", lambda: "ErrImage" in release.kubectl("get pods"))
    release.upgrade({"image": {"tag": "latest"}, "upgradeCheck": {"enabled": True}})
    release.settle()
    load.check("an upgrade repairs the pod that has a mistyped tag")

    good = release.revision()
    release.upgrade(WRONG_KEYS)
    release.wait_for("the crash", lambda: "CrashLoop" in release.kubectl("get pods"))
    release.must(release.try_rollback(good))
    release.settle()
    load.check("a rollback repairs the pod that has a wrong key")
    load.running = False

    release.upgrade(WRONG_VALUE)
    release.wait_for("the crash", lambda: "CrashLoop" in release.kubectl("get pods"))
    release.kubectl(f"delete pod {RELEASE}-0 --grace-period 1")
    release.wait_for("the second crash", lambda: release.kubectl("get pods").count("CrashLoop") > 1)
    release.must(release.try_rollback(good))
    release.settle()
    expect("a rollback repairs a cluster without a quorum", round_trip(release.clients, "orders"))


def pod_down(release: Release) -> None:
    """It begins with the last released chart, whose values have none of the newer defaults."""
    release.kubectl("create secret generic level --from-literal level=info")
    release.install(QUICK | NEEDS_SECRET, release.released_chart(RELEASED[-1]))
    load = Load(release.clients)
    release.upgrade({})
    release.settle()
    load.check("a release of the last chart is upgraded in place")

    release.kubectl("delete secret level")
    release.delete_pod(0)
    healthy = release.containers()
    repair: Tree = {"env": []}
    release.expect_refusal(
        "an upgrade is refused while pod 0 is down",
        lambda: release.try_upgrade(repair),
        f"would stop {RELEASE}-2",
    )
    release.upgrade(repair | {"updateStrategy": "OnDelete"})
    on_delete = release.revision()
    release.expect_refusal(
        "the rolling update does not resume while pod 0 is down",
        lambda: release.try_upgrade({"updateStrategy": "RollingUpdate"}),
        f"{RELEASE}-0 is not ready",
    )
    # This is what --atomic does after a refusal.
    release.must(release.try_rollback(on_delete))
    release.delete_pod(0)
    release.wait_for("the repair", lambda: release.ready() == {0, 1, 2})
    now = release.containers()
    expect("pod 0 is repaired, and no other has stopped", all(now[n] == healthy[n] for n in (1, 2)))
    release.upgrade({"updateStrategy": "RollingUpdate"})
    release.settle()
    load.check("the other pods follow")
    load.running = False


def fewer_pods(release: Release) -> None:
    release.use_helm_4()
    release.install(QUICK)
    first = release.containers()
    release.upgrade({"replicas": 4})
    release.settle()
    create(release.clients, "orders", 12)
    load = Load(release.clients)
    four = release.revision()
    why = "decommission 3"
    release.expect_refusal(
        "fewer replicas are refused", lambda: release.try_upgrade({"replicas": 3}), why
    )
    release.expect_refusal(
        "a rollback to fewer replicas is refused", lambda: release.try_rollback(1), why
    )
    expect("all partitions take writes", writable(release.clients, "orders", 12) == 12)
    expect("nothing was decommissioned", "decommission" not in release.admin("cluster health"))
    release.must(release.try_rollback(four))

    release.admin("cluster decommission 3 --yes --wait")
    expect("a decommissioned pod stops at once", release.run_pre_stop(3)[0] == 0)
    release.must(release.try_rollback(1))
    release.settle()
    expect("scaling has restarted no pod", release.containers() == first)
    load.check("after a decommission, the rollback proceeds")
    load.running = False


def fewer_voters(release: Release) -> None:
    release.install(QUICK | SINGLE)
    expect("one pod works alone", round_trip(release.clients, "orders"))
    records = read(release.clients, "orders")
    release.upgrade(CHANGE)
    release.settle()
    release.upgrade({"replicas": 3, "controllers": 3})
    release.settle()
    release.wait_for("three voters", lambda: release.voters() == [0, 1, 2])
    release.expect_refusal(
        "Helm 3 refuses a rollback to one pod", lambda: release.try_rollback(1), "decommission 2"
    )
    # Helm leaves a refused rollback pending, and accepts no upgrade until another one has ended.
    release.must(release.try_rollback(release.revision()))
    one_voter: Tree = {"controllers": 1, "removedVoters": [1, 2]}
    release.expect_refusal(
        "removedVoters is refused while those nodes vote",
        lambda: release.try_upgrade(one_voter),
        "voter remove 2",
    )
    for number in (2, 1):
        release.admin(f"cluster voter remove {number}")
    release.upgrade(one_voter)
    release.settle()
    expect("one voter is left", release.voters() == [0])
    expect("the first record is kept", read(release.clients, "orders") == records)


if __name__ == "__main__":
    main(mistakes, pod_down, fewer_pods, fewer_voters)
