//! Errors in the form of Iceberg's REST API. Clients choose an exception by status and `type`.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;

use crate::problem::{Problem, error_response};
use crate::route::JSON;

pub(super) type Reply<T> = Result<T, Refusal>;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Refusal {
    error: Details,
}

#[derive(Serialize, JsonSchema)]
struct Details {
    message: String,
    #[serde(rename = "type")]
    kind: &'static str,
    code: u16,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, kind: &'static str, message: String) -> Refusal {
        let error = Details {
            message,
            kind,
            code: status.as_u16(),
        };
        Refusal { error }
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Refusal {
        let kind = match problem.status {
            401 => "NotAuthorizedException",
            403 => "ForbiddenException",
            429 | 503 => "ServiceUnavailableException",
            ..500 => "BadRequestException",
            _ => "InternalServerError",
        };
        let error = Details {
            message: format!("{}; {}", problem.detail, problem.hint),
            kind,
            code: problem.status,
        };
        Refusal { error }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.error.code);
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        error_response(status, JSON, &self)
    }
}
