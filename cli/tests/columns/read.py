"""Compares the Parquet files of the three topics with the samples, in pyarrow and in DuckDB."""

from datetime import UTC, datetime

import duckdb
import pyarrow.parquet
import samples
from samples import Row


def with_pyarrow(path: str) -> list[Row]:
    return pyarrow.parquet.read_table(path).to_pylist(maps_as_pydicts="strict")


def with_duckdb(path: str) -> list[Row]:
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    result = database.execute("SELECT * FROM read_parquet(?)", [path])
    names = [column[0] for column in result.description]
    return [dict(zip(names, row)) for row in result.fetchall()]


TRACE = {"name": "trace", "name_bytes": None, "value": "t1", "value_bytes": None}
EXPECTED = {"avro": samples.AVRO_ROWS, "proto": samples.PROTO_ROWS, "json": samples.JSON_ROWS}
for read in (with_pyarrow, with_duckdb):
    for topic, expected in EXPECTED.items():
        for n, (row, wanted) in enumerate(zip(read(f"{topic}.parquet"), expected, strict=True)):
            assert row.pop("key") == ({"n": n} if topic == "avro" else f"k{n}")
            assert row.pop("_kafka_partition") == 0
            assert row.pop("_kafka_offset") == n + (topic == "avro")
            assert row.pop("_kafka_timestamp") == datetime.fromtimestamp(1, UTC)
            assert row.pop("_kafka_headers")[0] == TRACE
            assert row == {**dict.fromkeys(row), **wanted}, (read, row, wanted)
    [error] = read("avro.errors.parquet")
    assert (error["key"], error["value"]) == ("stray", "garbage")
    assert error["reason"] == "the value has no schema"

metadata = pyarrow.parquet.read_metadata("avro.parquet").metadata
assert (metadata[b"ottla.topic"], metadata[b"ottla.offsets"]) == (b"avro", b"0:4")
assert with_pyarrow("empty.parquet") == with_duckdb("empty.parquet") == []
