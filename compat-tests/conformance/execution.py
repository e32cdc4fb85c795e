"""Fetches Kafka's test jars, compiles the stand-in, and runs each test class in its own JVM."""

import hashlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ["OTTLA_CACHE"]).resolve() / "conformance"
RUNNER = sorted(HERE.glob("*.java"))
SUITES = {
    "kafka_2.13": "core",
    "kafka-server": "server",
    "kafka-tools": "tools",
    "connect-runtime": "Connect",
}
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx2g"]
# A JVM is ended if it has not finished a method for this long.
SILENCE_MAX_S = 900
# A JVM reaches only its own loopback, has its files in memory, and takes its children with it.
ISOLATED = [
    *["setpriv", "--pdeathsig", "KILL", "unshare", "--map-root-user", "--net", "--uts", "--pid"],
    *["--kill-child", "--mount-proc", "sh", "-ec"],
    'ip link set lo up; hostname localhost; mount -t tmpfs tmpfs "$0"; cd "$0"; "$@"',
]


class Method(NamedTuple):
    suite: str
    java_class: str
    name: str

    def __str__(self) -> str:
        return f"{self.java_class.rpartition('.')[2]}.{self.name}"


class Result(NamedTuple):
    method: Method
    variant: str
    outcome: str
    detail: str

    @property
    def case(self) -> str:
        return f"{self.method}{self.variant}"


def cached(name: str, inputs: Iterable[Path], make: Callable[[Path], None]) -> Path:
    """Returns the folder that `make` fills, and makes it again when an input has changed."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in inputs)).hexdigest()
    folder = CACHE / f"{name}-{digest[:12]}"
    if not folder.exists():
        print(f"conformance: preparing the {name}", file=sys.stderr)
        with tempfile.TemporaryDirectory(dir=CACHE) as work:
            made = Path(work, name)
            made.mkdir()
            make(made)
            made.rename(folder)
    return folder


class Tests:
    """The jars, the runner and the stand-in."""

    def __init__(self) -> None:
        CACHE.mkdir(parents=True, exist_ok=True)
        pom = HERE / "pom.xml"
        sources = sorted(HERE.glob("standin/**/*.java"))
        self.jars = sorted(cached("jars", [pom], self.fetch).glob("*.jar"))
        self.runner = cached("runner", [pom, *RUNNER], self.make_runner)
        self.stand_in = cached("stand-in", [pom, *sources], lambda to: self.compile(sources, to))

    def class_path(self, *first: Path) -> list[str]:
        return ["-cp", ":".join(map(str, [*first, *self.jars]))]

    def fetch(self, to: Path) -> None:
        maven = ["mvn", "-q", "-B", "-f", str(HERE / "pom.xml"), "dependency:copy-dependencies"]
        # Maven sometimes loses a connection, and then continues where it stopped.
        if all(subprocess.call([*maven, f"-DoutputDirectory={to}"], stdout=2) for _ in range(3)):
            sys.exit("conformance: Maven failed three times")

    def compile(self, sources: list[Path], to: Path) -> None:
        javac = ["javac", "-proc:none", "-Xlint:all,-path,-classfile", "-Werror", "-d", str(to)]
        if subprocess.call([*javac, *self.class_path(), *sources]):
            sys.exit("conformance: the Java sources do not compile")

    def make_runner(self, to: Path) -> None:
        self.compile(RUNNER, to)
        subprocess.check_call(["java", "-cp", to, "conformance.StoredKeys", to])
        jars = [jar for jar in self.jars if jar.name.endswith("-test.jar") and suite_of(jar)]
        command = [*JAVA, *self.class_path(to), "conformance.Runner", "list", *map(str, jars)]
        (to / "methods.tsv").write_bytes(subprocess.check_output(command))

    def methods(self) -> list[Method]:
        rows = (line.split("\t") for line in (self.runner / "methods.tsv").read_text().splitlines())
        return sorted(Method(suite_of(Path(jar)), owner, name) for jar, owner, name in rows)


def suite_of(test_jar: Path) -> str:
    return SUITES.get(test_jar.name.rsplit("-", 2)[0], "")


class ClassRun:
    """The selected methods of one class, and the folder with their results and logs."""

    def __init__(self, methods: list[Method], on_kafka: bool) -> None:
        self.methods = {method.name: method for method in methods}
        self.java_class = methods[0].java_class
        self.on_kafka = on_kafka
        self.folder = CACHE / ("kafka" if on_kafka else "ottla") / self.java_class
        self.file = self.folder / "results.tsv"
        self.folder.mkdir(parents=True, exist_ok=True)
        self.file.touch()

    def rows(self) -> list[list[str]]:
        return [line.split("\t") for line in self.file.read_text().split("\n")[:-1]]

    def results(self) -> list[Result]:
        return [
            Result(self.methods[name], variant, outcome, detail)
            for name, variant, outcome, _seconds, detail in self.rows()
            if name in self.methods
        ]

    def forget(self, names: set[str]) -> None:
        kept = [row for row in self.rows() if row[0] not in names]
        self.file.write_text("".join("\t".join(row) + "\n" for row in kept))

    def adopt(self, binary_digest: str, keep_results: bool) -> bool:
        """Drops the results of other binaries, unless asked not to. Returns whether any remain."""
        stamp = self.folder / "binary.sha256"
        if stamp.exists() and stamp.read_text() == binary_digest:
            return False
        if not keep_results:
            self.file.write_text("")
        is_mixed = bool(self.rows())
        stamp.write_text("" if is_mixed else binary_digest)
        return is_mixed

    def pending(self) -> list[str]:
        return sorted(self.methods.keys() - {row[0] for row in self.rows()})

    def run(self, tests: Tests) -> None:
        """Runs the methods without a result. If the JVM ends early, each of the rest gets one."""
        self.run_jvm(tests, self.pending())
        for name in self.pending():
            self.run_jvm(tests, [name])
            if name in self.pending():
                with self.file.open("a") as file:
                    file.write(f"{name}\t\tcrash\t0\tthe JVM exited or hung; see jvm.log\n")

    def run_jvm(self, tests: Tests, names: list[str]) -> None:
        # Each JVM mounts a file system of its own here.
        work = CACHE / "work"
        work.mkdir(exist_ok=True)
        own = [tests.runner] if self.on_kafka else [tests.stand_in, tests.runner]
        command = [
            *[*ISOLATED, str(work), *JAVA, "-ea", *tests.class_path(*own)],
            f"-Djava.io.tmpdir={work}",
            f"-Dlog4j2.configurationFile={HERE / 'log4j2.properties'}",
            *["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"],
            *(f"-javaagent:{jar}" for jar in tests.jars if jar.name.startswith("mockito-core")),
            "--add-opens=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
            *["conformance.Runner", "run", str(self.folder), self.java_class, *names],
        ]
        # Ottla reads configuration keys from the environment.
        environment = {key: os.environ[key] for key in ("PATH", "OTTLA_BIN") if key in os.environ}
        environment["LC_ALL"] = "C.UTF-8"
        with (self.folder / "jvm.log").open("w") as log:
            jvm = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        while jvm.returncode is None:
            before = self.pending()
            try:
                jvm.wait(SILENCE_MAX_S)
            except subprocess.TimeoutExpired:
                if self.pending() == before:
                    jvm.kill()
