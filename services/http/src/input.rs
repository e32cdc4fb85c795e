//! Extractors for the path, query and body of a request, with size limits. Invalid input becomes a
//! [`Problem`].

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Bytes, HttpBody as _, to_bytes};
use axum::extract::{self, FromRef, FromRequest, FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use ottla_client::error::Error;
use ottla_config::text::as_utf8;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::topic_name;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;

use crate::limits::BODY_BYTES_MAX;
use crate::problem::{Answer, Problem};
use crate::state::Node;

const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const NAME_BYTES_MAX: usize = 1024;

/// The validated path parameters.
pub(crate) struct Path<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Answer<Self> {
        let raw = RawPathParams::from_request_parts(parts, state).await;
        for (what, name) in &raw.map_err(|refused| Problem::usage(refused.body_text()))? {
            match what {
                "topic" => check_topic(name)?,
                _ => check_name(what, name)?,
            }
        }
        let path = extract::Path::from_request_parts(parts, state).await;
        Ok(Path(
            path.map_err(|refused| Problem::usage(refused.body_text()))?
                .0,
        ))
    }
}

pub(crate) fn check_topic(name: &str) -> Answer<()> {
    topic_name::validate(name).map_err(|why| {
        let code = ErrorCode::INVALID_TOPIC_EXCEPTION.0;
        let error = Error::broker("the topic's name", code, Some(&why.to_string()));
        error
            .hint("use up to 249 letters, digits, dots, dashes and underscores")
            .into()
    })
}

pub(crate) fn check_name(what: &str, name: &str) -> Answer<()> {
    // Kafka clients also create groups and transactions, with any id that the protocol can carry.
    let most = if matches!(what, "group" | "share_group" | "transaction") {
        i16::MAX as usize
    } else {
        NAME_BYTES_MAX
    };
    match name.len() {
        bytes if (1..=most).contains(&bytes) => Ok(()),
        bytes => Err(Problem::usage(format!(
            "{what} has {bytes} bytes, but must have 1 to {most}"
        ))),
    }
}

/// Returns the value of the parameter `what`, or an error if it is outside `range`.
pub(crate) fn within(what: &str, value: u32, range: RangeInclusive<u32>) -> Answer<u32> {
    if range.contains(&value) {
        return Ok(value);
    }
    let (least, most) = range.into_inner();
    let detail = format!("{what} is {value}, but must be between {least} and {most}");
    Err(Problem::usage(detail))
}

pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Answer<Self> {
        let query = extract::Query::try_from_uri(&parts.uri);
        Ok(Query(
            query
                .map_err(|refused| Problem::usage(refused.body_text()))?
                .0,
        ))
    }
}

/// A JSON body. The content type is ignored, because `curl -d` declares it as a form. An empty body
/// is treated as `{}`.
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Body<T>
where
    Arc<Node>: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Answer<Self> {
        let node = Arc::<Node>::from_ref(state);
        let body = Text::read(request.into_body(), BODY_BYTES_MAX, &node).await?;
        match body.utf8.trim_ascii() {
            [] => object(b"{}", "the body"),
            text => object(text, "the body"),
        }
        .map(Body)
    }
}

/// A body converted to UTF-8. It may have been sent with a byte order mark or as UTF-16.
pub(crate) struct Text {
    pub(crate) utf8: Vec<u8>,
    /// This body's share of the memory budget for large bodies.
    pub(crate) memory_permit: Option<OwnedSemaphorePermit>,
}

impl Text {
    pub(crate) async fn read(
        body: axum::body::Body,
        bytes_max: usize,
        node: &Node,
    ) -> Answer<Text> {
        let announced = body.size_hint().exact().unwrap_or(bytes_max as u64);
        let read = async {
            let memory_permit = match announced.min(bytes_max as u64) {
                small if small <= BODY_BYTES_MAX as u64 => None,
                large => Arc::clone(&node.large_bodies)
                    .acquire_many_owned(large as u32)
                    .await
                    .ok(),
            };
            (memory_permit, to_bytes(body, bytes_max).await)
        };
        let (memory_permit, bytes) =
            tokio::time::timeout(BODY_TIMEOUT, read)
                .await
                .map_err(|_| {
                    let detail = format!("the body was not read within {BODY_TIMEOUT:?}");
                    Problem::usage(detail)
                        .with_status(StatusCode::REQUEST_TIMEOUT, "send the request again")
                })?;
        // The only other possible cause is a broken connection, and then the response is never
        // read.
        let bytes: Bytes = bytes.map_err(|_| too_large(bytes_max))?;
        let utf8 = as_utf8(bytes.into());
        let utf8 =
            utf8.map_err(|why| Problem::usage(format!("the body is not valid text: {why}")))?;
        Ok(Text {
            utf8,
            memory_permit,
        })
    }
}

pub(crate) fn too_large(bytes_max: usize) -> Problem {
    let detail = format!("the body is larger than {bytes_max} bytes");
    Problem::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        "E1603",
        detail,
        "split the body into several requests",
    )
}

/// Parses a JSON object. serde alone would also accept an array, matching the fields by position.
pub(crate) fn object<'a, T: Deserialize<'a>>(json: &'a [u8], what: &str) -> Answer<T> {
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::usage(format!("{what} is not a JSON object")));
    }
    serde_json::from_slice(json).map_err(|why| Problem::usage(format!("{what} is invalid: {why}")))
}

/// Returns the `Accept` header: the media types that the client accepts.
pub(crate) fn accepted(headers: &HeaderMap) -> &str {
    let accept = headers.get(header::ACCEPT);
    accept
        .and_then(|types| types.to_str().ok())
        .unwrap_or_default()
}
