"""Logins to hosted Kafka. A gateway on loopback records each login, and then relays to a broker."""

import base64
import json
import os
import socket
import socketserver
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest import mock
from urllib.parse import parse_qs

import pytest
from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
from botocore.credentials import CredentialProvider, Credentials
from driver import ottla, run, until
from pytest_ottla import Cluster

SASL_HANDSHAKE, SASL_AUTHENTICATE = 17, 36
KEY = Credentials("TESTKEYID", "test/secret+key")
ROLE = Credentials("TESTROLEID", "role-secret", "session/+=token~")
IAM = "sasl.mechanism=AWS_MSK_IAM"
MODULE = "sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required"
BEARER = "sasl.mechanism=OAUTHBEARER"


class Session(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        with socket.create_connection(self.server.broker) as broker, suppress(OSError):
            responses = broker.makefile("rb")
            while size := self.rfile.read(4):
                request = self.rfile.read(int.from_bytes(size))
                key, _, _, client_id_length = struct.unpack(">hhih", request[:10])
                if key == SASL_HANDSHAKE:
                    assert request.endswith(b"OAUTHBEARER")
                    response = request[4:8] + bytes(6)
                elif key == SASL_AUTHENTICATE:
                    self.server.logins.append(request[14 + client_id_length :].decode())
                    response = request[4:8] + b"\0\0\xff\xff" + bytes(12)
                else:
                    broker.sendall(size + request)
                    response = responses.read(int.from_bytes(responses.read(4)))
                self.wfile.write(len(response).to_bytes(4) + response)


class Gateway(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, file: Path) -> None:
        super().__init__(("127.0.0.1", 0), Session)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.logins: list[str] = []
        self.file = file

    def flags(self, *properties: str) -> list[object]:
        self.file.write_text("\n".join(["security.protocol=SASL_PLAINTEXT", *properties]))
        return ["-b", self.address, "--command-config", self.file]


class RoleEndpoint(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        key = {"AccessKeyId": ROLE.access_key, "SecretAccessKey": ROLE.secret_key}
        key |= {"Token": ROLE.token, "Expiration": "2099-01-01T00:00:00Z"}
        self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{json.dumps(key)}".encode())


@contextmanager
def serving(server: socketserver.TCPServer) -> Iterator[socketserver.TCPServer]:
    with server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def gateway(tmp_path: Path) -> Iterator[Gateway]:
    environment = {name: value for name, value in os.environ.items() if "AWS_" not in name}
    environment |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_REGION": "eu-west-1"}
    with (
        mock.patch.dict(os.environ, environment, clear=True),
        serving(Gateway(tmp_path / "client.properties")) as server,
        Cluster(config={"advertised.listeners": f"PLAINTEXT://{server.address}"}) as cluster,
    ):
        server.broker = tuple(cluster.bootstrap.split(":"))
        yield server


def export(key: Credentials) -> None:
    os.environ.update(AWS_ACCESS_KEY_ID=key.access_key, AWS_SECRET_ACCESS_KEY=key.secret_key)


def parts(token: str) -> tuple[str, dict[str, list[str]]]:
    assert "=" not in token
    url, query = base64.urlsafe_b64decode(token + "==").decode().split("?")
    parameters = parse_qs(query)
    del parameters["User-Agent"]
    return url, parameters


def assert_signed_as_by_aws(gateway: Gateway, key: Credentials, region: str = "eu-west-1") -> None:
    provider = CredentialProvider()
    provider.load = lambda: key
    assert gateway.logins
    for login in gateway.logins:
        ours = parts(login.removeprefix("n,,\1auth=Bearer ").removesuffix("\1\1"))
        signed_at = datetime.strptime(ours[1]["X-Amz-Date"][0], "%Y%m%dT%H%M%S%z")
        assert abs(datetime.now(UTC) - signed_at).total_seconds() < 900
        with mock.patch("botocore.auth.get_current_datetime", return_value=signed_at):
            generate = MSKAuthTokenProvider.generate_auth_token_from_credentials_provider
            assert ours == parts(generate(region, provider)[0])


def test_commands_and_backups_use_the_key_of_the_environment(
    gateway: Gateway, tmp_path: Path
) -> None:
    export(KEY)
    handler = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler"
    ottla(*gateway.flags(BEARER, f"sasl.login.callback.handler.class={handler}"), "produce", "t", 1)
    ottla(*gateway.flags(IAM, f"{MODULE};"), "backup", "create", tmp_path / "archive")
    assert_signed_as_by_aws(gateway, KEY)


def test_the_role_of_a_container_is_used(gateway: Gateway, tmp_path: Path) -> None:
    (tmp_path / "proof").write_text("proof")
    with serving(HTTPServer(("127.0.0.1", 0), RoleEndpoint)) as endpoint:
        os.environ.update(
            AWS_CONTAINER_CREDENTIALS_FULL_URI=f"http://127.0.0.1:{endpoint.server_port}/",
            AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=str(tmp_path / "proof"),
        )
        ottla(*gateway.flags(IAM, f'{MODULE} awsRegion="us-east-2";'), "topic", "list")
    assert_signed_as_by_aws(gateway, ROLE, "us-east-2")


@pytest.mark.parametrize("key_of", ["link", "willing broker", "unwilling broker"])
def test_a_link_gets_a_brokers_key_only_with_consent(gateway: Gateway, key_of: str) -> None:
    options = f'awsAccessKeyId="{KEY.access_key}" awsSecretAccessKey="{KEY.secret_key}"'
    if key_of != "link":
        export(KEY)
        options = ""
    if key_of == "willing broker":
        os.environ["OTTLA_LINKS_USE_AWS_CREDENTIALS"] = "true"
    ottla(*gateway.flags(IAM, f"{MODULE} {options};"), "produce", "t", "copied")
    with Cluster() as copy:
        here = ["-b", copy.bootstrap]
        source = ["--from", gateway.address, "--source-config", gateway.file]
        created = run(*here, "--timeout=60s", "link", "create", "msk", *source, "--topics", "t")
        if key_of == "unwilling broker":
            assert created.returncode != 0 and "OTTLA_LINKS_USE_AWS_CREDENTIALS" in created.stderr
        else:
            assert created.returncode == 0, created.stderr
            until(lambda: run(*here, "consume", "t", "-n", 1).stdout == "copied\n")
    assert_signed_as_by_aws(gateway, KEY)


def test_an_identity_that_cannot_be_assumed_is_refused(gateway: Gateway) -> None:
    export(KEY)
    done = run(*gateway.flags(IAM, f'{MODULE} awsProfileName="other";'), "topic", "list")
    assert "awsProfileName is not supported" in done.stderr and not gateway.logins


def test_extensions_are_sent_in_both_spellings(gateway: Gateway, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("a.b.c")
    bearer = [BEARER, f"sasl.oauthbearer.token.endpoint.url=file:{tmp_path}/token"]
    java = 'extension_logicalCluster="lkc-1" extension_identityPoolId="pool-2"'
    librdkafka = "sasl.oauthbearer.extensions=logicalCluster=lkc-1, identityPoolId=pool-2"
    for line in (f"sasl.jaas.config=OAuthBearerLoginModule required {java};", librdkafka):
        ottla(*gateway.flags(*bearer, line), "topic", "list")
    for wrong in ("auth=x", "a1=x", "a", r"a=b\u0001c=d"):
        done = run(*gateway.flags(*bearer, f"{librdkafka},{wrong}"), "topic", "list")
        assert done.returncode == 2 and "the extension" in done.stderr
    expected = "n,,\1auth=Bearer a.b.c\1identityPoolId=pool-2\1logicalCluster=lkc-1\1\1"
    assert set(gateway.logins) == {expected}
