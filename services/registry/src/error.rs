//! The registry's errors. They have the codes of Confluent's registry, and their messages begin
//! with its phrases, because clients and their tests compare both.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An error code: an HTTP status, usually followed by two more digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Code(pub i32);

impl Code {
    pub const SUBJECT_NOT_FOUND: Code = Code(40401);
    pub const VERSION_NOT_FOUND: Code = Code(40402);
    pub const SCHEMA_NOT_FOUND: Code = Code(40403);
    pub const SUBJECT_SOFT_DELETED: Code = Code(40404);
    pub const SUBJECT_NOT_SOFT_DELETED: Code = Code(40405);
    pub const VERSION_SOFT_DELETED: Code = Code(40406);
    pub const VERSION_NOT_SOFT_DELETED: Code = Code(40407);
    pub const NO_SUBJECT_CONFIG: Code = Code(40408);
    pub const NO_SUBJECT_MODE: Code = Code(40409);
    pub const INCOMPATIBLE: Code = Code(409);
    pub const INVALID_SCHEMA: Code = Code(42201);
    pub const INVALID_VERSION: Code = Code(42202);
    pub const INVALID_LEVEL: Code = Code(42203);
    pub const INVALID_MODE: Code = Code(42204);
    pub const NOT_PERMITTED: Code = Code(42205);
    pub const REFERENCE_EXISTS: Code = Code(42206);
    pub const ID_MISMATCH: Code = Code(42207);
    pub const INVALID_SUBJECT: Code = Code(42208);
    pub const TOO_LARGE: Code = Code(42209);
    pub const INVALID_RULE_SET: Code = Code(42210);
    pub const CONTEXT_NOT_EMPTY: Code = Code(42211);
    pub const STORE: Code = Code(50001);
    pub const TIMEOUT: Code = Code(50002);

    pub fn status(self) -> u16 {
        let status = if self.0 > 999 { self.0 / 100 } else { self.0 };
        u16::try_from(status).unwrap_or(500)
    }
}

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
#[schemars(rename = "RegistryError")]
pub struct Error {
    pub error_code: Code,
    pub message: String,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(error_code: Code, message: impl Into<String>) -> Error {
        Error {
            error_code,
            message: message.into(),
        }
    }

    pub fn status(&self) -> u16 {
        self.error_code.status()
    }

    pub(crate) fn no_subject(subject: impl std::fmt::Display) -> Error {
        Error::new(
            Code::SUBJECT_NOT_FOUND,
            format!("Subject '{subject}' not found."),
        )
    }

    pub(crate) fn no_version(version: impl std::fmt::Display) -> Error {
        Error::new(
            Code::VERSION_NOT_FOUND,
            format!("Version {version} not found."),
        )
    }

    pub(crate) fn no_schema(which: impl std::fmt::Display) -> Error {
        Error::new(Code::SCHEMA_NOT_FOUND, format!("Schema {which} not found"))
    }

    pub(crate) fn invalid_schema(why: impl std::fmt::Display) -> Error {
        Error::new(Code::INVALID_SCHEMA, format!("Invalid schema: {why}"))
    }
}
