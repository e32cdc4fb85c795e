//! Decides whether a command decodes records, and fetches their schemas from the registry. The
//! registry is not contacted until a record refers to a schema.

use std::io::IsTerminal as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::codec::{Decoder, Missing, Source, may_be_for_keys_of, subject_of};
use ottla_schema::Schema;

use super::archived::{ArchivedSchemas, Schemas};
use super::{ABSENT, FORBIDDEN, FOREIGN, INVALID, Registry};
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::formats::FormatArgs;
use crate::http::path_segment;
use crate::output::{OutputFormat, notice};

/// The registry timeout when decoding is on by default and was not requested.
const IMPLICIT_DECODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The first error that prevented `--decode` from fetching a schema that may exist.
static NOT_DECODED: OnceLock<Fault> = OnceLock::new();

#[derive(Debug, Default, Args)]
pub(crate) struct DecodeArgs {
    /// Decode keys and values that carry a schema id to JSON [default: on a terminal, without -o]
    #[arg(long, overrides_with = "no_decode")]
    decode: bool,
    /// Show the raw bytes, even on a terminal
    #[arg(long)]
    no_decode: bool,
    #[command(flatten)]
    pub(crate) formats: FormatArgs,
}

impl DecodeArgs {
    pub(crate) const ALWAYS: DecodeArgs = DecodeArgs {
        decode: true,
        no_decode: false,
        formats: FormatArgs::NONE,
    };

    /// Returns whether `--decode` or a format is given.
    pub(crate) fn is_demanded(&self) -> bool {
        self.decode || self.formats.is_given()
    }

    /// Returns whether `--no-decode` is given.
    pub(crate) fn is_refused(&self) -> bool {
        self.no_decode
    }

    /// Returns the decoder for printed records, with schemas from the registry.
    pub(crate) fn decoder(&self, client: &ClientArgs) -> Decoder {
        self.decoder_with(false, client, || Schemas::Registry)
    }

    /// Returns a decoder that uses `schemas`. With `is_on_demand`, it decodes only if `--decode` is
    /// given.
    pub(crate) fn decoder_with(
        &self,
        is_on_demand: bool,
        client: &ClientArgs,
        schemas: impl FnOnce() -> Schemas,
    ) -> Decoder {
        let decoder = self.schema_decoder(is_on_demand, client, schemas);
        decoder.with_formats(self.formats.get())
    }

    fn schema_decoder(
        &self,
        is_on_demand: bool,
        client: &ClientArgs,
        schemas: impl FnOnce() -> Schemas,
    ) -> Decoder {
        let is_for_people = client.output == OutputFormat::Table && std::io::stdout().is_terminal();
        let by_default = is_for_people && !is_on_demand && !self.no_decode;
        if !(self.decode || by_default) {
            return Decoder::default();
        }
        let refusal = match schemas() {
            Schemas::Archived(archived) => return Decoder::new(archived),
            Schemas::Unknown(fault) => Some(fault),
            Schemas::Registry => None,
        };
        Decoder::new(Remote {
            client: client.clone(),
            registry: None,
            refusal,
            is_demanded: self.decode,
            has_reported_failure: false,
        })
    }
}

/// Fails if `--decode` left records undecoded, so that a script does not mistake raw bytes for
/// JSON.
pub(crate) fn all_decoded() -> Outcome {
    NOT_DECODED.get().cloned().map_or(Ok(()), Err)
}

struct Remote {
    client: ClientArgs,
    registry: Option<Registry>,
    /// If set, the registry must not be queried, for this reason.
    refusal: Option<Fault>,
    is_demanded: bool,
    has_reported_failure: bool,
}

impl Remote {
    fn fetch(&mut self, id: SchemaId, subject: &str) -> Outcome<Schema> {
        let timeout = if self.is_demanded {
            self.client.timeout
        } else {
            self.client.timeout.min(IMPLICIT_DECODE_TIMEOUT)
        };
        let registry = match &self.registry {
            Some(registry) => registry,
            None => self.registry.insert(Registry::find(&self.client, timeout)?),
        };
        registry.schema_in_context(id, subject)
    }

    fn report_failure(&mut self, id: SchemaId, fault: Fault) {
        let is_read = matches!(self.client.output, OutputFormat::Table | OutputFormat::Csv);
        if is_read && !std::mem::replace(&mut self.has_reported_failure, true) {
            let what = &fault.what;
            let why = fault.why.as_deref().unwrap_or(fault.id);
            let step = if fault.exit == Exit::Unreachable {
                "; specify a registry with --registry"
            } else {
                ""
            };
            notice!("records that seem to use schema {id} are not decoded: {what} ({why}){step}");
        }
        if self.is_demanded {
            let what = format!("some records are not decoded: {}", fault.what);
            NOT_DECODED.get_or_init(|| Fault {
                what,
                exit: Exit::Partial,
                ..fault
            });
        }
    }
}

fn is_unknown(id: SchemaId, fault: &Fault) -> bool {
    // Older registries have no route for GUIDs, and many binary keys look like a GUID.
    fault.id == ABSENT || (matches!(id, SchemaId::Guid(_)) && fault.id == FOREIGN)
}

impl Source for Remote {
    fn schema(&mut self, id: SchemaId, subject: &str) -> Result<Arc<Schema>, Missing> {
        if let Some(fault) = self.refusal.clone() {
            self.report_failure(id, fault);
            return Err(Missing::Registry);
        }
        self.fetch(id, subject).map(Arc::new).map_err(|fault| {
            if is_unknown(id, &fault) {
                return Missing::Schema;
            }
            let is_of_schema = [FORBIDDEN, INVALID].contains(&fault.id);
            self.report_failure(id, fault);
            if is_of_schema {
                return Missing::Schema;
            }
            // Locate the registry again next time, possibly on another broker.
            self.registry = None;
            Missing::Registry
        })
    }

    fn subjects(&mut self, id: i32, subject: &str) -> Vec<String> {
        let subject = path_segment(subject);
        let path = format!("/schemas/ids/{id}/subjects?deleted=true&subject={subject}");
        let response = self
            .registry
            .as_ref()
            .and_then(|registry| registry.get(&path).ok());
        response.unwrap_or_default()
    }
}

/// The schemas for one topic's typed columns. Unlike a [`Decoder`], it fails if it cannot tell
/// whether a schema exists.
pub(crate) struct ColumnSchemas {
    topic: String,
    archived: Option<ArchivedSchemas>,
    remote: Remote,
}

impl ColumnSchemas {
    pub(crate) fn new(topic: &str, schemas: Schemas, client: &ClientArgs) -> ColumnSchemas {
        let (archived, refusal) = match schemas {
            Schemas::Registry => (None, None),
            Schemas::Archived(archived) => (Some(archived), None),
            Schemas::Unknown(fault) => (None, Some(fault)),
        };
        ColumnSchemas {
            topic: topic.to_owned(),
            archived,
            remote: Remote {
                client: client.clone(),
                registry: None,
                refusal,
                is_demanded: true,
                has_reported_failure: false,
            },
        }
    }
}

impl ottla_rows::Schemas for ColumnSchemas {
    fn schema(
        &mut self,
        id: SchemaId,
        part: Part,
    ) -> Result<Option<Arc<Schema>>, ottla_rows::Error> {
        let subject = subject_of(&self.topic, part);
        let fault = match (&mut self.archived, self.remote.refusal.clone()) {
            (Some(archived), _) => return Ok(archived.schema(id, &subject).ok()),
            (None, Some(refusal)) => refusal,
            (None, None) => match self.remote.fetch(id, &subject) {
                Ok(schema) => return Ok(Some(schema.into())),
                Err(fault) if is_unknown(id, &fault) => return Ok(None),
                Err(fault) => fault,
            },
        };
        let why = fault.why.as_deref().unwrap_or(fault.id);
        Err(ottla_rows::Error(format!(
            "schema {id} cannot be looked up: {} ({why}); --registry specifies a registry",
            fault.what
        )))
    }

    fn is_for_keys(&mut self, id: i32) -> bool {
        let subject = subject_of(&self.topic, Part::Key);
        let subjects = match &mut self.archived {
            Some(archived) => archived.subjects(id, &subject),
            None => self.remote.subjects(id, &subject),
        };
        may_be_for_keys_of(&self.topic, &subjects)
    }
}
