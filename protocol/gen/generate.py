#!/usr/bin/env python3
"""Writes the generated files of `protocol/src/` from Apache Kafka's message schemas.

With `--check` it writes nothing, and fails if a file differs from what it would write.
"""

import argparse
import subprocess
import sys
from pathlib import Path

import facts
import messages
import schemas
import shapes

SRC = Path(__file__).resolve().parent.parent / "src"


def formatted(text: str) -> str:
    command = ["rustfmt", "--edition", "2024"]
    done = subprocess.run(
        command, input=text, stdout=subprocess.PIPE, text=True, check=True, cwd=SRC
    )
    return done.stdout


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    is_check = parser.parse_args().check

    apis = schemas.load()
    texts = facts.files(apis) | shapes.files(apis) | messages.files(apis)
    wanted = {SRC / path: formatted(text) for path, text in texts.items()}
    outdated = [path for path in wanted if not path.exists() or path.read_text() != wanted[path]]
    obsolete = [path for path in SRC.glob("messages/newer/*.rs") if path not in wanted]
    if not is_check:
        for path in outdated:
            path.write_text(wanted[path])
        for path in obsolete:
            path.unlink()
    elif outdated or obsolete:
        names = ", ".join(str(path.relative_to(SRC)) for path in outdated + obsolete)
        sys.exit(f"Run protocol/gen/generate.py. These files differ from its output: {names}")


if __name__ == "__main__":
    main()
