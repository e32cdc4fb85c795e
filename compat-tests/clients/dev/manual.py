"""Runs the recipes of docs/use/testing.md and docs/use/faults.md as they are printed there.

usage: manual.py pytest | junit | go | node | rust ...

`pytest` needs the wheel in this Python. The others need what `scripts/recipes test-suites` sets up.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def extract(name: str) -> Path:
    pages = "".join((ROOT / "docs/use" / it).read_text() for it in ("testing.md", "faults.md"))
    [text] = re.findall(rf"```\w+\n(?:#|//) {re.escape(name)}\n(.*?)```", pages, re.DOTALL)
    Path(name).write_text(text)
    return Path(name)


def expect(output: str, *command: str | Path, code: int = 0) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
    assert done.returncode == code and output in done.stdout, done.stdout + done.stderr


def pytest() -> None:
    command = [sys.executable, "-m", "pytest"]
    expect("1 passed", *command, extract("test_orders.py"))
    billing = extract("test_billing.py")
    expect("assert [b'order-1', b'order-1'] == [b'order-1']", *command, billing, code=1)
    charge = "self.charged.append(order)"
    billing.write_text(billing.read_text().replace(charge, f"order in self.charged or {charge}"))
    expect("1 passed", *command, billing)


def junit() -> None:
    expect("", "javac", extract("OrdersTest.java"))
    launcher = "org.junit.platform.console.ConsoleLauncher"
    expect(" 1 tests successful", "java", launcher, "execute", "--select-class=OrdersTest")


def go() -> None:
    for name in ("go.mod", "go.sum"):
        shutil.copy(ROOT / "compat-tests/clients/go" / name, name)
    expect("--- PASS", "go", "test", "-v", "-count=1", extract("orders_test.go"))


def node() -> None:
    Path("node_modules").symlink_to(Path(os.environ["OTTLA_CACHE"], "clients/node/node_modules"))
    expect("# pass 1", "node", "--test", "--test-reporter=tap", extract("orders.test.mjs"))


def rust() -> None:
    # The test build has both libraries, and librdkafka would take minutes to compile again.
    built = Path(os.environ["CARGO_TARGET_DIR"], "ci/build")
    flags = ["--edition=2024", "--test", "-Dwarnings"]
    flags += [f"-Ldependency={folder}" for folder in built.glob("*/*/out")]
    for name in ("rdkafka", "serde_json"):
        newest = max(built.glob(f"{name}/*/out/*.rlib"), key=os.path.getmtime)
        flags.append(f"--extern={name}={newest}")
    expect("", "rustc", *flags, extract("orders.rs"))
    expect("1 passed", "./orders")


for recipe in sys.argv[1:]:
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        {it.__name__: it for it in (pytest, junit, go, node, rust)}[recipe]()
        print(f"{recipe}: ok")
