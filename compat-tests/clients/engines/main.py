"""Fills the tables of one broker, and has engines read them: main.py ENGINE...

scripts/table-engines installs the engines and runs this.
"""

import importlib
import multiprocessing
import os
import sys
import tempfile
from pathlib import Path

import column_types
import histories
from checks import Report, check_table
from model import Table
from topic import metadata, summary

import services
from services import Broker, expect

ENGINE_TIME_LIMIT_S = 900
SCENARIOS = [
    column_types.scalars,
    column_types.nested,
    histories.empty,
    histories.errors,
    histories.updates_and_deletes,
    histories.migrated_state,
    histories.promoted_log,
    histories.struct_in_old_files,
    histories.by_day,
    histories.by_hour,
]


def metadata_sizes(broker: Broker, table: Table) -> dict[str, int]:
    found = metadata(broker, table.name)
    data, deletes = (int(summary(found).get(f"total-{of}-files", 0)) for of in ("data", "delete"))
    snapshots = len(found.get("snapshots", []))
    return {"snapshots": snapshots, "files": data + deletes, "data_files": data}


def check_layout(broker: Broker, table: Table) -> None:
    """Fails if a table lacks the shape that it is meant to put before the engines."""
    found = metadata(broker, table.name)
    (spec,) = (it for it in found["partition-specs"] if it["spec-id"] == found["default-spec-id"])
    transforms = [one["transform"] for one in spec["fields"]]
    expect("partitioning", transforms, table.partitioned_by)
    if table.needs_deletes:
        for total in ("total-data-files", "total-delete-files"):
            expect(f"{total} is above 1", int(summary(found)[total]) > 1, True)


def read_with(name: str, broker: Broker, tables: list[Table], folder: str) -> None:
    os.chdir(folder)
    report = Report(name)
    engine = importlib.import_module(f"with_{name}").Reader(f"{broker.http}/iceberg")
    for table in tables:
        check_table(report, engine, table, metadata_sizes(broker, table))
    print(f"{name}: {report.failures} of {report.checks} checks failed", flush=True)
    sys.exit(report.failures > 0)


def main(engines: list[str]) -> int:
    report = Report("table-engines")
    with tempfile.TemporaryDirectory() as folder, services.broker(Path(folder)) as broker:
        tables: list[Table] = []
        for scenario in SCENARIOS:
            with report.check(f"producing {scenario.__name__}"):
                tables += scenario(broker)
        for table in tables:
            with report.check(f"the layout of {table.name}"):
                check_layout(broker, table)
        # Each engine has its own process, so that the others still run if it crashes or hangs.
        for name in engines:
            process = multiprocessing.get_context("spawn").Process(
                target=read_with, args=(name, broker, tables, folder), daemon=True
            )
            process.start()
            process.join(ENGINE_TIME_LIMIT_S)
            with report.check(name):
                expect("ended in time", not process.is_alive(), True)
                expect("exit code", process.exitcode, 0)
            process.kill()
    return int(report.failures > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
