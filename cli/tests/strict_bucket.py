#!/usr/bin/env python3
"""A stand-in for S3 and for the services that give out its credentials, on loopback.

The bucket demands what one with Object Lock and enforced encryption does, and has no bulk delete.
The file `no-delete` takes away the right to delete. The program writes its plain and its TLS port
to `ports`, and each key to `keys`. It tells clients that a key expires within a second, but accepts
the key until the test removes it from that file, so a slow request does not fail.
"""

import base64
import hashlib
import json
import ssl
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

OBJECTS: dict[str, bytes] = {}
DATE = "Thu, 01 Jan 2026 00:00:00 GMT"


def new_credentials() -> dict[str, str]:
    key = uuid.uuid4().hex
    with Path("keys").open("a") as keys:
        print(key, file=keys)
    expiration = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
    return {"AccessKeyId": key, "SecretAccessKey": "s", "Expiration": expiration}


def listing(query: dict[str, str]) -> str:
    prefix, items = query.get("prefix", ""), {}
    for name, data in sorted(OBJECTS.copy().items()):
        if not name.startswith(prefix) or name <= query.get("start-after", ""):
            continue
        first, slash, _ = name.removeprefix(prefix).partition("/")
        if slash and "delimiter" in query:
            items[first] = f"<CommonPrefixes><Prefix>{prefix}{first}/</Prefix></CommonPrefixes>"
        else:
            about = f"<Size>{len(data)}</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
            items[name] = f"<Contents><Key>{name}</Key>{about}</Contents>"
    return f"<ListBucketResult>{''.join(sorted(items.values()))}</ListBucketResult>"


class Handler(BaseHTTPRequestHandler):
    def answer(self, status: int, body: bytes | str = b"", **headers: str) -> None:
        data = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for name, value in {"ETag": '"1"', "Last_Modified": DATE, **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def refuse(self, status: int, code: str, message: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>")

    def serve(self) -> None:
        url = urlsplit(self.path)
        query, name = dict(parse_qsl(url.query)), unquote(url.path).removeprefix("/b/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        authorization, token = self.headers.get("Authorization", ""), Path("token").read_text()
        key = authorization.partition("Credential=")[2].partition("/")[0]
        if url.path == "/container" and authorization == token:
            self.answer(200, json.dumps({**new_credentials(), "Token": "t"}))
        elif query.get("WebIdentityToken") == token:
            fields = {**new_credentials(), "SessionToken": "t"}
            text = "".join(f"<{tag}>{value}</{tag}>" for tag, value in fields.items())
            result = "AssumeRoleWithWebIdentityResult"
            self.answer(200, f"<R><{result}><Credentials>{text}</Credentials></{result}></R>")
        elif key not in Path("keys").read_text().split():
            self.refuse(403, "ExpiredToken", "The token has expired")
        elif "list-type" in query:
            self.answer(200, listing(query))
        else:
            self.serve_object(name, body)

    def serve_object(self, name: str, body: bytes) -> None:
        checksum = base64.b64encode(hashlib.sha256(body).digest()).decode()
        if self.command == "PUT" and self.headers["x-amz-server-side-encryption"] != "aws:kms":
            self.refuse(403, "AccessDenied", "The policy demands encryption")
        elif self.command == "PUT" and self.headers["x-amz-checksum-sha256"] != checksum:
            self.refuse(400, "InvalidRequest", "Object Lock needs Content-MD5 or a checksum")
        elif self.command == "PUT":
            OBJECTS[name] = body
            self.answer(200)
        elif self.command == "DELETE" and not Path("no-delete").exists():
            OBJECTS.pop(name, None)
            self.answer(204)
        elif self.command != "GET":
            self.refuse(403, "AccessDenied", "Not allowed")
        elif name not in OBJECTS:
            self.refuse(404, "NoSuchKey", "No such key")
        else:
            if name.endswith(".records") and Path("damage").exists():
                Path("damage").unlink()
                OBJECTS[name] = OBJECTS[name][:-1] + b"?"
            data = OBJECTS[name][: int(self.headers["Range"].partition("-")[2]) + 1]
            self.answer(206, data, Content_Range=f"bytes 0-{len(data) - 1}/{len(OBJECTS[name])}")

    def do_GET(self) -> None:
        self.serve()

    def do_PUT(self) -> None:
        self.serve()

    def do_POST(self) -> None:
        self.serve()

    def do_DELETE(self) -> None:
        self.serve()


def main() -> None:
    plain, secure = (ThreadingHTTPServer(("127.0.0.1", 0), Handler) for _ in range(2))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("sts.pem", "sts.key")
    secure.socket = context.wrap_socket(secure.socket, server_side=True)
    threading.Thread(target=secure.serve_forever, daemon=True).start()
    Path("ports").write_text(f"{plain.server_port} {secure.server_port}\n")
    plain.serve_forever()


if __name__ == "__main__":
    main()
