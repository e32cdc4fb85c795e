"""Checks what the chart renders and refuses. It needs only Helm; scripts/helm-check runs it."""

import re
import unittest

from chart import (
    ADDITIONS,
    CHART,
    EVERYTHING,
    HOST,
    MANIFEST,
    OPEN,
    RELEASE,
    ROOT,
    SINGLE,
    TLS,
    VALID,
    ZONE,
    Failed,
    Tree,
    container_of,
    helm,
    keys_of,
    parse,
    pod_of,
    render,
    run,
)

CERTIFIED: Tree = TLS | {"external": {"enabled": True}}
# Wrong values, each with a word that the refusal must contain.
INVALID: list[tuple[Tree, str]] = [
    ({"replica": 5}, "replica"),
    ({"replicas": 0}, "replicas"),
    ({"replicas": "three"}, "replicas"),
    ({"replicas": 1}, "controllers=1"),
    ({"controllers": 2}, "controllers"),
    ({"storage": {"size": "20GB"}}, "size"),
    ({"storage": {"size": 20}}, "size"),
    ({"resources": {"requests": {"memory": "1 GB"}}}, "memory"),
    ({"tls": {"enabled": True}}, "enabled"),
    ({"tls": {"clientAuth": "required"}}, "tls.secretName"),
    ({"antiAffinity": "hard"}, "antiAffinity"),
    ({"config": {"node.id": 1}}, "node.id"),
    ({"config": {"log": {"retention": {"ms": 1}}}}, "log"),
    ({"config": {"log.retention.ms": 2**63 - 1}}, "log.retention.ms"),
    ({"config": {"broker.rack": "a"}, "rack": {"enabled": True}}, "broker.rack"),
    ({"metrics": {"serviceMonitor": {"interval": 30}}}, "interval"),
    ({"external": {"enabled": True}}, "allowUnauthenticated"),
    (TLS | {"external": {"enabled": True, "protocol": "PLAINTEXT"}}, "allowUnauthenticated"),
    (CERTIFIED | {"config": {"listener.name.external.ssl.client.auth": "none"}}, "allowUnauth"),
    (CERTIFIED | {"config": {"listener.security.protocol.map": "EXTERNAL:PLAINTEXT"}}, "EXTERNAL"),
    (CERTIFIED | {"env": [{"name": "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"}]}, "PROTOCOL_MAP"),
    ({"external": OPEN | {"protocol": "SASL_SSL"}}, "tls.secretName"),
    ({"external": OPEN | {"protocol": "SASL_PLAINTEXT"}}, "sasl.enabled.mechanisms"),
    ({"external": OPEN | {"type": "LoadBalancer", "host": "example.com"}}, "external.host"),
    ({"external": OPEN | {"host": "example.com:9092"}}, "host"),
    ({"external": OPEN | {"sourceRanges": ["192.0.2.0/24"]}}, "LoadBalancer"),
    ({"serviceAccount": {"annotations": {"a": "b"}}}, "serviceAccount.create"),
    ({"podLabels": {"app.kubernetes.io/name": "kafka"}}, "podLabels"),
    ({"extraVolumes": [{"name": "data"}]}, "extraVolumes"),
    ({"removedVoters": [2]}, "removedVoters has 2"),
    ({"updateStrategy": "Recreate"}, "updateStrategy"),
    ({"upgradeCheck": False}, "upgradeCheck"),
    ({"terminationGracePeriodSeconds": 1}, "terminationGracePeriodSeconds"),
]


class Rendering(unittest.TestCase):
    def test_valid_values_pass_the_lint_and_select_the_pods(self) -> None:
        for values in VALID:
            with self.subTest(values):
                helm(values, "lint", "--strict", CHART)
                objects = render(values)
                pod, service = pod_of(objects), objects.pop("Service")["spec"]
                labels = pod["metadata"]["labels"]
                self.assertEqual(service["selector"], labels)
                for kind in objects.keys() - {"ConfigMap", "Job"}:
                    self.assertEqual(objects[kind]["spec"]["selector"]["matchLabels"], labels)
                ports = pod["spec"]["containers"][0]["ports"]
                self.assertEqual(
                    {port["name"]: port["containerPort"] for port in ports},
                    {port["name"]: port["port"] for port in service["ports"]},
                )

    def test_wrong_values_are_refused_by_name(self) -> None:
        for values, word in INVALID:
            with self.subTest(values), self.assertRaisesRegex(Failed, re.escape(word)):
                helm(values, "template", RELEASE, CHART)
        with self.assertRaisesRegex(Failed, "host name"):
            helm({}, "template", "events.eu", CHART)

    def test_the_chart_has_the_version_of_the_workspace(self) -> None:
        version = re.findall(r'(?m)^version = "(.*)"', (ROOT / "Cargo.toml").read_text())[0]
        self.assertIn(f"appVersion: {version}\n", (CHART / "Chart.yaml").read_text())

    def test_the_default_is_three_voters_that_balance_themselves(self) -> None:
        objects = render({})
        keys, pod = keys_of(objects), pod_of(objects)
        self.assertEqual(
            sorted(objects), ["ConfigMap", "Job", "PodDisruptionBudget", "Service", "StatefulSet"]
        )
        voters = ",".join(f"{n}@{RELEASE}-{n}.{HOST}:9093" for n in range(3))
        self.assertEqual(keys["controller.quorum.voters"], voters)
        self.assertEqual(keys["ottla.balance"], "continuous")
        self.assertEqual(keys["default.replication.factor"], "3")
        self.assertEqual(keys["min.insync.replicas"], "2")
        self.assertEqual(pod["metadata"]["annotations"]["prometheus.io/port"], "8080")
        self.assertEqual(pod["spec"]["containers"][0]["imagePullPolicy"], "Never")

    def test_scaling_changes_only_the_number_of_pods(self) -> None:
        for values in [{}, SINGLE]:
            before, after = render(values), render(values | {"replicas": 9})
            before["StatefulSet"]["spec"]["replicas"] = 9
            del before["Job"], after["Job"]
            self.assertEqual(before, after)

    def test_a_changed_key_restarts_the_pods(self) -> None:
        self.assertNotEqual(pod_of(render({})), pod_of(render({"config": {"num.partitions": 2}})))

    def test_tls_covers_all_three_listeners_and_nodes_need_a_certificate(self) -> None:
        keys = keys_of(render(TLS | {"config": {"config.providers": "env"}}))
        protocols = keys["listener.security.protocol.map"]
        self.assertEqual(protocols, "CLIENTS:SSL,CONTROLLER:SSL,BROKERS:SSL,LOGINS:SASL_SSL")
        for listener in ["brokers", "controller"]:
            self.assertEqual(keys[f"listener.name.{listener}.ssl.client.auth"], "required")
        self.assertEqual(keys["config.providers"], "env,tls")

    def test_http_gets_logins_only_if_it_has_none_and_they_bypass_no_certificate(self) -> None:
        sasl = {"listener.security.protocol.map": "CLIENTS:SASL_SSL,CONTROLLER:SSL,BROKERS:SSL"}
        required: Tree = {"tls": TLS["tls"] | {"clientAuth": "required"}}
        named = {"listener.name.logins.sasl.enabled.mechanisms": "SCRAM-SHA-512"}
        cases: list[tuple[Tree, bool]] = [
            ({}, False),
            (TLS, True),
            (TLS | {"config": sasl}, False),
            (TLS | {"env": [{"name": "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"}]}, False),
            (required, False),
            (required | {"config": sasl | named}, True),
        ]
        for values, is_added in cases:
            with self.subTest(values):
                keys = keys_of(render(values))
                self.assertEqual("LOGINS://127.0.0.1:" in keys["listeners"], is_added)
                self.assertNotIn("ottla.http.anonymous", keys)

    def test_the_check_of_upgrades_is_no_broker_and_knows_when_pods_change(self) -> None:
        def checksum(values: Tree) -> str:
            objects = render(values)
            installed: str = objects["ConfigMap"]["data"]["pods-checksum"]
            self.assertIn(f"checksum={installed}\\n", str(objects["Job"]))
            return installed

        changes: list[Tree] = [{}, TLS, {"image": {"tag": "2"}}, {"updateStrategy": "OnDelete"}]
        self.assertEqual(len({checksum(values) for values in changes}), len(changes))
        objects = render({})
        labels = objects["Job"]["spec"]["template"]["metadata"]["labels"]
        self.assertFalse(labels.items() & objects["Service"]["spec"]["selector"].items())
        self.assertNotIn("Job", render({"upgradeCheck": {"enabled": False}}))

    def test_a_pod_without_the_rack_label_says_so(self) -> None:
        command = container_of(render({"rack": {"enabled": True}}))["command"]
        with self.assertRaisesRegex(Failed, f"no label {ZONE}"):
            run("env", "POD_NAME=a-0", "KAFKA_BROKER_RACK=", *command)

    def test_values_reach_their_objects(self) -> None:
        objects = render(EVERYTHING)
        keys, pod = keys_of(objects), pod_of(objects)["spec"]
        container = pod["containers"][0]
        claim = objects["StatefulSet"]["spec"]["volumeClaimTemplates"][0]["spec"]
        self.assertEqual(claim["storageClassName"], "fast")
        self.assertEqual(claim["resources"]["requests"]["storage"], "1Ti")
        self.assertEqual(container["image"], "registry.example.com/ottla:1")
        self.assertNotIn("imagePullPolicy", container)
        self.assertEqual(container["resources"]["limits"], EVERYTHING["resources"]["limits"])
        self.assertEqual(container["readinessProbe"]["periodSeconds"], 2)
        self.assertIn(EVERYTHING["env"][0], container["env"])
        self.assertIn(",proxy.example.com", str(container["env"]))
        self.assertEqual(pod["imagePullSecrets"], [{"name": "login"}])
        self.assertEqual(pod["nodeSelector"], EVERYTHING["nodeSelector"])
        self.assertEqual(pod["tolerations"], EVERYTHING["tolerations"])
        self.assertIn({"name": "tls", "secret": {"secretName": "keys"}}, pod["volumes"])
        self.assertEqual(pod["topologySpreadConstraints"][0]["topologyKey"], ZONE)
        self.assertIn("requiredDuringScheduling", str(pod["affinity"]))
        self.assertEqual(objects["ServiceMonitor"]["metadata"]["labels"]["a"], "b")
        self.assertNotIn("PodDisruptionBudget", objects)
        self.assertNotIn("prometheus.io/scrape", pod_of(objects)["metadata"]["annotations"])
        self.assertEqual(keys["controller.quorum.voters"].count("@"), 5)
        self.assertEqual(keys["log.retention.ms"], "604800000")
        self.assertEqual(keys["auto.create.topics.enable"], "false")
        self.assertEqual(keys["min.insync.replicas"], "3")

    def test_accounts_annotations_and_volumes_reach_their_objects(self) -> None:
        helm(TLS | ADDITIONS, "lint", "--strict", CHART)
        objects = render(TLS | ADDITIONS)
        pod, account = pod_of(objects), objects["ServiceAccount"]["metadata"]
        self.assertEqual(pod["spec"]["serviceAccountName"], account["name"])
        self.assertEqual(account["annotations"], ADDITIONS["serviceAccount"]["annotations"])
        self.assertEqual(pod["metadata"]["labels"]["team"], "data")
        self.assertNotIn("team", objects["StatefulSet"]["spec"]["selector"]["matchLabels"])
        self.assertEqual(pod["metadata"]["annotations"]["prometheus.io/port"], "15020")
        service = objects["Service"]["metadata"]
        self.assertEqual(service["annotations"], ADDITIONS["serviceAnnotations"])
        self.assertIn(ADDITIONS["extraVolumes"][0], pod["spec"]["volumes"])
        self.assertIn(ADDITIONS["extraVolumeMounts"][0], container_of(objects)["volumeMounts"])
        objects = render({"serviceAccount": {"name": "existing"}})
        self.assertEqual(pod_of(objects)["spec"]["serviceAccountName"], "existing")
        self.assertNotIn("ServiceAccount", objects)

    def test_each_pod_has_a_load_balancer_for_the_external_port_alone(self) -> None:
        objects = render(TLS | ADDITIONS | {"replicas": 4})
        self.assertEqual(pod_of(objects), pod_of(render(TLS | ADDITIONS)))
        for number in range(4):
            service = objects[f"{RELEASE}-{number}-ext"]
            spec, pod = service["spec"], f"{RELEASE}-{number}"
            self.assertEqual(service["metadata"]["annotations"], {"example.com/pod": str(number)})
            self.assertEqual(spec["selector"]["statefulset.kubernetes.io/pod-name"], pod)
            self.assertEqual(spec["ports"], [{"name": "external", "port": 9095}])
            self.assertEqual(spec["loadBalancerSourceRanges"], ["192.0.2.0/24"])

    def test_a_pod_advertises_its_external_address(self) -> None:
        for external, address in [
            (ADDITIONS["external"], "kafka-12.example.com:9095"),
            (OPEN, "[2001:db8::1]:30104"),
            (OPEN | {"host": "example.com", "firstNodePort": 31000}, "example.com:31012"),
        ]:
            script = container_of(render(TLS | {"external": external}))["command"][-1]
            script = script.replace("/etc/kafka/docker/run", 'echo "$KAFKA_ADVERTISED_LISTENERS"')
            printed = run("env", "POD_NAME=a-12", "NODE_IP=2001:db8::1", "bash", "-c", script)
            self.assertIn(f",EXTERNAL://{address}\n", printed)

    def test_unready_pods_are_reachable_and_the_hook_has_half_the_grace_period(self) -> None:
        for objects in [render({}), render(TLS | ADDITIONS), parse(MANIFEST.read_text())]:
            container = container_of(objects)
            self.assertEqual(container["readinessProbe"]["httpGet"]["path"], "/ready?in_sync=true")
            services = [one["spec"] for one in objects.values() if one["kind"] == "Service"]
            self.assertEqual({one["publishNotReadyAddresses"] for one in services}, {True})
            half = pod_of(objects)["spec"]["terminationGracePeriodSeconds"] // 2
            hook = container["lifecycle"]["preStop"]["exec"]["command"]
            self.assertEqual(hook[:2], ["timeout", str(half)])

    def test_values_that_an_older_release_lacks_have_the_same_defaults(self) -> None:
        self.assertEqual(render(dict.fromkeys(ADDITIONS)), render({}))
        absent = dict.fromkeys([*ADDITIONS["external"], "firstNodePort", "protocol"])
        self.assertEqual(render({"external": absent | OPEN}), render({"external": OPEN}))


if __name__ == "__main__":
    unittest.main()
