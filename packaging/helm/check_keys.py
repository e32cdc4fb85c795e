"""Checks that the broker accepts and uses every key that the chart renders. It starts no broker."""

import json
import os
import tempfile
import unittest
from pathlib import Path

from chart import ADDITIONS, TLS, VALID, render, run


class Keys(unittest.TestCase):
    def test_the_broker_uses_every_rendered_key(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        key, certificate = folder / "tls.key", folder / "tls.crt"
        request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=ottla"]
        run("openssl", *request, "-keyout", key, "-out", certificate)
        (folder / "ca.crt").write_text(certificate.read_text())
        (folder / "both.pem").write_text(key.read_text() + certificate.read_text())
        file = folder / "server.properties"
        for values in [*VALID, TLS | ADDITIONS]:
            text = render(values)["ConfigMap"]["data"]["server.properties"]
            text += "node.id=0\nprocess.roles=broker,controller\n"
            file.write_text(text.replace("/etc/ottla/tls", str(folder)))
            report = run(os.environ["OTTLA_BIN"], "config", "check", file, "-o", "ndjson")
            rows = {row["key"]: row for row in map(json.loads, report.splitlines())}
            self.assertEqual([row for row in rows.values() if row["verdict"] != "used"], [])
            for name, value in values.get("config", {}).items():
                if isinstance(value, str):
                    self.assertEqual(rows[name]["value"], value)


if __name__ == "__main__":
    unittest.main()
