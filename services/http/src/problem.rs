//! Errors as `application/problem+json` (RFC 9457), with the cause, the next step, and Kafka's
//! error code.

use axum::Json;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_protocol::error::ErrorCode;
use ottla_state::{StateError, time_text};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) const PROBLEM_JSON: &str = "application/problem+json";
/// Makes a browser ask for a password.
const CHALLENGE: &str = r#"Basic realm="Ottla", charset="UTF-8""#;
/// The maximum length of a detail, which may quote the client's input.
const DETAIL_LETTERS_MAX: usize = 1_000;

pub(crate) type Answer<T> = Result<T, Problem>;

/// An error response.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Problem {
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'static str,
    pub(crate) status: u16,
    /// A stable error id. `ottla error ID` explains it.
    pub(crate) id: &'static str,
    /// What went wrong, and why.
    pub(crate) detail: Box<str>,
    /// What to do next.
    pub(crate) hint: Box<str>,
    /// The name of the Kafka error, if a broker rejected the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_error: Option<&'static str>,
    /// The numeric Kafka error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_code: Option<i16>,
    /// For status 410: the oldest cut that can be rebuilt.
    #[serde(skip_serializing_if = "Option::is_none")]
    oldest: Option<Box<Oldest>>,
}

/// The oldest cut. The fields are named after the query parameters that accept them.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct Oldest {
    at: String,
    offsets: String,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        id: &'static str,
        detail: impl AsRef<str>,
        hint: impl AsRef<str>,
    ) -> Problem {
        Problem {
            kind: "about:blank",
            title: status.canonical_reason().unwrap_or("Error"),
            status: status.as_u16(),
            id,
            detail: detail.as_ref().chars().take(DETAIL_LETTERS_MAX).collect(),
            hint: hint.as_ref().into(),
            kafka_error: None,
            kafka_code: None,
            oldest: None,
        }
    }

    /// The error for a malformed request.
    pub(crate) fn usage(detail: impl AsRef<str>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "E1001", detail, SEE_DOCS)
    }

    /// No route has this path.
    pub(crate) fn not_found(path: &str) -> Problem {
        let hint = if path.starts_with("/state/") && path.contains("/keys/") {
            "a slash in a key must be written as %2F"
        } else {
            SEE_ROUTES
        };
        let detail = format!("nothing is served at {path}");
        Problem::new(StatusCode::NOT_FOUND, "E1602", detail, hint)
    }

    /// The path exists, but not with this method.
    pub(crate) fn not_allowed(method: &Method, uri: &Uri) -> Problem {
        let detail = format!("{method} is not served at {}", uri.path());
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, "E1602", detail, SEE_ROUTES)
    }

    /// The error for a concurrency limit that has been reached.
    pub(crate) fn busy(detail: impl AsRef<str>) -> Problem {
        let hint = "try again later, ask another broker, or use a Kafka client";
        Problem::new(StatusCode::TOO_MANY_REQUESTS, "E1605", detail, hint)
    }

    /// The error for a request whose handler panicked or ended without a response.
    pub(crate) fn internal() -> Problem {
        let detail = "the request failed with an internal error; it may have been carried out";
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "E1200",
            detail,
            "see the broker's log for details",
        )
    }

    /// Returns the same error with a different status and hint.
    pub(crate) fn with_status(self, status: StatusCode, hint: &str) -> Problem {
        Problem {
            kafka_error: self.kafka_error,
            kafka_code: self.kafka_code,
            ..Problem::new(status, self.id, self.detail, hint)
        }
    }
}

const SEE_DOCS: &str = "GET /docs shows the parameters of each route";
const SEE_ROUTES: &str =
    "GET /docs shows the routes; probes and scrapers should use /ready and /metrics";

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let (status, hint) = status_and_hint(&error);
        // Hints that mention commands or their options apply only to the command line.
        let own = error.hint.as_deref();
        let own = own.filter(|own| {
            !own.contains("--") && !own.contains("`ottla") && error.reason != Reason::UserExists
        });
        let detail = error.summary();
        Problem {
            kafka_error: error.code.map(ErrorCode::name),
            kafka_code: error.code.map(ErrorCode::code),
            ..Problem::new(status, error.reason.id(), detail, own.unwrap_or(hint))
        }
    }
}

impl From<StateError> for Problem {
    fn from(error: StateError) -> Problem {
        let window = match &error {
            StateError::OutsideWindow { window, .. } => Some(window),
            StateError::NotArchived { lack, .. } => lack.window.as_ref(),
            _ => return Error::from(error).into(),
        };
        let oldest = window.map(|window| Oldest {
            at: time_text(window.from_ms),
            offsets: window.from.to_string(),
        });
        let Problem {
            id, detail, hint, ..
        } = Error::from(error).into();
        Problem {
            oldest: oldest.map(Box::new),
            ..Problem::new(StatusCode::GONE, id, detail, hint)
        }
    }
}

fn status_and_hint(error: &Error) -> (StatusCode, &'static str) {
    use ErrorCode as E;
    use StatusCode as S;
    let code = error.code.unwrap_or(E::NONE);
    match (code, error.kind) {
        (E::MESSAGE_TOO_LARGE | E::RECORD_LIST_TOO_LARGE, _) => (
            S::PAYLOAD_TOO_LARGE,
            "send a smaller record, or raise the topic's max.message.bytes",
        ),
        (E::INVALID_RECORD | E::INVALID_TIMESTAMP, _) => (
            S::BAD_REQUEST,
            "correct the record; GET /admin/topics/{topic}/config shows the topic's rules",
        ),
        (E::TOPIC_ALREADY_EXISTS, _) => (S::CONFLICT, "use that topic, or choose another name"),
        (E::PRODUCER_FENCED | E::INVALID_PRODUCER_EPOCH | E::INVALID_TXN_STATE, _) => (
            S::CONFLICT,
            "send the request again; concurrent requests need different transaction ids",
        ),
        (E::GROUP_ID_NOT_FOUND, _) => (S::NOT_FOUND, "GET /admin/consumer-groups lists the groups"),
        _ if error.reason == Reason::UnknownNode => {
            (S::NOT_FOUND, "GET /api/v1/cluster lists the brokers")
        }
        _ if error.reason == Reason::NodeChangeRefused => {
            (S::CONFLICT, "remove the cause, and try again")
        }
        _ if error.reason == Reason::UnknownTransaction => (
            S::NOT_FOUND,
            "GET /admin/transactions lists the open transactions",
        ),
        _ if error.reason == Reason::UserExists => (
            S::CONFLICT,
            "choose another name, or replace the user's password",
        ),
        _ if error.reason == Reason::UnknownSecurityEntry => {
            (S::NOT_FOUND, "GET /admin/users lists the users")
        }
        _ if error.reason == Reason::RecordNotAcquired => (
            S::CONFLICT,
            "acknowledge or renew a record before its lock expires",
        ),
        _ if error.reason == Reason::EventsRemoved => {
            (S::GONE, "partial=true folds the remaining events")
        }
        _ if error.reason == Reason::InvalidEvent => (
            S::UNPROCESSABLE_ENTITY,
            "GET /state/{topic}/keys/{key}/history shows the record; choose an earlier cut or \
             other keys",
        ),
        _ if error.reason == Reason::CutOutsideWindow => (
            S::GONE,
            "GET /state/{topic}/window shows the available cuts",
        ),
        _ if error.reason == Reason::KeyAbsent => {
            (S::NOT_FOUND, "GET /state/{topic} lists the keys")
        }
        _ if error.reason == Reason::KeyWrittenSincePlan => (
            S::CONFLICT,
            "an undo with \"live\": true succeeds while the topic is being written",
        ),
        _ if error.reason == Reason::WriterUnknown => (
            S::GONE,
            "an undo with \"live\" or \"partial\" corrects the keys whose writers are known",
        ),
        _ if error.reason == Reason::PlanChanged => (S::CONFLICT, "preview the undo again"),
        _ if error.reason == Reason::TooFewPartitions => (S::CONFLICT, "add partitions first"),
        (E::POLICY_VIOLATION, _) => (
            S::CONFLICT,
            "only the records of a topic whose cleanup.policy has \"delete\" can be deleted",
        ),
        (_, ErrorKind::NotFound) => (S::NOT_FOUND, "GET /admin/topics lists the topics"),
        (_, ErrorKind::Conflict) => (S::CONFLICT, "stop the group's consumers first"),
        (E::REBALANCE_IN_PROGRESS | E::ILLEGAL_GENERATION | E::UNKNOWN_MEMBER_ID, _) => (
            S::CONFLICT,
            "consume again: uncommitted records are delivered again",
        ),
        (E::THROTTLING_QUOTA_EXCEEDED, _) => (S::TOO_MANY_REQUESTS, "try again later"),
        // The HTTP user has logged in already, so this is the broker's own login.
        _ if error.reason == Reason::LoginFailed => (
            S::SERVICE_UNAVAILABLE,
            "try again; see the brokers' logs for details",
        ),
        (_, ErrorKind::AccessDenied) => (S::FORBIDDEN, "ask the cluster's operator"),
        (_, kind) if kind == ErrorKind::Unavailable || code.retriable() => (
            S::SERVICE_UNAVAILABLE,
            "try again; GET /api/v1/cluster shows what is wrong",
        ),
        (E::NONE | E::UNKNOWN_SERVER_ERROR | E::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorKind::Other) => {
            (
                S::BAD_GATEWAY,
                "try again; see the brokers' logs for details",
            )
        }
        _ => (S::BAD_REQUEST, SEE_DOCS),
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).expect("the number came from a StatusCode");
        error_response(status, PROBLEM_JSON, &self)
    }
}

/// Builds an error response, with the header (`WWW-Authenticate` or `Retry-After`) that the status
/// calls for.
pub(crate) fn error_response(
    status: StatusCode,
    media: &'static str,
    body: &impl Serialize,
) -> Response {
    let advice = match status {
        StatusCode::UNAUTHORIZED => Some([(header::WWW_AUTHENTICATE, CHALLENGE)]),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
            Some([(header::RETRY_AFTER, "1")])
        }
        _ => None,
    };
    (status, advice, [(header::CONTENT_TYPE, media)], Json(body)).into_response()
}
