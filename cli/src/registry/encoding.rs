//! Finds the schemas that `--key-schema` and `--value-schema` name.

use std::sync::Arc;

use clap::Args;
use ottla_protocol::schema_id::Part;
use ottla_registry::encoder::Encoder;

use super::Registry;
use super::archived::Schemas;
use super::named::Named;
use crate::arguments::ClientArgs;
use crate::fault::Outcome;

#[derive(Debug, Args)]
pub(crate) struct KeySchemaArgs {
    /// Keys are JSON, to be encoded with this schema: SUBJECT, SUBJECT:VERSION or an id
    #[arg(long, value_name = "SCHEMA", conflicts_with = "key_format")]
    key_schema: Option<Named>,
    /// The Protobuf message type of keys [default: the first message in the schema]
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ValueSchemaArgs {
    /// Values are JSON, to be encoded with this schema: SUBJECT, SUBJECT:VERSION or an id
    #[arg(long, value_name = "SCHEMA", conflicts_with = "value_format")]
    value_schema: Option<Named>,
    /// The Protobuf message type of values [default: the first message in the schema]
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    value_message: Option<String>,
}

impl KeySchemaArgs {
    pub(crate) fn encoder(&self, client: &ClientArgs) -> Outcome<Option<Encoder>> {
        let of = |named| encoder(Part::Key, named, self.key_message.clone(), client);
        self.key_schema.as_ref().map(of).transpose()
    }

    /// Returns the encoders for looking up a key. A subject without a version selects all its
    /// versions, newest first.
    pub(crate) fn encoders(
        &self,
        client: &ClientArgs,
        schemas: impl FnOnce() -> Schemas,
    ) -> Outcome<Vec<Encoder>> {
        let Some(named) = &self.key_schema else {
            return Ok(Vec::new());
        };
        let all = match schemas() {
            Schemas::Registry => Registry::find(client, client.timeout)?.all_named(named)?,
            Schemas::Archived(archived) => archived.all_named(named)?,
            Schemas::Unknown(fault) => return Err(fault),
        };
        let encoder = |(id, schema)| Encoder {
            part: Part::Key,
            id,
            schema,
            message: self.key_message.clone(),
        };
        Ok(all.into_iter().map(encoder).collect())
    }
}

impl ValueSchemaArgs {
    pub(crate) fn encoder(&self, client: &ClientArgs) -> Outcome<Option<Encoder>> {
        let of = |named| encoder(Part::Value, named, self.value_message.clone(), client);
        self.value_schema.as_ref().map(of).transpose()
    }
}

fn encoder(
    part: Part,
    named: &Named,
    message: Option<String>,
    client: &ClientArgs,
) -> Outcome<Encoder> {
    let registry = Registry::find(client, client.timeout)?;
    let found = registry.named(named)?;
    let schema = Arc::new(registry.parsed(&found.content, &found.subject)?);
    Ok(Encoder {
        part,
        id: found.id,
        schema,
        message,
    })
}
