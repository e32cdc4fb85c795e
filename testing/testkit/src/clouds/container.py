"""Creates the container `backups` in Azurite. Takes the port, the account and its key."""

import base64
import email.utils
import hmac
import http.client
import sys

port, account, key = sys.argv[1:]
headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
# A signature covers eleven standard headers, of which this request has none.
signed = ["PUT"] + [""] * 11 + [f"{name}:{value}" for name, value in headers.items()]
signed += [f"/{account}/{account}/backups", "restype:container"]
signature = hmac.digest(base64.b64decode(key), "\n".join(signed).encode(), "sha256")
headers["Authorization"] = f"SharedKey {account}:{base64.b64encode(signature).decode()}"
connection = http.client.HTTPConnection("127.0.0.1", int(port))
connection.request("PUT", f"/{account}/backups?restype=container", headers=headers)
status = connection.getresponse().status
sys.exit(0 if status in (201, 409) else f"Azurite answers {status}")
