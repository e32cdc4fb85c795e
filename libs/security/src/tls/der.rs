//! Splits and joins DER values with one-byte tags, without interpreting them.

use x509_parser::asn1_rs::{Any, FromDer as _};

pub(super) const INTEGER: u8 = 0x02;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;

#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The whole encoding, including tag and length.
    pub whole: &'a [u8],
}

/// Splits all of `bytes` into consecutive values.
pub(super) fn values(mut bytes: &[u8]) -> Option<Vec<Value<'_>>> {
    let mut values = Vec::new();
    while let Some(&tag) = bytes.first() {
        let (rest, Any { data: content, .. }) = Any::from_der(bytes).ok()?;
        let whole = &bytes[..bytes.len() - rest.len()];
        values.push(Value {
            tag,
            content,
            whole,
        });
        bytes = rest;
    }
    Some(values)
}

/// Returns the elements of `bytes` if it is exactly one sequence.
pub(super) fn sequence(bytes: &[u8]) -> Option<Vec<Value<'_>>> {
    match values(bytes)?[..] {
        [one] if one.tag == SEQUENCE => values(one.content),
        _ => None,
    }
}

pub(super) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let zeros = length.iter().take_while(|byte| **byte == 0).count();
    let header = match length[zeros..] {
        [] => vec![tag, 0],
        [short @ ..0x80] => vec![tag, short],
        ref long => [&[tag, long.iter().fold(0x80, |count, _| count + 1)], long].concat(),
    };
    [header, content].concat()
}
