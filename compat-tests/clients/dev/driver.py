"""Runs the binary and waits for conditions, for the tests of this folder."""

import os
import subprocess
import time
from collections.abc import Callable
from typing import Any

OTTLA = os.environ["OTTLA_BIN"]
# Only a failing test waits this long.
PATIENCE = 100


def run(*words: object, **options: Any) -> subprocess.CompletedProcess[str]:
    command = [OTTLA, *map(str, words)]
    options = {"input": "", "timeout": 2 * PATIENCE, **options}
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


def ottla(*words: object, **options: Any) -> str:
    done = run("--timeout=60s", *words, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)
