//! Tells a key that is absent from one that the user has written in another form than the topic.

use ottla_client::data_format::DataFormat;
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::record::brief::{brief, quoted};
use ottla_protocol::schema_id::SchemaId;
use ottla_state::key_search::{KeyForm, KeyNumber, Observations, SAMPLE_BYTES_MAX};

use super::Key;

/// Returns an error if a key without values may be stored in another form.
pub(super) fn check(
    topic: &str,
    key: &Key,
    number: KeyNumber,
    seen: &Observations,
) -> Result<(), Error> {
    let typed = quoted(key.typed.as_bytes());
    let error = |what| Error::new(Reason::WrongKeyForm, ErrorKind::InvalidInput, what);
    if let Some(stored) = seen.other_spellings.get(&number) {
        let what = format!("topic \"{topic}\" has the key {typed} in another form");
        return Err(error(what)
            .why(format!("it has the key {}", described(stored)))
            .hint(format!(
                "{}; if that is another key, give the exact bytes of yours with --base64",
                how_to_name(stored, key)
            )));
    }
    // The search itself reports keys with a schema that it does not know as uncertain.
    if key.schema_ids.is_none()
        || seen.deleted.contains(&number)
        || seen.forms.contains_key(&KeyForm::Schema)
    {
        return Ok(());
    }
    if !seen.forms.contains_key(&key.form)
        && let Some(sample) = seen.forms.values().next()
    {
        let what = format!("the keys of topic \"{topic}\" have another form than {typed}");
        return Err(error(what)
            .why(format!("one of them is {}", described(sample)))
            .hint(format!("to name that key, {}", how_to_name(sample, key))));
    }
    // A binary key may contain the id in a way that the search does not recognise.
    match seen.forms.iter().find(|(form, _)| !form.is_text()) {
        Some((_, sample)) if !key.has_named_format => {
            let what = format!(
                "{typed} was not found as text, and topic \"{topic}\" has keys of several forms"
            );
            Err(error(what)
                .why(format!("one of them is {}", described(sample)))
                .hint(format!(
                    "to name that key, {}; if yours can only be text, use --key-format string",
                    how_to_name(sample, key)
                )))
        }
        _ => Ok(()),
    }
}

/// Returns the format of a binary key, and the key in that format.
fn binary(stored: &[u8]) -> Option<(DataFormat, String)> {
    let format = match KeyForm::of(stored) {
        form if form.is_text() => return None,
        KeyForm::EightBytes => DataFormat::Long,
        KeyForm::FourBytes => DataFormat::Integer,
        KeyForm::TwoBytes => DataFormat::Short,
        _ => DataFormat::Bytes,
    };
    Some((format, format.shown(stored, false)?.text))
}

fn described(stored: &[u8]) -> String {
    match binary(stored) {
        Some((DataFormat::Bytes, _)) => format!("\"{}\"", stored.escape_ascii()),
        Some((format, text)) => format!("{text}, in the format {format}"),
        None if KeyForm::of(stored) == KeyForm::PaddedText => quoted(stored),
        None => brief(stored),
    }
}

fn how_to_name(stored: &[u8], key: &Key) -> String {
    if stored.len() >= SAMPLE_BYTES_MAX {
        return "copy it from `ottla state dump TOPIC --key-format bytes -o csv`, and use \
                --key-format bytes"
            .to_owned();
    }
    let may_have_schema = matches!(SchemaId::split(stored), Some((SchemaId::Number(1..), _)));
    match binary(stored) {
        Some((format, text)) if may_have_schema => {
            format!("use {text} with --key-format {format}, or --key-schema if it has a schema")
        }
        Some((format, text)) => format!("use {text} with --key-format {format}"),
        None if !key.form.is_text() => {
            format!("use {} without a format or schema", quoted(stored))
        }
        None if key.form == KeyForm::PaddedText => format!(
            "write {} without white space or a carriage return around it",
            quoted(stored)
        ),
        None => format!("write exactly '{}'", brief(stored)),
    }
}
