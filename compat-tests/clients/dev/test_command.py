"""`ottla dev -- COMMAND`: its exit code, its signals, its seed and what it leaves behind."""

import json
import os
import pty
import signal
import subprocess
from pathlib import Path

import pytest
from driver import OTTLA, PATIENCE, ottla, run, until


def is_gone(pid: int) -> bool:
    try:
        return ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True


def start(folder: Path, *words: str, terminal: int | None = None) -> subprocess.Popen[str]:
    # The first terminal that the leader of a session opens becomes its controlling terminal.
    attach = ["sh", "-c", ': < "$0"; exec "$@"', os.ttyname(terminal)] if terminal else []
    return subprocess.Popen(
        [*attach, OTTLA, "dev", "--memory", "-o", "json", *words],
        cwd=folder,
        env={**os.environ, "TMPDIR": str(folder)},
        start_new_session=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def broker_pids(dev: subprocess.Popen[str]) -> list[int]:
    return [it["pid"] for it in json.loads(dev.stdout.readline())["brokers"]]


@pytest.mark.parametrize(
    ("command", "code"),
    [(["sh", "-c", "exit 42"], 42), (["sh", "-c", "kill -9 $$"], 137), (["/missing"], 127)],
)
def test_the_exit_code_is_that_of_the_command(command: list[str], code: int) -> None:
    assert run("dev", "--memory", "--", *command).returncode == code


def test_the_command_has_standard_input_and_output_to_itself() -> None:
    assert ottla("dev", "--memory", "--", "cat", input="text") == "text"


def test_a_cluster_on_free_ports_is_complete_and_finds_its_data_again(tmp_path: Path) -> None:
    dev = ["dev", "--brokers=3", "--data", tmp_path / "data", "--", OTTLA, "--timeout=60s"]
    ottla(*dev, "produce", "t", "kept")
    assert ottla(*dev, "consume", "t", "-n", 1) == "kept\n"


@pytest.mark.parametrize("has_terminal", [False, True])
@pytest.mark.parametrize("sent", [signal.SIGKILL, signal.SIGTERM, None])
def test_nothing_is_left(tmp_path: Path, sent: int | None, has_terminal: bool) -> None:
    # `timeout` starts a process group of its own, and its parent exits at once.
    script = """sleep 600 & echo $$ $!
        (timeout 600 sh -c 'echo $$ $PPID; exec sleep 600' &); read line"""
    terminal = pty.openpty()[1] if has_terminal else None
    with start(tmp_path, "--faults", "--", "sh", "-c", script, terminal=terminal) as dev:
        pids = broker_pids(dev)
        pids += map(int, (dev.stdout.readline() + dev.stdout.readline()).split())
        assert len(pids) == 5 and list(tmp_path.iterdir())
        if sent:
            dev.send_signal(sent)
        else:
            dev.stdin.close()
        until(lambda: all(map(is_gone, pids)) and not list(tmp_path.iterdir()))


def test_a_paused_broker_ends_when_its_supervisor_is_killed(tmp_path: Path) -> None:
    with start(tmp_path, "--port=0", "--faults") as dev:
        ready = json.loads(dev.stdout.readline())
        ottla("faults", "--http", ready["http"], "pause", 1)
        pid = ready["brokers"][0]["pid"]
        assert ") T " in Path(f"/proc/{pid}/stat").read_text()
        dev.kill()
    until(lambda: is_gone(pid))


def test_a_daemon_survives(tmp_path: Path) -> None:
    script = "exec 3<&0; setsid sh -c 'echo; read line <&3; echo alive >&2' 2> said & exit"
    with start(tmp_path, "--", "sh", "-c", f"({script}) | head -n 1") as dev:
        assert dev.wait(PATIENCE) == 0
    until(lambda: (tmp_path / "said").read_text() == "alive\n")


def test_the_command_reads_the_terminal_while_its_input_is_a_pipe(tmp_path: Path) -> None:
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"7\n")
    dev = start(tmp_path, "--", "sh", "-c", "read code < /dev/tty; exit $code", terminal=terminal)
    try:
        assert dev.wait(PATIENCE) == 7
    finally:
        dev.kill()


def test_the_broker_serves_the_command_while_that_handles_a_signal(tmp_path: Path) -> None:
    script = """trap '"$0" produce t last && exit 9' TERM; echo; while :; do sleep 0.1; done"""
    with start(tmp_path, "--", "sh", "-c", script, OTTLA) as dev:
        assert broker_pids(dev) and dev.stdout.readline()
        dev.terminate()
        assert dev.wait(PATIENCE) == 9


@pytest.mark.parametrize("brokers", [1, 3])
def test_the_brokers_end_with_standard_input(tmp_path: Path, brokers: int) -> None:
    with start(tmp_path, "--port=0", f"--brokers={brokers}", "--exit-on-eof") as dev:
        pids = broker_pids(dev)
    assert dev.returncode == 0 and len(pids) == brokers and all(map(is_gone, pids))


@pytest.mark.parametrize(
    ("seed", "cause"),
    [
        ("topic: []", "unknown field `topic`"),
        ("topics: [{name: t, partitons: 2}]", "partitons"),
        ("topics: [{name: t, config: {retention: 1}}]", "retention"),
        ("schemas: [{subject: s, file: two.jsonl, type: avro}]", "two.jsonl"),
        ("records: [{topic: t, file: missing.txt}]", "missing.txt"),
        ("records: [{topic: t, file: two.jsonl}]", "input: lines"),
        ("records: [{topic: t, file: two.jsonl, input: json}]", "line 2"),
        ("records: [{topic: t, file: seed.yaml, bootstrap_server: x}]", "bootstrap_server"),
        ("records: [{topic: t, file: seed.yaml, key: +420}]", "quotes"),
        ("records: [{topic: t, file: seed.yaml, key: false}]", "quotes"),
        ("faults: [{api: Produce, error: NOPE}]", "NOPE"),
    ],
)
def test_a_wrong_seed_is_refused_before_the_command(tmp_path: Path, seed: str, cause: str) -> None:
    (tmp_path / "two.jsonl").write_text('{"value": "a"}\n{"value": \n')
    (tmp_path / "seed.yaml").write_text(seed)
    done = run("dev", "--memory", "--seed", tmp_path / "seed.yaml", "--", "echo", "ran")
    assert (done.returncode, done.stdout) == (2, "") and cause in done.stderr


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_seed_from_windows_is_loaded_before_its_rules(tmp_path: Path, encoding: str) -> None:
    seed = "records:\r\n- {topic: t, file: t.csv}\r\nfaults:\r\n- {api: Produce, error: 29}\r\n"
    (tmp_path / "seed.yaml").write_text(seed, encoding)
    (tmp_path / "t.csv").write_text("key;value\r\nk;Zürich\r\n", encoding)
    command = ["sh", "-c", '! "$0" produce t x && "$0" consume t -n 1', OTTLA]
    assert ottla("dev", "--memory", "--seed", tmp_path / "seed.yaml", "--", *command) == "Zürich\n"


def test_the_columns_of_a_tsv_file_are_separated_only_by_tabs(tmp_path: Path) -> None:
    (tmp_path / "seed.yaml").write_text("records: [{topic: t, file: t.tsv, key_column: id}]")
    (tmp_path / "t.tsv").write_text("id\tstreet, city, country\n1\ta, b, c\n")
    command = [OTTLA, "consume", "t", "-n", 1]
    value = ottla("dev", "--memory", "--seed", tmp_path / "seed.yaml", "--", *command)
    assert json.loads(value) == {"id": "1", "street, city, country": "a, b, c"}
