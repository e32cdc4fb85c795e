"""Compares `ottla state undo` with `ottla state diff` of the same period, in alternating pairs.

Each pair has a new broker in memory, and a topic of four partitions with JSON values of about 200
bytes. A job changes one field of every second key, and a good writer then changes another field of
every tenth key.

The commands write NDJSON to /dev/null. The plan and the diff take turns to run first, and `--yes`
runs last. Memory is the command's peak resident size. A first pair is not counted.
"""

import json
import os
import statistics
import subprocess
import sys
import time

from pytest_ottla import Cluster

KEYS = (200_000, 2_000_000)
PAIRS = 5


def write(ottla: list[str], topic: str, keys: range, source: str, fields: dict[str, int]) -> str:
    """Writes the keys, and returns the cut after them."""
    value = json.dumps({**fields, "address": {"city": "Prague", "street": "x" * 120}})
    command = [*ottla, "produce", topic, "-K", "=", "-H", f"source={source}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as producer:
        assert producer.stdin
        producer.stdin.writelines(f"account-{key}={value}\n" for key in keys)
    assert producer.returncode == 0
    window = subprocess.check_output([*ottla, "state", "window", topic, "-o", "ndjson"])
    return str(json.loads(window)["to"])


def measure(command: list[str], expected: str) -> tuple[float, float]:
    """Returns the seconds and the megabytes of a command."""
    began = time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    assert process.stderr
    summary = process.stderr.read().decode()
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0 and expected in summary, summary
    return time.perf_counter() - began, usage.ru_maxrss * 1024 / 1e6


def pair(keys: int, number: int) -> dict[str, tuple[float, float]]:
    with Cluster() as broker:
        ottla = [os.environ["OTTLA_BIN"], "-b", broker.bootstrap]
        settings = ["-p", "4", "-c", "cleanup.policy=compact", "-c", "ottla.state.window.ms=1d"]
        subprocess.check_output([*ottla, "topic", "create", "t", *settings])
        start = write(ottla, "t", range(keys), "shop", {"limit": 500, "spent": 0})
        end = write(ottla, "t", range(0, keys, 2), "job", {"limit": 0, "spent": 0})
        write(ottla, "t", range(0, keys, 10), "shop", {"limit": 0, "spent": 9})
        period = ["t", "--from", start, "--to", end, "-o", "ndjson"]
        runs = [("diff", "changed"), ("undo", "keys to correct")]
        if number % 2:
            runs.reverse()
        return {
            name: measure([*ottla, "state", *name.split(), *period], f"{keys // 2} {words}")
            for name, words in [*runs, ("undo --yes", "keys corrected")]
        }


def main() -> None:
    print("| keys | command | median, s | relative to `diff` | peak memory, MB |")
    print("|---|---|---|---|---|")
    for keys in [int(text) for text in sys.argv[1:]] or KEYS:
        pairs = [pair(keys, number) for number in range(PAIRS + 1)][1:]
        for name in sorted(pairs[0]):
            seconds, memory = zip(*(one[name] for one in pairs))
            ratios = sorted(one[name][0] / one["diff"][0] for one in pairs)
            ratio = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f}-{ratios[-1]:.2f})"
            cells = f"{statistics.median(seconds):.2f} | {ratio} | {max(memory):.0f}"
            print(f"| {keys:,} | `{name}` | {cells} |", flush=True)


if __name__ == "__main__":
    main()
