#!/usr/bin/env python3
"""Packs a binary and the pytest plug-in as a wheel, and prints its path. scripts/package runs it.

usage: build_wheel.py VERSION PLATFORM_TAG FOLDER BINARY LICENCE...
"""

import base64
import hashlib
import os
import stat
import sys
import zipfile
from pathlib import Path

METADATA = """\
Metadata-Version: 2.1
Name: ottla
Version: {version}
Summary: A broker that speaks Kafka's protocol, with pytest fixtures
License: Apache-2.0
Requires-Python: >=3.14
Classifier: Framework :: Pytest
Classifier: Typing :: Typed
"""
WHEEL = """\
Wheel-Version: 1.0
Generator: ottla
Root-Is-Purelib: false
Tag: {tag}
"""


def record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
    return f"{name},sha256={digest.decode()},{len(content)}\n"


def build(version: str, platform: str, folder: str, binary: str, *licences: str) -> Path:
    tag = f"py3-none-{platform}"
    info = f"ottla-{version}.dist-info"
    program = f"ottla-{version}.data/scripts/ottla"
    files = {program: Path(binary).read_bytes()}
    for source in sorted((Path(__file__).parent / "pytest_ottla").iterdir()):
        if source.suffix in (".py", ".typed"):
            files[f"pytest_ottla/{source.name}"] = source.read_bytes()
    for licence in map(Path, licences):
        files[f"{info}/licenses/{licence.name}"] = licence.read_bytes()
    files[f"{info}/METADATA"] = METADATA.format(version=version).encode()
    files[f"{info}/WHEEL"] = WHEEL.format(tag=tag).encode()
    files[f"{info}/entry_points.txt"] = b"[pytest11]\nottla = pytest_ottla.plugin\n"
    record = "".join(record_line(name, content) for name, content in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    path = Path(folder, f"ottla-{version}-{tag}.whl")
    level = int(os.environ.get("OTTLA_WHEEL_COMPRESSION", "9"))
    with zipfile.ZipFile(path, "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (stat.S_IFREG | (0o755 if name == program else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, level)
    return path


if __name__ == "__main__":
    print(build(*sys.argv[1:]))
