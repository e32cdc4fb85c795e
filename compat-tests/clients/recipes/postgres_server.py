"""A PostgreSQL server with logical replication, from the programs in POSTGRES_BIN."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from services import free_port, running, until


@dataclass
class Postgres:
    programs: Path
    port: int

    def sql(self, database: str, text: str) -> str:
        command = [str(self.programs / "psql"), "-qXAt", "-v", "ON_ERROR_STOP=1", "-U", "postgres"]
        command += ["-h", "127.0.0.1", "-p", str(self.port), database]
        return subprocess.check_output(command, input=text, text=True).strip()


@contextmanager
def postgres(folder: Path) -> Iterator[Postgres]:
    server = Postgres(Path(os.environ["POSTGRES_BIN"]), free_port())
    data = folder / "postgres"
    data.mkdir()
    options: dict[str, Any] = {"cwd": data}
    # PostgreSQL refuses to run as root.
    if os.geteuid() == 0:
        folder.chmod(0o755)
        shutil.chown(data, "nobody")
        options["user"] = "nobody"
    initdb = [str(server.programs / "initdb"), "-U", "postgres", "-A", "trust", "--no-sync"]
    subprocess.check_output([*initdb, "-E", "UTF8", "--no-locale", str(data)], **options)
    command = [str(server.programs / "postgres"), "-D", str(data), "-p", str(server.port)]
    command += ["-h", "127.0.0.1", "-k", "", "-c", "wal_level=logical", "-c", "fsync=off"]
    command += ["-c", "timezone=UTC"]
    ready = [str(server.programs / "pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(server.port)]
    with running(command, folder / "postgres.log", **options):
        until("PostgreSQL", lambda: subprocess.call(ready) == 0)
        yield server
