//! Errors as `{error_code, message}`, the only format that registry clients parse.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use ottla_registry::{Code, Error};

use crate::problem::{Problem, error_response};
use crate::route::JSON;

/// The response media types. The first is used unless the client accepts only another one.
pub(super) const MEDIA: &[&str] = &[
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    JSON,
];

pub(super) const FORBIDDEN: Code = Code(40301);

pub(super) type Reply = Result<Response, Refusal>;

pub(crate) struct Refusal(Error);

impl Refusal {
    pub(super) fn new(code: i32, message: impl Into<String>) -> Refusal {
        Refusal(Error::new(Code(code), message))
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Error {
        let Problem {
            status,
            detail,
            hint,
            ..
        } = problem;
        let code = if status == FORBIDDEN.status() {
            FORBIDDEN
        } else {
            Code(status.into())
        };
        match status {
            // The hints for these statuses refer to routes outside the registry.
            400 | 413 => Error::new(code, detail),
            _ => Error::new(code, format!("{detail}; {hint}")),
        }
    }
}

impl<T: Into<Error>> From<T> for Refusal {
    fn from(error: T) -> Refusal {
        Refusal(error.into())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status());
        error_response(
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            MEDIA[0],
            &self.0,
        )
    }
}
