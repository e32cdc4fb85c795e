//! `?decode`: shows records as JSON, using the schemas in this node's registry that the user may
//! read, or the formats that the request names.

use std::borrow::Cow;
use std::sync::Arc;

use ottla_client::data_format::{DataFormat, Formats};
use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::Deleted;
use ottla_registry::codec::{Decoder, Missing, Source};
use ottla_schema::Schema;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::session::UserSession;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(crate) enum Decode {
    #[serde(alias = "", alias = "true", alias = "1")]
    Json,
    Text,
    #[serde(alias = "false", alias = "0")]
    No,
}

/// The value of `key_format` or `value_format`.
#[derive(Clone, Copy, Hash, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Format(DataFormat);

impl TryFrom<String> for Format {
    type Error = String;

    fn try_from(name: String) -> Result<Format, String> {
        name.parse().map(Format)
    }
}

impl JsonSchema for Format {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Format".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let names = DataFormat::ALL.map(DataFormat::name);
        schemars::json_schema!({"type": "string", "enum": names})
    }
}

pub(crate) fn formats(key: Option<Format>, value: Option<Format>) -> Formats {
    Formats {
        key: key.map(|it| it.0),
        value: value.map(|it| it.0),
    }
}

/// Creates a decoder. Using it blocks, so do not use it on the listener thread.
pub(crate) fn decoder(node: &UserSession, asked: Option<Decode>) -> Decoder {
    match asked {
        None | Some(Decode::No) => Decoder::default(),
        Some(form) => Decoder::new(node.clone()).quoted(form == Decode::Text),
    }
}

impl Source for UserSession {
    fn schema(&mut self, id: SchemaId, subject: &str) -> Result<Arc<Schema>, Missing> {
        UserSession::schema(self, id, subject).map_err(|error| match error.error_code.status() {
            500.. => Missing::Registry,
            _ => Missing::Schema,
        })
    }

    fn subjects(&mut self, id: i32, subject: &str) -> Vec<String> {
        let versions = self.registry.read(|view| {
            view.versions_of_id(id, Some(&view.subject_for_id(id, subject)), Deleted::With)
        });
        versions
            .into_iter()
            .flatten()
            .map(|one| one.subject)
            .collect()
    }
}
