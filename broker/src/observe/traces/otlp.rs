//! Encodes spans as the body of an OTLP export request, defining only the protobuf messages that
//! this broker uses. `compat-tests/tests/monitoring.rs` decodes the result with OpenTelemetry's own
//! definitions.

use std::time::Instant;

use prost::Message;

use super::Span;

const KIND_INTERNAL: i32 = 1;
const KIND_SERVER: i32 = 2;
const STATUS_ERROR: i32 = 2;

pub fn text(key: &str, value: impl ToString) -> Attribute {
    let value = Value {
        text: Some(value.to_string()),
        number: None,
    };
    Attribute {
        key: key.to_owned(),
        value,
    }
}

pub(super) fn number(key: &str, value: i64) -> Attribute {
    let value = Value {
        text: None,
        number: Some(value),
    };
    Attribute {
        key: key.to_owned(),
        value,
    }
}

/// Encodes the spans. `attributes` identify the process that produced them, and `unix_nanos`
/// converts an instant to wall-clock time.
pub fn encode(
    attributes: Vec<Attribute>,
    spans: Vec<Span>,
    unix_nanos: impl Fn(Instant) -> u64,
) -> Vec<u8> {
    let spans = spans.into_iter().map(|span| WireSpan {
        trace_id: span.ids.trace.to_be_bytes().to_vec(),
        span_id: span.ids.span.to_be_bytes().to_vec(),
        parent_span_id: span.parent.map(|id| id.to_be_bytes().to_vec()),
        name: span.name.to_owned(),
        kind: span.parent.map_or(KIND_SERVER, |_| KIND_INTERNAL),
        began: unix_nanos(span.began),
        ended: unix_nanos(span.ended),
        attributes: span.attributes,
        links: Vec::from_iter(span.links.iter().map(|ids| Link {
            trace_id: ids.trace.to_be_bytes().to_vec(),
            span_id: ids.span.to_be_bytes().to_vec(),
        })),
        status: (!span.error.is_ok()).then(|| Status {
            message: span.error.name().to_owned(),
            code: STATUS_ERROR,
        }),
    });
    let resource_spans = ResourceSpans {
        resource: Resource { attributes },
        scope_spans: ScopeSpans {
            spans: spans.collect(),
        },
    };
    Export { resource_spans }.encode_to_vec()
}

#[derive(Message)]
struct Export {
    #[prost(message, required, tag = "1")]
    resource_spans: ResourceSpans,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, required, tag = "2")]
    scope_spans: ScopeSpans,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<Attribute>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<WireSpan>,
}

#[derive(Message)]
struct WireSpan {
    #[prost(bytes, tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes, tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes, optional, tag = "4")]
    parent_span_id: Option<Vec<u8>>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    began: u64,
    #[prost(fixed64, tag = "8")]
    ended: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<Attribute>,
    #[prost(message, repeated, tag = "13")]
    links: Vec<Link>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message)]
struct Link {
    #[prost(bytes, tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes, tag = "2")]
    span_id: Vec<u8>,
}

#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message)]
pub struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: Value,
}

#[derive(Message)]
struct Value {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(int64, optional, tag = "3")]
    number: Option<i64>,
}
