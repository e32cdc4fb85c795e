//! The `%` format language for printing records (`consume -f`) and parsing them (`produce -f`).
//!
//! `%t` topic, `%p` partition, `%o` offset, `%k` key, `%v` value (`%s` is accepted too), `%h`
//! headers, `%d` timestamp, `%K` and `%V` lengths in bytes, `%D` the delivery count (-1 outside a
//! share group), `%%` a percent sign. `%k{hex}`, `%v{hex}`, `%v{base64}` and `%v{json}` select an
//! encoding. `\n`, `\t`, `\r`, `\0` and `\\` are as in C. When parsing, a field ends at the first
//! occurrence of the literal text that follows it, outside the JSON of a `{json}` field.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use memchr::memmem;
use ottla_client::record::decoded::Shown;
use ottla_client::record::{Record, Text, put_json};
use ottla_client::values::show_time;
use serde::de::IgnoredAny;

use crate::fault::{Fault, Outcome};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Topic,
    Partition,
    Offset,
    Key,
    Value,
    Headers,
    Timestamp,
    KeySize,
    ValueSize,
    DeliveryCount,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Raw,
    Hex,
    Base64,
    Json,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    Field(Field, Form),
}

/// A parsed format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordFormat {
    parts: Vec<Part>,
}

impl RecordFormat {
    pub(crate) fn parse(text: &str) -> Outcome<Self> {
        let mut parts = Vec::new();
        let mut literal = Vec::new();
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '\\' => literal.push(match chars.next() {
                    Some('n') => b'\n',
                    Some('t') => b'\t',
                    Some('r') => b'\r',
                    Some('0') => 0,
                    Some('\\') => b'\\',
                    other => return Err(unknown("escape", '\\', other)),
                }),
                '%' if chars.peek() == Some(&'%') => {
                    chars.next();
                    literal.push(b'%');
                }
                '%' => {
                    let field = field_of(chars.next())?;
                    if !literal.is_empty() {
                        parts.push(Part::Text(std::mem::take(&mut literal)));
                    }
                    let mut form = Form::Raw;
                    if chars.peek() == Some(&'{') {
                        chars.next();
                        let name: String = chars.by_ref().take_while(|c| *c != '}').collect();
                        form = form_of(&name)?;
                    }
                    parts.push(Part::Field(field, form));
                }
                other => literal.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        if !literal.is_empty() {
            parts.push(Part::Text(literal));
        }
        Ok(Self { parts })
    }

    /// Appends `record` in this format.
    pub(crate) fn write(&self, record: &Record, into: &mut Vec<u8>) {
        for part in &self.parts {
            match part {
                Part::Text(text) => into.extend_from_slice(text),
                Part::Field(field, form) => write_field(*field, *form, record, into),
            }
        }
    }

    /// Parses a format, and checks that it can be used to parse lines as well as to print them.
    pub(crate) fn for_reading(text: &str) -> Outcome<Self> {
        let format = Self::parse(text)?;
        let is_field = |part: &Part| matches!(part, Part::Field(..));
        if format.parts.windows(2).any(|two| two.iter().all(is_field)) {
            return Err(Fault::usage(
                "two fields of an input format must be separated by literal text",
            ));
        }
        let unreadable = [
            Field::Offset,
            Field::KeySize,
            Field::ValueSize,
            Field::DeliveryCount,
        ];
        let is_unreadable =
            |part: &Part| matches!(part, Part::Field(field, _) if unreadable.contains(field));
        if format.parts.iter().any(is_unreadable) {
            return Err(Fault::usage(
                "%o, %D, %K and %V cannot be used in an input format",
            ));
        }
        Ok(format)
    }

    /// Parses a line, without its line ending, into a record.
    pub(crate) fn read_line(&self, line: &[u8]) -> Result<Record, String> {
        self.read_start(line).map(|(record, _)| record)
    }

    /// Like `read_line`, but also returns the rest of the line after the end of the format.
    pub(crate) fn read_start<'a>(&self, line: &'a [u8]) -> Result<(Record, &'a [u8]), String> {
        let mut record = Record::new(None, None);
        let mut rest = line;
        for (index, part) in self.parts.iter().enumerate() {
            match part {
                Part::Text(text) => {
                    let text = text.strip_suffix(b"\n").unwrap_or(text);
                    rest = rest
                        .strip_prefix(text)
                        .ok_or_else(|| mismatch(text, rest))?;
                }
                Part::Field(field, form) => {
                    let until = match self.parts.get(index + 1) {
                        Some(Part::Text(text)) => text.strip_suffix(b"\n").unwrap_or(text),
                        Some(Part::Field(..)) | None => b"",
                    };
                    let end = match until {
                        b"" => rest.len(),
                        until => {
                            let from = json_end(*field, *form, rest);
                            let found = memmem::find(&rest[from..], until);
                            from + found.ok_or_else(|| mismatch(until, rest))?
                        }
                    };
                    let (bytes, after) = rest.split_at(end);
                    read_field(*field, *form, bytes, &mut record)?;
                    rest = after;
                }
            }
        }
        Ok((record, rest))
    }
}

fn field_of(letter: Option<char>) -> Outcome<Field> {
    Ok(match letter {
        Some('t') => Field::Topic,
        Some('p') => Field::Partition,
        Some('o') => Field::Offset,
        Some('k') => Field::Key,
        Some('v' | 's') => Field::Value,
        Some('h') => Field::Headers,
        Some('d') => Field::Timestamp,
        Some('K') => Field::KeySize,
        Some('V' | 'S') => Field::ValueSize,
        Some('D') => Field::DeliveryCount,
        Some('T') => {
            return Err(Fault::usage("%T means different things in different tools")
                .hint("use %d for the timestamp"));
        }
        other => return Err(unknown("field", '%', other)),
    })
}

fn form_of(name: &str) -> Outcome<Form> {
    Ok(match name {
        "hex" => Form::Hex,
        "base64" => Form::Base64,
        "json" => Form::Json,
        "" | "raw" => Form::Raw,
        _ => {
            return Err(Fault::usage(format!("{{{name}}} is not a valid encoding"))
                .hint("the encodings are {hex}, {base64}, {json} and {raw}"));
        }
    })
}

fn unknown(what: &str, lead: char, letter: Option<char>) -> Fault {
    let shown = letter.map_or_else(String::new, String::from);
    Fault::usage(format!(
        "\"{lead}{shown}\" is not a valid {what} in a record format"
    ))
    .hint("fields: %t %p %o %k %v %h %d %K %V %D %%   escapes: \\n \\t \\r \\0 \\\\")
}

fn mismatch(text: &[u8], rest: &[u8]) -> String {
    format!(
        "\"{}\" is missing in \"{}\"",
        String::from_utf8_lossy(text).escape_debug(),
        excerpt(rest)
    )
}

/// Returns the first bytes of the input, escaped for an error message.
fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(60)]);
    text.escape_debug().to_string()
}

fn write_field(field: Field, form: Form, record: &Record, into: &mut Vec<u8>) {
    let number = |n: i64, into: &mut Vec<u8>| into.extend_from_slice(n.to_string().as_bytes());
    let size = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(-1, |b| b.len() as i64);
    match field {
        Field::Topic => into.extend_from_slice(record.topic.as_bytes()),
        Field::Partition => number(i64::from(record.partition), into),
        Field::Offset => number(record.offset, into),
        Field::Timestamp if form == Form::Raw => number(record.timestamp_ms, into),
        Field::Timestamp => into.extend_from_slice(show_time(record.timestamp_ms).as_bytes()),
        Field::KeySize => number(size(&record.key), into),
        Field::ValueSize => number(size(&record.value), into),
        Field::DeliveryCount => number(record.delivery_count.map_or(-1, i64::from), into),
        Field::Key => write_bytes(form, record.shown_key(), into),
        Field::Value => write_bytes(form, record.shown_value(), into),
        Field::Headers => {
            for (index, (key, value)) in record.headers.iter().enumerate() {
                if index > 0 {
                    into.push(b',');
                }
                into.extend_from_slice(key);
                into.push(b'=');
                write_bytes(form, Shown::new(value.as_deref(), &None), into);
            }
        }
    }
}

fn write_bytes(form: Form, shown: Shown<'_>, into: &mut Vec<u8>) {
    let raw = shown.bytes.unwrap_or_default();
    match form {
        Form::Raw => into.extend_from_slice(shown.text().unwrap_or_default()),
        Form::Hex => into.extend(raw.iter().flat_map(|b| format!("{b:02x}").into_bytes())),
        Form::Base64 => into.extend_from_slice(BASE64.encode(raw).as_bytes()),
        Form::Json => put_json(&shown, into),
    }
}

fn read_field(field: Field, form: Form, bytes: &[u8], record: &mut Record) -> Result<(), String> {
    let text = || String::from_utf8_lossy(bytes);
    let wrong = |what: &str| format!("\"{}\" is not {what}", excerpt(bytes));
    let payload = |bytes: &[u8]| match form {
        Form::Raw => Ok(Some(bytes.to_vec())),
        Form::Json => Ok(from_json(bytes)),
        Form::Hex => decode_hex(bytes)
            .ok_or_else(|| wrong("hexadecimal"))
            .map(Some),
        Form::Base64 => BASE64.decode(bytes).map_err(|_| wrong("base64")).map(Some),
    };
    match field {
        Field::Topic => record.topic = text().into_owned(),
        Field::Partition => {
            let number = text().parse().ok().filter(|number| *number >= -1);
            record.partition = number.ok_or_else(|| wrong("a partition number"))?;
        }
        Field::Timestamp => {
            let number = text().parse().ok().filter(|number| *number >= -1);
            record.timestamp_ms = number.ok_or_else(|| wrong("a timestamp in ms"))?;
        }
        Field::Key => record.key = payload(bytes)?,
        Field::Value => record.value = payload(bytes)?,
        Field::Headers => {
            let mut rest = bytes;
            while !rest.is_empty() {
                let (name, value, after) = first_header(form, rest);
                if !name.is_empty() || value.is_some() {
                    record
                        .headers
                        .push((name.into(), value.map_or(Ok(None), payload)?));
                }
                rest = after;
            }
        }
        // `for_reading` has already rejected these fields.
        Field::Offset | Field::KeySize | Field::ValueSize | Field::DeliveryCount => {}
    }
    Ok(())
}

/// Splits headers such as `a=1,b=2` into the first name, its value and the rest. A header without
/// `=` has a null value.
fn first_header(form: Form, text: &[u8]) -> (&[u8], Option<&[u8]>, &[u8]) {
    let (name, rest) = text.split_at(memchr::memchr2(b'=', b',', text).unwrap_or(text.len()));
    let Some(rest) = rest.strip_prefix(b"=") else {
        return (name, None, rest.get(1..).unwrap_or_default());
    };
    let from = json_end(Field::Value, form, rest);
    let end = memchr::memchr(b',', &rest[from..]).map_or(rest.len(), |at| from + at);
    (
        name,
        Some(&rest[..end]),
        rest.get(end + 1..).unwrap_or_default(),
    )
}

/// Returns the length of the JSON string, object or array with which a `{json}` key or value
/// begins, or 0.
fn json_end(field: Field, form: Form, text: &[u8]) -> usize {
    let is_json = form == Form::Json && matches!(field, Field::Key | Field::Value);
    if !is_json || !matches!(text.first(), Some(b'"' | b'{' | b'[')) {
        return 0;
    }
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => values.byte_offset(),
        _ => 0,
    }
}

fn decode_hex(bytes: &[u8]) -> Option<Vec<u8>> {
    if !bytes.len().is_multiple_of(2) {
        return None;
    }
    let text = std::str::from_utf8(bytes).ok()?;
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok())
        .collect()
}

/// Converts bytes to JSON: null, a string, or an object with base64 if the bytes are not text.
pub(crate) fn json_text(bytes: Option<&[u8]>) -> serde_json::Value {
    serde_json::to_value(Text(bytes)).unwrap_or_default()
}

/// The inverse of [`json_text`]. Any other JSON document, and any input that is not JSON, is
/// returned unchanged.
fn from_json(written: &[u8]) -> Option<Vec<u8>> {
    match serde_json::from_slice(written) {
        Ok(serde_json::Value::Null) => None,
        Ok(serde_json::Value::String(text)) => Some(text.into_bytes()),
        Ok(serde_json::Value::Object(object)) if object.len() == 1 => {
            let marked = object.get("base64").and_then(|text| text.as_str());
            let bytes = marked.and_then(|text| BASE64.decode(text).ok());
            Some(bytes.unwrap_or_else(|| written.to_vec()))
        }
        _ => Some(written.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(format: &str, record: &Record) -> String {
        let mut out = Vec::new();
        RecordFormat::parse(format).unwrap().write(record, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_field_is_written_in_its_form() {
        let record = Record {
            topic: "t".into(),
            partition: 2,
            offset: 7,
            timestamp_ms: 5,
            key: Some(b"k".to_vec()),
            value: None,
            headers: vec![(b"a".to_vec(), Some(b"1".to_vec())), (b"b".to_vec(), None)],
            ..Record::default()
        };
        assert_eq!(
            written("%t/%p/%o %d %k=%v %K,%V [%h] 100%%\\n", &record),
            "t/2/7 5 k= 1,-1 [a=1,b=] 100%\n"
        );
        assert_eq!(
            written("%k{hex} %k{base64} %v{json}", &record),
            "6b aw== null"
        );
    }

    #[test]
    fn a_record_is_one_object_and_bytes_that_are_no_text_are_marked() {
        let record = Record {
            topic: "t".into(),
            offset: 7,
            key: Some(vec![0xff]),
            headers: vec![(b"a".to_vec(), None)],
            ..Record::default()
        };
        let mut json = Vec::new();
        put_json(&record, &mut json);
        let expected =
            r#"{"topic":"t","partition":0,"offset":7,"timestamp":0,"key":{"base64":"/w=="},"#;
        let rest = r#""value":null,"headers":[{"key":"a","value":null}]}"#;
        assert_eq!(
            String::from_utf8(json).unwrap(),
            format!("{expected}{rest}")
        );
    }

    #[test]
    fn what_was_written_can_be_read_back() {
        let record = RecordFormat::parse("%k:%v\\n")
            .unwrap()
            .read_line(b"a:b:c")
            .unwrap();
        assert_eq!(record.key.as_deref(), Some(&b"a"[..]));
        assert_eq!(record.value.as_deref(), Some(&b"b:c"[..]));
        let hex = RecordFormat::parse("%p %k{hex}|%h|%v").unwrap();
        let record = hex.read_line(b"3 00ff|x=1,y|v").unwrap();
        assert_eq!(record.partition, 3);
        assert_eq!(record.key.as_deref(), Some(&[0, 255][..]));
        assert_eq!(
            record.headers,
            [(b"x".to_vec(), Some(b"1".to_vec())), (b"y".to_vec(), None)]
        );
    }

    #[test]
    fn json_brings_back_lines_bytes_and_nulls_and_leaves_documents_alone() {
        let format = RecordFormat::parse("%k{json}\t%v{json}").unwrap();
        let both = [None, Some(&b"a\tb\n\"c\""[..]), Some(b"\xff"), Some(b"")];
        for (key, value) in both.iter().zip(both.iter().rev()) {
            let record = Record {
                key: key.map(<[u8]>::to_vec),
                value: value.map(<[u8]>::to_vec),
                ..Record::default()
            };
            let mut line = Vec::new();
            format.write(&record, &mut line);
            let read = format.read_line(&line).unwrap();
            assert_eq!((read.key, read.value), (record.key, record.value));
        }
        let read = format.read_line(b"1\t{\"b\": 1, \"a\": 2}").unwrap();
        assert_eq!(read.value.as_deref(), Some(&b"{\"b\": 1, \"a\": 2}"[..]));
        let read = format.read_line(b"1\t{ plain").unwrap();
        assert_eq!(read.value.as_deref(), Some(&b"{ plain"[..]));
    }

    #[test]
    fn a_line_of_another_form_is_refused_with_the_missing_text() {
        let read = |line| RecordFormat::for_reading("%p:%v").unwrap().read_line(line);
        assert!(read(b"no colon").unwrap_err().contains("\":\" is missing"));
        assert!(
            read(b"x:v")
                .unwrap_err()
                .contains("\"x\" is not a partition")
        );
    }

    #[test]
    fn unknown_fields_escapes_and_forms_are_refused() {
        for format in ["%x", "%", "\\q", "%v{yaml}", "%T"] {
            assert!(RecordFormat::parse(format).is_err(), "{format}");
        }
        for format in ["%k%v", "%o %v"] {
            assert!(RecordFormat::for_reading(format).is_err(), "{format}");
        }
    }
}
