//! Encodes the JSON of produced records with a schema of this node's registry that the user may
//! read: for `?key_schema` and `?value_schema`, and for exported records.

use std::sync::Arc;

use axum::http::StatusCode;
use ottla_client::record::Record;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::encoder::Encoder;
use ottla_registry::import::{Rule, Subjects};
use ottla_schema::Schema;

use crate::input::too_large;
use crate::limits::LARGE_BODY_BYTES_MAX;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

/// The limit on the encoded records of one request. Default values can make them larger than their
/// JSON.
const ENCODED_BYTES_MAX: usize = 4 * LARGE_BODY_BYTES_MAX;

/// Finds the schema that `named` stands for: `latest` or an id. Blocking.
pub(crate) fn encoder(
    node: &UserSession,
    topic: &str,
    part: Part,
    named: &str,
    message: Option<String>,
) -> Answer<Encoder> {
    let subject = part.subject(topic);
    let not_found = |error: ottla_registry::Error| {
        let detail = format!(
            "the {} has no schema to be encoded with: {}",
            part.name(),
            error.message
        );
        let (status, id) = match error.error_code.status() {
            403 => (StatusCode::FORBIDDEN, "E1611"),
            404 => (StatusCode::NOT_FOUND, "E1902"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "E1604"),
        };
        Problem::new(
            status,
            id,
            detail,
            "GET /schema-registry/subjects lists the subjects",
        )
    };
    let id = match named {
        "latest" => node.latest_schema_id(&subject).map_err(not_found)?,
        id => id
            .parse()
            .map_err(|_| Problem::usage(format!("\"{id}\" is neither latest nor a schema id")))?,
    };
    let schema = node
        .schema(SchemaId::Number(id), &subject)
        .map_err(not_found)?;
    Ok(Encoder {
        part,
        id,
        schema,
        message,
    })
}

impl Subjects for &UserSession {
    fn latest(&mut self, subject: &str) -> Result<Option<i32>, String> {
        match self.latest_schema_id(subject) {
            Err(error) if error.error_code.status() >= 500 => Err(error.message),
            found => Ok(found.ok()),
        }
    }

    fn has(&mut self, subject: &str, id: SchemaId) -> Result<bool, String> {
        Ok(self.registry.belongs(id, subject) == Some(true))
    }

    fn schema(&mut self, subject: &str, id: SchemaId) -> Result<Arc<Schema>, String> {
        UserSession::schema(self, id, subject).map_err(|error| error.message)
    }
}

/// Applies the schema rule to one part of each record. A missing key and a tombstone stay `null`.
/// `uses_subject` selects the records that are encoded with the topic's subject. Blocking.
pub(crate) fn encode(
    mut rule: Rule<&UserSession>,
    uses_subject: impl Fn(&Record) -> bool,
    records: &mut [Record],
) -> Answer<()> {
    let is_single = records.len() == 1;
    let mut size_bytes = 0;
    for (number, record) in (1..).zip(records) {
        rule.apply(record, uses_subject(record)).map_err(|why| {
            let detail = if is_single {
                why
            } else {
                format!("message {number}: {why}")
            };
            let hint = "correct the message; nothing was stored";
            Problem::new(StatusCode::BAD_REQUEST, "E1612", detail, hint)
        })?;
        size_bytes += record.size_bytes();
        if size_bytes > ENCODED_BYTES_MAX {
            return Err(too_large(ENCODED_BYTES_MAX));
        }
    }
    Ok(())
}
