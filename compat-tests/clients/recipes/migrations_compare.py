"""Compares an Iceberg table with `SELECT *`, and judges the differences."""

import json
from collections.abc import Callable
from datetime import date, datetime
from decimal import Decimal
from typing import Any

from migrations_table import Table
from postgres_server import Postgres
from three_brokers import Cluster

from services import expect, http

Row = dict[str, Any]
# For each column that differs, and each key: the cells of PostgreSQL and of the table.
Differences = dict[str, dict[int, tuple[Any, Any]]]

INFINITE = ("infinity", "-infinity")
# From PostgreSQL's JSON to the value that the table must have.
FROM_JSON: dict[str, Callable[[Any], object]] = {
    "date": date.fromisoformat,
    "timestamp": datetime.fromisoformat,
    "timestamptz": datetime.fromisoformat,
    "time": lambda text: f"{text[:8]}.{text[9:]:0<6}",
    "bytea": lambda text: bytes.fromhex(text[2:]),
    "jsonb": json.dumps,
}


def source_rows(database: Postgres, table: Table) -> list[Row]:
    text = database.sql(table.database, f"select json_agg(t order by id) from {table.name} t")
    rows: list[Row] = json.loads(text, parse_float=Decimal)
    for row in rows:
        for column in table.columns:
            if column.type in FROM_JSON and row[column.name] not in (None, *INFINITE):
                row[column.name] = FROM_JSON[column.type](row[column.name])
    return rows


def cell(scalar: Any) -> object:
    try:
        return scalar.as_py()
    except OverflowError, ValueError:
        return f"{scalar.type} {scalar.value}"


def table_rows(cluster: Cluster, topic: str) -> list[Row]:
    """The rows of a snapshot that has all of the topic's records."""
    partitions = cluster.ottla("topic", "describe", topic)
    ends = ",".join(f"{one['partition']}:{one['end_offset']}" for one in partitions)
    table = cluster.table(topic)
    snapshot = table.current_snapshot()
    expect("the snapshot's cut", snapshot and snapshot.summary["ottla.cut"], ends)
    data = table.scan().to_arrow()
    names = [name for name in data.column_names if name != "key" and not name.startswith("_")]
    rows: list[Row] = [{name: cell(data[name][n]) for name in names} for n in range(len(data))]
    return sorted(rows, key=lambda row: row.get("id") or 0)


def differences(wanted: list[Row], found: list[Row]) -> Differences:
    """Nothing excuses a missing or surplus row or column."""
    expect("the keys", [row.get("id") for row in found], [row["id"] for row in wanted])
    expect("the columns", sorted(found[0]), sorted(wanted[0]))
    result: Differences = {}
    for theirs, ours in zip(wanted, found, strict=True):
        for name in theirs:
            if theirs[name] != ours[name]:
                result.setdefault(name, {})[theirs["id"]] = theirs[name], ours[name]
    return result


def single(result: Any) -> Any:
    return result[0] if isinstance(result, list) else result


def compare(cluster: Cluster, database: Postgres, table: Table) -> Differences:
    """Returns the differences, after checking that each is unavoidable and that Ottla names it."""
    rows = table_rows(cluster, table.topic)
    found = differences(source_rows(database, table), rows)
    described = single(cluster.ottla("table", "describe", table.topic))
    named = {name.strip() for name in (described.get("uncertain_columns") or "").split(",")}
    faults = []
    for column, cells in found.items():
        excuse = table.excuses.get(column)
        for key, (theirs, ours) in cells.items():
            where = f"{column} of row {key} is {ours!r:.70}, not {theirs!r:.70}"
            if not excuse or key not in excuse.keys:
                faults.append(where)
            elif column not in named:
                faults.append(f"{where}, and describe does not name it ({excuse.cause})")
            elif theirs in INFINITE and ours is not None:
                faults.append(f"{where} or NULL")
    assert not faults, "\n".join([f"{len(faults)} wrong cells:", *faults[:12]])
    expect("the number of errors", described["errors"], 0)
    verified = single(cluster.ottla("table", "verify", table.topic))
    # Nothing is compared if the last event of every row has a placeholder.
    sound = ["equal", "equal where compared", "nothing compared"]
    # The events of an unstated default look like those of any added column, which is only named.
    is_evident = any(table.excuses[column].cause != "unstated default" for column in found)
    verdicts = ["may differ"] if is_evident else ["may differ", *sound]
    assert verified["verdict"] in verdicts, f"{list(found)} differ, and verify says {verified}"
    if found:
        health = cluster.run("cluster", "health").stderr
        assert "tables_may_differ" in health, f"health has no remark: {health}"
        # The command prints only the first five topics of each broker.
        problems = http(f"{cluster.addresses.http}/api/v1/cluster")["problems"]
        names = [name for one in problems if one["id"] == "tables_may_differ" for name in one["of"]]
        remark = " ".join(name for name in names if name.startswith(f"{table.topic}:"))
        for column in found:
            assert column in remark, f"health does not name {column}: {names}"
    return found
