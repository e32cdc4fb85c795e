"""Reads Iceberg tables with pyiceberg or DuckDB: read_table.py pyiceberg | duckdb

Each line of standard input is a request in JSON, and gets one line: {"rows": [...]} or
{"error": "..."}. ReadTable.java does the same with Iceberg's Java library. A request has:

    metadata        the location of a metadata file or of a table's folder; or
    catalog, table  the URL of a REST catalog, and a table of its namespace `ottla`
    snapshot        the id of a snapshot, if not the current one
    token           a bearer token for the catalog; or
    login           [user, password] for the catalog
    s3              [endpoint, access key, secret]

Bytes are printed as hexadecimal digits, a date as days, and times as microseconds.
"""

import base64
import json
import os
import sys
from datetime import UTC, date, datetime, time, timedelta
from pathlib import Path
from typing import Any

Request = dict[str, Any]
Rows = list[dict[str, Any]]
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
REGION = "us-east-1"


def with_pyiceberg(request: Request) -> Rows:
    from pyiceberg.catalog.rest import RestCatalog
    from pyiceberg.table import StaticTable

    properties: dict[str, Any] = {}
    if "s3" in request:
        names = ["s3.endpoint", "s3.access-key-id", "s3.secret-access-key", "s3.region"]
        properties = dict(zip(names, [*request["s3"], REGION], strict=True))
    if "token" in request:
        properties["token"] = request["token"]
    if "login" in request:
        user, password = request["login"]
        properties["auth"] = {"type": "basic", "basic": {"username": user, "password": password}}
    if "metadata" in request:
        table = StaticTable.from_metadata(request["metadata"], properties)
    else:
        catalog = RestCatalog("ottla", uri=request["catalog"], **properties)
        name = ("ottla", request["table"])
        table = catalog.load_table(name)
        if name not in catalog.list_tables("ottla") or not catalog.table_exists(name):
            raise LookupError("the catalog does not list the table")
    rows = table.scan(snapshot_id=request.get("snapshot")).to_arrow()
    return rows.to_pylist(maps_as_pydicts="strict")


def connect_to_duckdb() -> Any:
    """DuckDB with the extensions from PyPI, so that it downloads nothing."""
    import duckdb

    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    packages = Path(duckdb.__file__).parent.parent
    for name in ("avro", "httpfs", "iceberg"):
        (file,) = packages.glob(f"duckdb_extension_{name}/extensions/*/{name}.duckdb_extension")
        connection.load_extension(str(file))
    return connection


def with_duckdb(request: Request, connection: Any) -> Rows:
    connection.execute("DETACH DATABASE IF EXISTS kafka")
    if "s3" in request:
        endpoint, key, secret = request["s3"]
        connection.execute(
            f"""CREATE OR REPLACE SECRET store (TYPE s3, KEY_ID '{key}', SECRET '{secret}',
                ENDPOINT '{endpoint.removeprefix("http://")}', REGION '{REGION}',
                URL_STYLE 'path', USE_SSL false)"""
        )
    snapshot = request.get("snapshot")
    if "metadata" in request:
        at = f", snapshot_from_id = {snapshot}" if snapshot else ""
        source = f"iceberg_scan('{request['metadata']}'{at})"
    else:
        login = "AUTHORIZATION_TYPE 'none'"
        if "token" in request:
            login = f"TOKEN '{request['token']}'"
        if "login" in request:
            pair = base64.b64encode(":".join(request["login"]).encode()).decode()
            login += f", EXTRA_HTTP_HEADERS MAP {{'Authorization': 'Basic {pair}'}}"
        connection.execute(
            f"ATTACH '' AS kafka (TYPE iceberg, ENDPOINT '{request['catalog']}', {login})"
        )
        at = f" AT (VERSION => {snapshot})" if snapshot else ""
        source = f'kafka.ottla."{request["table"]}"{at}'
    result = connection.execute(f"SELECT * FROM {source}")
    names = [column[0] for column in result.description]
    return [dict(zip(names, row, strict=True)) for row in result.fetchall()]


def as_json(value: object) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, time):
        value = datetime.combine(EPOCH, value)
    if isinstance(value, datetime):
        return (value.replace(tzinfo=value.tzinfo or UTC) - EPOCH) // timedelta(microseconds=1)
    if isinstance(value, date):
        return (value - EPOCH.date()).days
    return str(value)


def main(reader: str) -> None:
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    duckdb = {"duckdb": connect_to_duckdb, "pyiceberg": lambda: None}[reader]()
    for line in sys.stdin:
        request = json.loads(line)
        try:
            answer: object = {
                "rows": with_duckdb(request, duckdb) if duckdb else with_pyiceberg(request)
            }
        except Exception as error:  # noqa: BLE001 (the test judges each error)
            answer = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(answer, default=as_json), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
