"""SeaweedFS, from WEED_BIN, as an S3 server with one bucket."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from services import free_port, running, until

BUCKET, REGION = "tables", "us-east-1"
ACCESS_KEY, SECRET = "recipes", "secret-of-the-test-bucket"


def use_test_credentials() -> None:
    """Keeps this process and its children away from the user's own AWS account."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(
        AWS_ACCESS_KEY_ID=ACCESS_KEY,
        AWS_SECRET_ACCESS_KEY=SECRET,
        AWS_REGION=REGION,
        AWS_EC2_METADATA_DISABLED="true",
        no_proxy="127.0.0.1",
        NO_PROXY="127.0.0.1",
    )


def put(url: str, body: str) -> bool:
    command = ["curl", "-sf", "--aws-sigv4", f"aws:amz:{REGION}:s3", "-u", f"{ACCESS_KEY}:{SECRET}"]
    command += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-H", "content-type: text/plain"]
    return subprocess.call([*command, "-X", "PUT", "-d", body, url]) == 0


@contextmanager
def s3_server(folder: Path) -> Iterator[str]:
    """Yields the endpoint."""
    data, port = folder / "s3", free_port()
    data.mkdir()
    user = {
        "name": ACCESS_KEY,
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET}],
        "actions": ["Admin", "Read", "Write", "List"],
    }
    (data / "users.json").write_text(json.dumps({"identities": [user]}))
    flags = f"""
        -logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false
        -master.peers=none -master.volumeSizeLimitMB=256 -volume.max=32 -volume.minFreeSpace=1MiB
        -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock
        -s3.config=users.json -s3.port.iceberg=0 -s3.port={port}
    """.split()
    flags += [f"-{part}.port={free_port()}" for part in ("master", "volume", "filer")]
    grpc = {part: free_port() for part in ("master", "volume", "filer", "s3")}
    flags += [f"-{part}.port.grpc={number}" for part, number in grpc.items()]
    endpoint = f"http://127.0.0.1:{port}"
    try:
        with running(
            [os.environ["WEED_BIN"], *flags], folder / "s3.log", grace_s=0, cwd=data, env={}
        ):
            until("the bucket", lambda: put(f"{endpoint}/{BUCKET}", ""))
            until("the first object", lambda: put(f"{endpoint}/{BUCKET}/ready", "yes"))
            yield endpoint
    finally:
        # No flag moves these files into the folder.
        for part, number in grpc.items():
            Path(f"/tmp/seaweedfs-{part}-grpc-{number}.sock").unlink(missing_ok=True)
