"""Runs docs/use/debezium.md as it is written, with this run's ports.

A query is repeated until it gives the table that follows it. The recipe cannot wait for a day, so
in a query `now()` becomes 24 hours after the moment before the last changes in PostgreSQL.
"""

import re
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from services import Broker, expect, until

sys.path.append(str(Path(__file__).parent.parent / "tables"))
from read_table import connect_to_duckdb

PAGE = Path(__file__).parents[3] / "docs/use/debezium.md"
STEP = re.compile(r"^```(\w+)\n(.*?)^```\n(?:\n((?:\|[^\n]*\n)+))?", re.MULTILINE | re.DOTALL)


def run_page(ottla: Broker, postgres: Callable[[str], str], replacements: dict[str, str]) -> None:
    replacements = replacements | {"http://localhost:8080": ottla.http}
    page = re.sub(
        "|".join(map(re.escape, replacements)),
        lambda found: replacements[found[0]],
        PAGE.read_text(),
    )
    duckdb, tomorrow, queries = connect_to_duckdb(), datetime.now(UTC), 0
    for language, text, table in STEP.findall(page):
        if language == "sh":
            function = f'ottla() {{ "$OTTLA_BIN" -b {ottla.address} "$@"; }}\n'
            subprocess.check_output(["bash", "-ec", function + text])
        elif text.startswith("-- PostgreSQL"):
            tomorrow = datetime.now(UTC) + timedelta(days=1)
            postgres(text)
        elif table:
            query(duckdb, text.replace("now()", f"TIMESTAMPTZ '{tomorrow}'"), table)
            queries += 1
        else:
            duckdb.execute(text)
    expect("the number of queries", queries, 4)


def query(duckdb: Any, text: str, table: str) -> None:
    from duckdb import Error

    head, _, *lines = table.splitlines()
    wanted = [line.strip("| ").split(" | ") for line in (head, *lines)]
    found: object = None

    def attempt() -> bool:
        nonlocal found
        try:
            result = duckdb.execute(text)
            rows = [[column[0] for column in result.description], *result.fetchall()]
            found = [["NULL" if cell is None else str(cell) for cell in row] for row in rows]
        except Error as error:
            # The table gets its columns with its first rows.
            found = error
        return found == wanted

    try:
        until(text, attempt)
    finally:
        expect(text, found, wanted)
