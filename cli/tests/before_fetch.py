#!/usr/bin/env python3
"""Usage: before_fetch.py HOOK COMMAND...

This proxy stands between one command and the single broker at OTTLA_BOOTSTRAP. It holds each Fetch
request until the bash code HOOK has ended, so a test can act at an exact point of a copy. The hook
reaches the broker directly. It gets the first partition's fetch offset as OFFSET, and the command's
process id as PID. The exit code is that of the command, or 99 if a hook has failed.
"""

import contextlib
import os
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator

FETCH, FETCH_VERSION = 1, 12
HOOK_FAILED = 99


def frames(source: socket.socket) -> Iterator[bytes]:
    with source.makefile("rb") as stream:
        while length := stream.read(4):
            yield length + stream.read(int.from_bytes(length, "big"))


def fetch_offset(request: bytes) -> int | None:
    key, version, _, client_id_bytes = struct.unpack_from(">hhih", request, 4)
    if key != FETCH:
        return None
    assert version == FETCH_VERSION, version
    # The header's tags, 25 bytes of fixed fields and the number of topics precede the first name.
    name_at = 14 + client_id_bytes + 1 + 25 + 1
    _count, _partition, _epoch, offset = struct.unpack_from(
        ">Biiq", request, name_at + request[name_at]
    )
    return offset


def start(work, *arguments) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Proxy:
    def __init__(self, hook: str, command: list[str]) -> None:
        self.hook, self.has_failed = hook, False
        self.host, _, port = os.environ["OTTLA_BOOTSTRAP"].rpartition(":")
        self.listener = socket.create_server((self.host, 0))
        self.broker_port, self.port = int(port), self.listener.getsockname()[1]
        bootstrap = {"OTTLA_BOOTSTRAP": f"{self.host}:{self.port}"}
        self.command = subprocess.Popen(command, env=os.environ | bootstrap)

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            broker = socket.create_connection((self.host, self.broker_port))
            start(self.pass_requests, client, broker)
            start(self.pass_responses, broker, client)

    def pass_requests(self, client: socket.socket, broker: socket.socket) -> None:
        with contextlib.suppress(ConnectionError):
            for request in frames(client):
                if (offset := fetch_offset(request)) is not None:
                    self.run_hook(offset)
                broker.sendall(request)

    def pass_responses(self, broker: socket.socket, client: socket.socket) -> None:
        # The command would bypass the proxy if it learned the broker's own port.
        theirs, ours = (
            self.host.encode() + struct.pack(">i", port) for port in (self.broker_port, self.port)
        )
        with contextlib.suppress(ConnectionError):
            for response in frames(broker):
                client.sendall(response.replace(theirs, ours))

    def run_hook(self, offset: int) -> None:
        env = os.environ | {"OFFSET": str(offset), "PID": str(self.command.pid)}
        if subprocess.call(["bash", "-eo", "pipefail", "-c", self.hook], env=env) != 0:
            self.has_failed = True
            self.command.kill()


def main() -> int:
    proxy = Proxy(sys.argv[1], sys.argv[2:])
    start(proxy.accept)
    code = proxy.command.wait()
    if proxy.has_failed:
        return HOOK_FAILED
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
