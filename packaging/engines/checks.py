"""Commands, waiting and exit codes for the tests that run on Docker or Kubernetes."""

import os
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

REPOSITORY = Path(__file__).resolve().parents[2]
_failed: list[str] = []


def attempt(command: str, timeout: float = 600) -> tuple[int, str]:
    """Runs a Bash command, and returns its exit code and all that it printed."""
    done = subprocess.run(
        ["bash", "-c", command],
        text=True,
        errors="replace",
        timeout=timeout,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    return done.returncode, done.stdout.strip()


def sh(command: str, check: bool = True, timeout: float = 600) -> str:
    """Returns what a Bash command printed. With `check`, a failure raises an error."""
    code, output = attempt(command, timeout)
    if check and code != 0:
        raise RuntimeError(f"{command}: exit code {code}: {output}")
    return output


def succeeds(command: str) -> bool:
    return attempt(command)[0] == 0


def until(test: Callable[[], object], seconds: float = 120) -> bool:
    """Whether the test returns a true value within that time."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if test():
            return True
        time.sleep(1)
    return False


def expect(name: str, right: object, seen: object = "") -> bool:
    """Prints the result of a check. After a failed one the program continues, and exits with 1."""
    print(time.strftime("%T"), "ok    " if right else "FAILED", name, seen, flush=True)
    if not right:
        _failed.append(name)
    return bool(right)


def main(body: Callable[[], object]) -> NoReturn:
    """Exits with 0 if every check passes, 1 if one fails, and 2 if the body raises an error."""
    # The body's clean-up also runs if the program is terminated.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        body()
        code = 1 if _failed else 0
    except Exception, KeyboardInterrupt:  # noqa: BLE001
        traceback.print_exc()
        code = 2
    for name in _failed:
        print("FAILED", name)
    sys.stdout.flush()
    # A normal exit would wait for clients whose brokers are gone.
    os._exit(code)
