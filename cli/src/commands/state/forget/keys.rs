//! Reads the keys of an erasure request, and encodes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use ottla_admin::forget::Key;
use ottla_client::data_format::DataFormat;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::bodies::SchemaText;
use ottla_registry::encoder::Encoder;
use ottla_schema::Format;
use ottla_state::key_search::KeyForm;
use uuid::Uuid;

use super::ambiguity;
use crate::arguments::ClientArgs;
use crate::commands::state::read::key_encodings;
use crate::fault::{Fault, Outcome};
use crate::files;
use crate::formats::format_parser;
use crate::http::path_segment;
use crate::registry::Registry;
use crate::registry::archived::Schemas;
use crate::registry::encoding::KeySchemaArgs;

/// A longer line is taken for a sign of a wrong file.
const LINE_BYTES_MAX: usize = 64 << 10;
const KEYS_MAX: usize = 1_000_000;

#[derive(Debug, Args)]
pub(super) struct KeysArgs {
    /// The key
    #[arg(allow_negative_numbers = true, required_unless_present = "keys")]
    key: Option<String>,
    /// A file with one key on each line, or - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    keys: Option<PathBuf>,
    /// The format in which the keys are stored [default: string]
    #[arg(long, value_name = "FORMAT", value_parser = format_parser())]
    key_format: Option<DataFormat>,
    /// The keys are given in base64, and only these exact bytes count
    #[arg(long, conflicts_with_all = ["key_schema", "key_format"])]
    base64: bool,
    /// Kafka Streams has appended a window to the keys; all windows of a key count
    #[arg(long)]
    windowed: bool,
    #[command(flatten)]
    schema: KeySchemaArgs,
}

pub(super) struct Keys {
    pub(super) all: Vec<Key>,
    pub(super) has_protobuf: bool,
}

impl KeysArgs {
    pub(super) fn read(&self, topics: &[String], client: &ClientArgs) -> Outcome<Keys> {
        let text = self.keys.as_deref().map(files::read_text).transpose()?;
        let lines = match &text {
            Some(text) => lines(text).map_err(|why| self.invalid().why(why))?,
            None => Vec::from_iter(self.key.as_deref().map(|key| (1, key))),
        };
        let encoders = self.schema.encoders(client, || Schemas::Registry)?;
        let guids = guids(&encoders, topics, client)?;
        let format = self.base64.then_some(DataFormat::Bytes).or(self.key_format);
        let mut all = Vec::new();
        let mut distinct = BTreeSet::new();
        for (number, typed) in lines {
            let key = match encoders.is_empty() {
                true => Key::new(typed, format).map_err(Fault::usage),
                false => with_schema(typed, &encoders, &guids),
            };
            let mut key = key.map_err(|fault| match self.keys {
                Some(_) => self.invalid().why(format!("line {number}: {}", fault.what)),
                None => fault,
            })?;
            key.is_windowed = self.windowed;
            if distinct.insert(key.encodings.clone()) {
                all.push(key);
            }
        }
        let mut formats = encoders.iter().map(|it| it.schema.format());
        Ok(Keys {
            all,
            has_protobuf: formats.any(|it| it == Format::Protobuf),
        })
    }

    fn invalid(&self) -> Fault {
        Fault::usage("the file of --keys is invalid")
            .hint("write one key on each line, and save the file as UTF-8")
    }
}

/// Returns the lines that are not blank, with their numbers.
fn lines(text: &str) -> Result<Vec<(usize, &str)>, String> {
    let all = text
        .split('\n')
        .flat_map(|it| it.trim_end_matches('\r').split('\r'));
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(all) {
        // Files that were joined have a byte-order mark at the start of each.
        let line = line.trim_start_matches('\u{feff}');
        if line.contains(|it: char| it.is_control() && it != '\t') {
            return Err(format!(
                "line {number} has a control character, as UTF-16 without a byte-order mark and \
                 binary files do; binary keys need --key-format"
            ));
        }
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("line {number} is longer than 64 KiB"));
        }
        if !line.trim().is_empty() {
            lines.push((number, line));
        }
        if lines.len() > KEYS_MAX {
            return Err(format!("it has more than {KEYS_MAX} keys"));
        }
    }
    match lines.is_empty() {
        true => Err("it has no key".to_owned()),
        false => Ok(lines),
    }
}

fn with_schema(typed: &str, encoders: &[Encoder], guids: &BTreeMap<i32, Uuid>) -> Outcome<Key> {
    let json = typed.as_bytes();
    let encoders = ambiguity::unambiguous(encoders.to_vec(), json)?;
    let mut encodings = key_encodings(&encoders, json, Encoder::encode)?;
    // A version into which the key does not fit may have it under other field names.
    let mut schema_ids = BTreeSet::new();
    for key in encodings.clone() {
        if let Some((SchemaId::Number(id), rest)) = SchemaId::split(&key) {
            schema_ids.insert(id);
            let guid = guids.get(&id);
            encodings.extend(guid.map(|guid| [&[1], &guid.as_bytes()[..], rest].concat()));
        }
    }
    Ok(Key {
        typed: typed.to_owned(),
        form: KeyForm::Schema,
        has_named_format: true,
        is_windowed: false,
        encodings,
        bare_encodings: key_encodings(&encoders, json, Encoder::encode_bare)?,
        schema_ids: Some(schema_ids),
    })
}

/// Without the GUID of a schema, the search reports the keys that have one as uncertain.
fn guids(
    encoders: &[Encoder],
    topics: &[String],
    client: &ClientArgs,
) -> Outcome<BTreeMap<i32, Uuid>> {
    let Some(topic) = topics.first().filter(|_| !encoders.is_empty()) else {
        return Ok(BTreeMap::new());
    };
    let registry = Registry::find(client, client.timeout)?;
    let subject = path_segment(&Part::Key.subject(topic));
    let guids = encoders.iter().filter_map(|Encoder { id, .. }| {
        let found = registry.get::<SchemaText>(&format!("/schemas/ids/{id}?subject={subject}"));
        Some((*id, found.ok()?.guid?))
    });
    Ok(guids.collect())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn line_endings_blank_lines_and_marks_do_not_change_the_keys() {
        let rng = &mut StdRng::seed_from_u64(1);
        let ends = [
            "\n",
            "\r\n",
            "\r",
            "\r\r\n",
            "\n\n",
            "\r\n \t\r\n",
            "\n\u{feff}",
        ];
        for count in (1..20).cycle().take(1_000) {
            let keys = Vec::from_iter((0..count).map(|_| format!("ü {}", rng.random::<u16>())));
            let mut text = String::new();
            for (at, key) in keys.iter().enumerate() {
                text += key;
                if at + 1 < count || rng.random() {
                    text += ends[rng.random_range(0..ends.len())];
                }
            }
            let read = lines(&text).unwrap().into_iter().map(|(_, key)| key);
            assert_eq!(Vec::from_iter(read), keys, "{text:?}");
        }
    }

    #[test]
    fn a_file_that_is_no_list_of_keys_is_refused_with_the_cause() {
        for (text, cause) in [
            ("\r\n \n", "no key"),
            ("a\r\n\r\nb\0", "line 3 has a control character"),
            (&"x".repeat(LINE_BYTES_MAX + 1), "line 1 is longer"),
        ] {
            assert!(lines(text).unwrap_err().contains(cause), "{cause}");
        }
    }
}
