"""A mock of Google Cloud Storage's XML API with the bucket `backups`. It prints its port.

It also serves S3's clients, whose requests have the same form. The first COUNT requests for an
object named `fail_STATUS_CODE_COUNT` fail. The object `encryption` has the encryption headers of
the last write. Objects below a folder `once` cannot be replaced or deleted. Those below `oss` are
sent whole if a range ends beyond them.
"""

import collections
import http.server
import threading
import urllib.parse
from email.message import Message

Answer = tuple[int, bytes, dict[str, str]]
PAGE_NAMES = 100
objects: dict[str, bytes] = {}
requests: collections.Counter[str] = collections.Counter()
lock = threading.Lock()


def error(status: int, code: str) -> Answer:
    return status, f"<Error><Code>{code}</Code><Message>no</Message></Error>".encode(), {}


def listing(query: dict[str, str]) -> Answer:
    prefix = query.get("prefix", "")
    found = {key for key in objects if key.startswith(prefix)}
    if "delimiter" in query:
        found = {prefix + "".join(key[len(prefix) :].partition("/")[:2]) for key in found}
    token = query.get("continuation-token", "")
    names = sorted(it for it in found if it > token and it >= query.get("start-after", ""))
    page = names[:PAGE_NAMES]
    rows = [
        f"<Contents><Key>{name}</Key><Size>{len(objects[name])}</Size>"
        "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        for name in page
        if name in objects
    ]
    rows += [
        f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"
        for name in page
        if name not in objects
    ]
    if len(names) > PAGE_NAMES:
        rows.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
    return 200, f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode(), {}


def answer(method: str, target: str, headers: Message, body: bytes) -> Answer:
    url = urllib.parse.urlsplit(target)
    bucket, _, key = urllib.parse.unquote(url.path)[1:].partition("/")
    login = headers.get("Authorization", "")
    is_s3 = login.startswith("AWS4-HMAC-SHA256 ")
    if not is_s3 and login != "Bearer test-token":
        return error(401, "AuthenticationRequired")
    if bucket != "backups":
        return error(404, "NoSuchBucket")
    if not key:
        return listing(dict(urllib.parse.parse_qsl(url.query)))
    if "/fail_" in key:
        status, code, count = key.split("_")[-3:]
        requests[key] += 1
        if requests[key] <= int(count):
            return error(int(status), code)
    if method == "PUT":
        condition = ("If-None-Match", "*") if is_s3 else ("x-goog-if-generation-match", "0")
        if headers.get(condition[0]) == condition[1] and key in objects:
            return error(412, "PreconditionFailed")
        if "/once/" in key and key in objects:
            return error(403, "AccessDenied")
        objects[key] = body
        if is_s3:
            names = [f"x-amz-server-side-encryption{end}" for end in ("", "-aws-kms-key-id")]
            objects["a/encryption"] = " ".join(headers.get(it, "none") for it in names).encode()
        return 200, b"", {}
    if key not in objects:
        return error(404, "NoSuchKey")
    if method == "DELETE":
        if "/once/" in key:
            return error(403, "AccessDenied")
        del objects[key]
        return 204, b"", {}
    data = objects[key]
    if "Range" not in headers:
        return 200, data, {}
    first, last = map(int, headers["Range"].removeprefix("bytes=").split("-"))
    if "/oss/" in key and last >= len(data):
        return 200, data, {}
    if first >= len(data):
        return error(416, "InvalidRange")
    last = min(last, len(data) - 1)
    return 206, data[first : last + 1], {"Content-Range": f"bytes {first}-{last}/{len(data)}"}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with lock:
            status, body, headers = answer(self.command, self.path, self.headers, body)
        self.send_response(status)
        headers |= {"Content-Length": str(len(body)), "ETag": '"1"'}
        headers |= {"Last-Modified": self.date_time_string(0)}
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = serve

    def log_message(self, format: str, *args: object) -> None:
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 256


server = Server(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
