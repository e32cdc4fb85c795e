"""One container: options of `docker run`, volumes, memory limits, TLS, and Bitnami's conventions."""

import os
import shlex
import tempfile
from pathlib import Path

from checks import attempt, expect, main, sh, until
from clients import client, create, read, round_trip
from confluent_kafka import Producer
from image import Container, built_image, volume

OUTSIDE = client("localhost:9092")


def serves_and_stops(image: str, options: str, label: str = "") -> None:
    with Container(image, options) as container:
        container.wait_until_healthy()
        passed = round_trip(OUTSIDE) and container.stops_cleanly()
        expect(
            f"a client and a stop with {label or options}",
            passed,
            "" if passed else container.logs(),
        )


def give_to(user: str, image: str, name: str) -> None:
    sh(f"docker run --rm --user 0 -v {name}:/volume {image} chown {user} /volume")


def defaults(image: str) -> None:
    with Container(image) as container:
        container.wait_until_healthy()
        expect("the user is 1000", container.run("id -u") == "1000")
        container.run("kafka-topics.sh --bootstrap-server localhost:9092 --create --topic notes")
        container.run("ottla produce notes hello")
        expect("a client reads what a command wrote", read(OUTSIDE, "notes") == [b"hello"])
        expect("a clean stop", container.stops_cleanly())
    code, said = attempt(f"docker run --rm {image} ottla-healthy")
    expect("the health check fails without a broker", code == 1 and "refused" in said)


def run_options(image: str) -> None:
    for options in (
        "--read-only --cap-drop ALL --security-opt no-new-privileges",
        "--user 1001",
        "--init --cpus 0.5 --pids-limit 100",
        "--tmpfs /var/lib/ottla:uid=1000",
        "--ulimit nofile=1024:1024",
    ):
        serves_and_stops(image, options)
    with volume() as name:
        give_to("1234:1234", image, name)
        options = f"--user 1234:1234 -v {name}:/var/lib/ottla:nocopy"
        serves_and_stops(image, options, "a user and a volume of its own")


def https_archive(image: str) -> None:
    """The client of an archive fails at the start if the image has no certificate authorities."""
    archive = """-e 'KAFKA_OTTLA_ARCHIVE_URL=s3://none?endpoint=https://127.0.0.1:1&region=none' \
        -e AWS_ACCESS_KEY_ID=none -e AWS_SECRET_ACCESS_KEY=none"""
    with volume() as name:
        # A new cluster would make its clients wait until it has read the archive.
        serves_and_stops(image, f"-v {name}:/var/lib/ottla", "a volume")
        serves_and_stops(image, f"-v {name}:/var/lib/ottla {archive}", "an archive over HTTPS")


def volumes(image: str) -> None:
    for path in ("/var/lib/ottla", "/var/lib/kafka/data", "/bitnami/kafka"):
        with volume() as name:
            with Container(image, f"-v {name}:{path}") as killed:
                killed.wait_until_healthy()
                written = round_trip(OUTSIDE, "kept")
            with Container(image, f"-v {name}:{path}") as replacement:
                replacement.wait_until_healthy()
                kept = written and len(read(OUTSIDE, "kept")) == 1
        expect(f"a record in {path} outlives a killed container", kept)


def memory_limit(image: str) -> None:
    records, partitions = 3000, 24
    with Container(image, "--memory 128m --memory-swap 128m") as container:
        container.wait_until_healthy()
        create(OUTSIDE, "large", partitions)
        producers, value = [Producer(OUTSIDE) for _ in range(8)], os.urandom(100_000)
        for number in range(records):
            producers[number % 8].produce("large", value, partition=number // 8 % partitions)
        unsent = sum(producer.flush(120) for producer in producers)
        expect(
            "300 MB pass through a container with 128 MiB",
            not unsent and len(read(OUTSIDE, "large")) == records,
            f"OOMKilled={container.state('OOMKilled')}",
        )


def write_secured_files(folder: Path) -> None:
    scram = "org.apache.kafka.common.security.scram.ScramLoginModule required"
    (folder / "server.properties").write_text(f"""
node.id=1
log.dirs=/var/lib/kafka/data
listeners=SASL_SSL://:9092
advertised.listeners=SASL_SSL://localhost:9092
ottla.http.listeners=https://0.0.0.0:8443
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={scram} username="node" password="n";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:node;User:admin
""")
    (folder / "admin.properties").write_text(f"""
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=/etc/kafka/secrets/certificate
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config={scram} username="admin" password="first";
""")
    sh(f"""set -e; cd {shlex.quote(str(folder))}; echo secret > password
        openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out certificate \
            -subj /CN=localhost -addext subjectAltName=DNS:localhost
        openssl pkcs12 -export -inkey key -in certificate -passout file:password -out broker.p12
        chmod -R a+rX .""")


def secured(image: str) -> None:
    """The TLS variables of Kafka's image, a mounted file, HTTPS, a first user and an ACL."""
    start = """kafka-storage.sh format -t MkU3OEVBNTcwNTJENDM2Qk \
        -c /mnt/shared/config/server.properties -S 'SCRAM-SHA-512=[name=admin,password=first]'
        exec /etc/kafka/docker/run"""
    acls = "kafka-acls.sh --bootstrap-server localhost:9092"
    acls += " --command-config /etc/kafka/secrets/admin.properties"
    with tempfile.TemporaryDirectory() as folder:
        write_secured_files(Path(folder))
        options = f"""-v {shlex.quote(folder)}:/etc/kafka/secrets:ro,z \
            -v {shlex.quote(folder)}:/mnt/shared/config:ro,z \
            -e KAFKA_SSL_KEYSTORE_FILENAME=broker.p12 \
            -e KAFKA_SSL_KEYSTORE_CREDENTIALS=password -e KAFKA_SSL_KEY_CREDENTIALS=password"""
        admin = OUTSIDE | {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": f"{folder}/certificate",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "admin",
            "sasl.password": "first",
        }
        with Container(image, options, f"bash -ec {shlex.quote(start)}") as container:
            container.wait_until_healthy()
            expect("a client with TLS and SCRAM", round_trip(admin))
            container.run(f"{acls} --add --allow-principal User:billing --operation Read --topic t")
            expect("an ACL is listed", "User:billing" in container.run(f"{acls} --list"))
            expect("a clean stop", container.stops_cleanly())


def as_bitnami(image: str) -> None:
    scripts = "/opt/bitnami/scripts/kafka"
    start = f"bash -ec '{scripts}/setup.sh; exec {scripts}/entrypoint.sh {scripts}/run.sh'"
    with volume() as name:
        give_to("1001", image, name)
        options = f"""-v {name}:/bitnami/kafka:nocopy -e KAFKA_CFG_NODE_ID=0 \
            -e KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092 \
            -e KAFKA_CFG_OTTLA_HTTP_LISTENERS=http://:8090"""
        with Container(image, options, "/entrypoint.sh /run.sh") as container:
            ended = until(lambda: container.state("Running") == "false", 30)
            refused = ended and "as user 1001" in container.logs()
            expect("the volume of another user is refused", refused)
        with Container(image, f"{options} --user 1001", start) as container:
            container.wait_until_healthy()
            container.run("nc -z localhost 9092")
            container.run(
                "/opt/bitnami/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list"
            )
            identity = container.run("cat /bitnami/kafka/data/meta.properties").splitlines()
            expect("Bitnami's variables and paths", "node.id=0" in identity and round_trip(OUTSIDE))
            expect("a clean stop", container.stops_cleanly())


def body() -> None:
    tests = (defaults, run_options, https_archive, volumes, memory_limit, secured, as_bitnami)
    with built_image(os.environ.get("OTTLA_BIN")) as image:
        for test in tests:
            test(image)


main(body)
