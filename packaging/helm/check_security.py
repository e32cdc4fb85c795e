"""Uses secured releases as their clients do, and renews their certificates."""

import json
import shlex

from chart import RELEASE, SINGLE, Tree
from checks import attempt, expect, sh, until
from clients import Load, client, round_trip
from release import QUICK, Release, main

TLS: Tree = {"secretName": "keys"}
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
# The example of docs/operate/kubernetes.md.
SECURED: Tree = {
    "listener.security.protocol.map": "CLIENTS:SASL_SSL,CONTROLLER:SSL,BROKERS:SSL",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "authorizer.class.name": AUTHORIZER,
    "super.users": "User:CN=ottla",
}
NODE = "192.0.2.1"


def issue_certificate(release: Release) -> str:
    """Puts a new key and certificate into the Secret, and returns the serial number."""
    new = "openssl req -x509 -newkey rsa:2048 -nodes"
    names = f"DNS:*.{release.host},DNS:{release.host},IP:{NODE}"
    sh(f"""set -eo pipefail; cd {release.folder}
        [ -e ca.crt ] || {new} -keyout ca.key -out ca.crt -subj /CN=authority
        {new} -keyout tls.key -out tls.crt -subj /CN=ottla -CA ca.crt -CAkey ca.key \\
            -addext basicConstraints=CA:FALSE -addext 'subjectAltName={names}'
        cat tls.key tls.crt >both.pem
        kubectl create secret generic keys --dry-run=client -o yaml \\
            --from-file=tls.key,tls.crt,ca.crt,both.pem | kubectl -n {release.namespace} apply -f -
        """)
    return str(sh(f"openssl x509 -noout -serial -in {release.folder}/tls.crt"))


def encrypted(release: Release, address: str = "") -> Tree:
    config: Tree = client(address or f"{release.host}:9092")
    return config | {"security.protocol": "SSL", "ssl.ca.location": f"{release.folder}/ca.crt"}


def add_user(release: Release, name: str) -> Tree:
    """Returns the properties with which the new user logs in."""
    password = release.admin(f"user create {name} 2>/dev/null")
    login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": name, "sasl.password": password}
    return login | {"security.protocol": "SASL_SSL"}


def https(release: Release, path: str, user: Tree | None = None, more: str = "") -> tuple[int, str]:
    """Returns the status and the body. The console's cookie is valid on one broker only."""
    if user:
        more += " -u " + shlex.quote(f"{user['sasl.username']}:{user['sasl.password']}")
    url = f"https://{RELEASE}-0.{release.host}:8443{path}"
    options = f"-sS -L -m 60 -w '\\n%{{http_code}}' --cacert {release.folder}/ca.crt"
    body, _, status = sh(f"curl {options} {more} '{url}'").rpartition("\n")
    return int(status), body


def post(body: Tree) -> str:
    return f"-H 'Content-Type: application/json' -d {shlex.quote(json.dumps(body))}"


def check_registry(release: Release, user: Tree) -> None:
    path = "/schema-registry/subjects/orders-value/versions"
    schema = post({"schema": '"string"'})
    expect("the registry needs a login", https(release, path, None, schema)[0] == 401)
    answer = https(release, path, user, schema)
    expect("a user registers a schema", answer[0] == 200, answer)
    expect("and reads it", "string" in https(release, f"{path}/1", user)[1])


def check_renewal(release: Release, ports: list[int]) -> None:
    containers, serial = release.containers(), issue_certificate(release)

    def served() -> set[str]:
        connect = f"openssl s_client -cert {release.folder}/both.pem -connect"
        addresses = [f"{RELEASE}-{n}.{release.host}:{port}" for n in containers for port in ports]
        read = "2>/dev/null | openssl x509 -noout -serial"
        return {attempt(f"{connect} {address} {read}")[1] for address in addresses}

    expect("every port serves the renewed certificate", until(lambda: served() == {serial}, 180))
    expect("no pod has restarted for it", release.containers() == containers)


def scram_and_acls(release: Release) -> None:
    issue_certificate(release)
    release.install(QUICK | {"tls": TLS, "config": SECURED})
    shop, guest = add_user(release, "shop"), add_user(release, "guest")
    release.admin("topic create orders")
    release.admin("acl create shop read,write --topic orders")
    release.admin("acl create shop all --topic load- --prefixed")
    release.admin("acl create shop read --group reader")
    load = Load(encrypted(release) | shop)

    check_registry(release, shop)
    subject = "/schema-registry/subjects/orders-value/versions"
    status = https(release, subject, guest, post({"schema": '"bytes"'}))[0]
    expect("a user without ACLs registers none", status == 403, status)
    record = post({"value": "tea"})
    statuses = [https(release, "/produce/orders", user, record)[0] for user in (shop, guest, None)]
    expect("HTTP applies the ACLs", statuses == [200, 403, 401], statuses)

    status, page = https(release, "/", more="-H 'Accept: text/html'")
    expect("the console's page loads", status == 200 and "<script" in page, status)
    cookies = f"-b {release.folder}/cookies -c {release.folder}/cookies "
    login = post({"user": "shop", "password": shop["sasl.password"]})
    answer = https(release, "/api/v1/session", more=cookies + login)
    expect("the console logs in", answer[0] < 300, answer[0])
    expect(
        "its session sees the topic", "orders" in https(release, "/admin/topics", more=cookies)[1]
    )

    check_renewal(release, [9092, 9093, 9094, 8443])
    expect(
        "HTTP works after the renewal", https(release, "/produce/orders", shop, record)[0] == 200
    )
    release.upgrade({"config": {"num.partitions": 2}})
    release.settle()
    load.check("the load outlasts a renewal and an upgrade")
    load.running = False


def tls_alone(release: Release) -> None:
    issue_certificate(release)
    external = {"enabled": True, "firstNodePort": 30192}
    release.install(QUICK | SINGLE | {"tls": TLS, "external": external})
    expect("a client needs no login", round_trip(encrypted(release)))
    check_registry(release, add_user(release, "shop"))
    check_needs_certificate(release, f"{NODE}:30192")


def check_needs_certificate(release: Release, address: str) -> None:
    command = f"$OTTLA_BIN topic list -b {address} -X security.protocol=SSL"
    command += f" -X ssl.ca.location={release.folder}/ca.crt"
    own = f"-X ssl.keystore.location={release.folder}/both.pem"
    expect(f"{address} admits a certificate", until(lambda: attempt(f"{command} {own}")[0] == 0))
    code, output = attempt(command)
    expect("and no client without one", code != 0 and "certificate" in output.lower())


def sasl_between_brokers(release: Release) -> None:
    """The hooks log in with a password from `env`, and external clients with their own."""
    issue_certificate(release)
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    login = {
        "name": "KAFKA_LISTENER_NAME_BROKERS_SCRAM___SHA___512_SASL_JAAS_CONFIG",
        "value": f'{module} required\nusername="node" password="a\\"&b";',
    }
    config = SECURED | {
        "listener.security.protocol.map": "CLIENTS:SSL,CONTROLLER:SSL,BROKERS:SASL_SSL",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "super.users": "User:node;User:CN=ottla;User:shop",
    }
    tls = TLS | {"keyStore": "both.pem", "clientAuth": "required"}
    external = {"enabled": True, "protocol": "SASL_SSL", "firstNodePort": 30292}
    values = {"replicas": 2, "tls": tls, "config": config, "env": [login], "external": external}
    release.install(QUICK | SINGLE | values)
    expect("the preStop hook logs in", release.run_pre_stop(1)[0] == 0)
    check_needs_certificate(release, f"{release.host}:9092")
    outside = encrypted(release, f"{NODE}:30292") | add_user(release, "shop")
    expect("an external client logs in", round_trip(outside))
    release.expect_refusal(
        "the check of an upgrade logs in",
        lambda: release.try_upgrade({"replicas": 1}),
        "decommission 1",
    )
    check_renewal(release, [9092, 8443])


if __name__ == "__main__":
    main(scram_and_acls, tls_alone, sasl_between_brokers)
