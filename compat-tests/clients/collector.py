"""Takes traces as OTLP over HTTP, and reads them with OpenTelemetry's own definitions.

Prints its port, then each span as a line of JSON.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status


def flat(resource: Resource, span: Span) -> dict[str, object]:
    attributes = [*resource.attributes, *span.attributes]
    return {
        "name": span.name,
        "kind": Span.SpanKind.Name(span.kind),
        "trace": span.trace_id.hex(),
        "span": span.span_id.hex(),
        "parent": span.parent_span_id.hex(),
        "began": span.start_time_unix_nano,
        "ended": span.end_time_unix_nano,
        "links": [f"{link.trace_id.hex()}-{link.span_id.hex()}" for link in span.links],
        "error": span.status.message if span.status.code == Status.STATUS_CODE_ERROR else None,
        **{one.key: getattr(one.value, one.value.WhichOneof("value")) for one in attributes},
    }


class Collector(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert self.path == "/v1/traces"
        assert self.headers["Content-Type"] == "application/x-protobuf"
        body = self.rfile.read(int(self.headers["Content-Length"]))
        for batch in ExportTraceServiceRequest.FromString(body).resource_spans:
            for scope in batch.scope_spans:
                for span in scope.spans:
                    print(json.dumps(flat(batch.resource, span)))
        sys.stdout.flush()
        self.send_response_only(200)
        self.send_header("Connection", "close")
        self.end_headers()


server = HTTPServer(("127.0.0.1", 0), Collector)
print(server.server_port, flush=True)
server.serve_forever()
