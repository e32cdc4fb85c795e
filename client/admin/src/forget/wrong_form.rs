//! Tells a key that is absent from one that the user has written in another form than the topic.

use ottla_client::data_format::DataFormat;
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::record::brief::{brief, quoted};
use ottla_protocol::schema_id::SchemaId;
use ottla_state::key_search::{
    KeyForm, KeyNumber, Observations, SAMPLE_BYTES_MAX, as_float, without_window,
};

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
    if seen.windows.iter().any(|(of, _)| *of == number) && key.schema_ids.is_some() {
        let what = format!("topic \"{topic}\" has the key {typed} with a window of Kafka Streams");
        return Err(error(what).hint("add --windowed for all windows of the key"));
    }
    if let Some(stored) = seen.other_spellings.get(&number) {
        let what = format!("topic \"{topic}\" seems to have the key {typed} in another form");
        return Err(error(what)
            .why(format!("it has the key {}", described(stored)))
            .hint(format!(
                "{}; if that is another key, give the exact bytes of yours with --base64",
                how_to_name(stored, key)
            )));
    }
    if key.form == KeyForm::Text && !key.has_named_format && is_rounded(&key.typed) {
        let what = format!("{typed} was not found, and looks like a number that was rounded");
        return Err(error(what)
            .hint("export the column as text; if the key is right, use --key-format string"));
    }
    // The search itself reports keys with a schema that it does not know as uncertain.
    if key.schema_ids.is_none()
        || seen.deleted.contains(&number)
        || seen.forms.contains_key(&KeyForm::Schema)
        || key.form == KeyForm::Schema && seen.forms.values().any(|it| may_have_schema(it))
    {
        return Ok(());
    }
    // The search has found the windows of the key if they begin like those of the others.
    let is_like_key = |inner| KeyForm::of(inner) == key.form;
    let mut samples = seen.forms.values();
    if key.is_windowed && samples.any(|sample| without_window(sample).any(is_like_key)) {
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

/// A key of eight bytes may be a long, or a short key with a schema.
fn may_have_schema(stored: &[u8]) -> bool {
    matches!(SchemaId::split(stored), Some((SchemaId::Number(1..), _)))
}

/// Whether the text is like `1.23457E+15`, which a spreadsheet makes of a long number.
fn is_rounded(text: &str) -> bool {
    text.contains("E+") && text.parse::<f64>().is_ok()
}

/// Returns the likely format of a binary key, and the key in that format. Many integers are also
/// ordinary floats, but hardly any long is an ordinary double.
fn binary(stored: &[u8]) -> Option<(DataFormat, String)> {
    let is_short_float = as_float(stored).is_some_and(|text| text.len() <= 6);
    let format = match KeyForm::of(stored) {
        form if form.is_text() => return None,
        KeyForm::EightBytes if as_float(stored).is_some() => DataFormat::Double,
        KeyForm::EightBytes => DataFormat::Long,
        KeyForm::FourBytes if is_short_float => DataFormat::Float,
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
    if let Some(inner) = without_window(stored).find(|it| is_simple(it)) {
        let how = how_to_name(inner, key);
        return format!("{how}, and add --windowed for all windows of a key of Kafka Streams");
    }
    let text = String::from_utf8_lossy(stored);
    match binary(stored) {
        Some((format, text)) if may_have_schema(stored) => {
            format!("use {text} with --key-format {format}, or --key-schema if it has a schema")
        }
        Some((format, text)) => format!("use {text} with --key-format {format}"),
        None if text.contains(|it: char| it.is_control() || it == '\'') => {
            let shown = DataFormat::Bytes.shown(stored, false);
            format!(
                "use {} with --base64",
                shown.map(|it| it.text).unwrap_or_default()
            )
        }
        None if !key.form.is_text() => {
            format!("use {} without a format or schema", quoted(stored))
        }
        None if key.form == KeyForm::PaddedText && KeyForm::of(stored) != key.form => format!(
            "write {} without white space or a carriage return around it",
            quoted(stored)
        ),
        None => format!("write exactly '{text}'"),
    }
}

/// Whether the bytes are a key of one of the standard serializers.
fn is_simple(bytes: &[u8]) -> bool {
    !matches!(
        KeyForm::of(bytes),
        KeyForm::Binary | KeyForm::Schema | KeyForm::TwoBytes
    )
}
