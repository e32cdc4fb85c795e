"""Starts `ottla dev`, and calls its routes for faults. This module does not need pytest."""

import http.client
import importlib.metadata
import json
import os
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any, Self
from urllib.parse import quote, urlsplit

# This exceeds the time that `ottla dev` gives a broker to start or stop.
_TIMEOUT_SECONDS = 150
_UNUSED_RULE = "warning: the fault rule "


class OttlaError(Exception):
    """The brokers did not start, or refused a request. The message has the cause."""


@dataclass(frozen=True)
class Broker:
    id: int
    address: str
    http: str
    registry: str


@dataclass(frozen=True)
class Fault:
    cluster: Cluster
    id: int

    @property
    def applied(self) -> int:
        """The number of requests to which the rule has been applied."""
        for rule in self.cluster._call("GET", "faults"):
            if rule["id"] == self.id:
                return int(rule["applied"])
        raise OttlaError("the rule has been cleared")


def _binary() -> str:
    """Prefers the binary of this package, whose environment may not be on the PATH."""
    try:
        files = importlib.metadata.files("ottla") or []
    except importlib.metadata.PackageNotFoundError:
        files = []
    own = (str(file.locate()) for file in files if file.name == "ottla")
    return os.environ.get("OTTLA_BIN") or next(filter(os.path.isfile, own), "ottla")


class Cluster:
    """One or more brokers on free ports. They end with `close`, or when this process dies."""

    def __init__(
        self,
        brokers: int = 1,
        *,
        seed: str | os.PathLike[str] | None = None,
        config: Mapping[str, str | float | bool] | None = None,
        faults: bool = False,
        strict: bool = False,
        users: Mapping[str, str] | None = None,
    ) -> None:
        command = [_binary(), "dev", "--memory", "--port=0", "--output=json", "--exit-on-eof"]
        command += [f"--brokers={brokers}", "--resettable"]
        command += [f"--user={name}:{password}" for name, password in (users or {}).items()]
        if strict:
            command.append("--strict")
        if seed is not None:
            command.append(f"--seed={os.fspath(seed)}")
        if faults:
            command.append("--faults")
        for key, value in (config or {}).items():
            text = value if isinstance(value, str) else json.dumps(value)
            command.append(f"--override={key}={text}")
        # The application's own KAFKA_ variables must not configure the brokers.
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KAFKA_")}
        environment.pop("CLUSTER_ID", None)
        with ExitStack() as stack:
            self._log = stack.enter_context(tempfile.TemporaryFile("a+", errors="replace"))
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._log,
                env=environment,
                # After Ctrl-C, other fixtures may need the brokers to clean up.
                start_new_session=True,
            )
            stack.enter_context(process)
            stack.callback(process.terminate)
            self._process = process
            assert process.stdout is not None
            line = process.stdout.readline()
            if not line:
                process.wait()
                raise OttlaError(f"ottla dev did not start:\n{self._read_log()}")
            self._resources = stack.pop_all()
        addresses = json.loads(line)
        self.bootstrap: str = addresses["bootstrap"]
        self.http: str = addresses["http"]
        self.registry: str = addresses["registry"]
        self._reset_url: str = addresses["reset"]
        self._warnings_given = 0
        self.brokers = [
            Broker(it["id"], it["address"], it["http"], it["registry"])
            for it in addresses["brokers"]
        ]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the brokers, and prints their warnings, which pytest shows for a failed test."""
        with self._resources:
            if not self._log.closed:
                self._process.terminate()
                self._process.wait()
                sys.stderr.write(self._read_log())
                self._warn_of_unused_rules()

    def reset(self) -> None:
        """Returns the brokers to their first state, with the same addresses, users and seed."""
        self._call("POST", "reset", url=self._reset_url)
        self._warn_of_unused_rules()

    def fault(
        self,
        *,
        api: str | None = None,
        topic: str | None = None,
        partition: int | None = None,
        group: str | None = None,
        client: str | None = None,
        broker: int | None = None,
        count: int = 1,
        after: bool | None = None,
        error: str | int | None = None,
        delay_ms: int | None = None,
        close: bool = False,
        lose_response: bool = False,
    ) -> Fault:
        """Adds a rule for the next `count` requests. It needs one of the last four arguments."""
        rule = {
            "api": api,
            "topic": topic,
            "partition": partition,
            "group": group,
            "client": client,
            "broker": broker,
            "count": count,
            "after": after,
            "error": error,
            "delay_ms": delay_ms,
            "close": close,
            "lose_response": lose_response,
        }
        return Fault(self, self._call("POST", "faults", json.dumps(rule))["id"])

    def clear_faults(self) -> None:
        """Removes all rules, and releases the requests that they delay."""
        self._call("DELETE", "faults")
        self._warn_of_unused_rules()

    def rebalance(self, group: str) -> None:
        """Removes all members from the group, so that they lose their partitions and rejoin."""
        self._call("POST", f"groups/{quote(group, safe='')}/rebalance")

    def stop(self, broker: int = 1) -> None:
        self._call("POST", f"brokers/{broker}/stop")

    def kill(self, broker: int = 1) -> None:
        self._call("POST", f"brokers/{broker}/kill")

    def start(self, broker: int = 1) -> None:
        """Starts a stopped broker with its data and ports, and waits until it is in sync."""
        self._call("POST", f"brokers/{broker}/start")

    def pause(self, broker: int = 1) -> None:
        """Freezes a broker's process. Its connections stay open."""
        self._call("POST", f"brokers/{broker}/pause")

    def resume(self, broker: int = 1) -> None:
        self._call("POST", f"brokers/{broker}/resume")

    def _warn_of_unused_rules(self) -> None:
        lines = [it for it in self._read_log().splitlines() if it.startswith(_UNUSED_RULE)]
        given, self._warnings_given = self._warnings_given, len(lines)
        for line in lines[given:]:
            warnings.warn(line.removeprefix("warning: "), stacklevel=3)

    def _read_log(self) -> str:
        self._log.seek(0)
        return self._log.read()

    def _call(self, method: str, path: str, body: str | None = None, url: str = "") -> Any:
        address = urlsplit(url or self.http).netloc
        with closing(http.client.HTTPConnection(address, timeout=_TIMEOUT_SECONDS)) as connection:
            connection.request(method, f"/dev/{path}", body)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status == 404:
            raise OttlaError("this needs faults=True, as in @pytest.mark.ottla(faults=True)")
        if response.status != 200:
            raise OttlaError(json.loads(text)["detail"] if text.startswith("{") else text)
        return json.loads(text)
