//! Compares Protobuf keys without their schema. Serializers differ in the order of fields, in
//! whether they write defaults, and in how they name the first message.

use prost::encoding::{WireType, decode_key, decode_varint};

const DEPTH_MAX: usize = 8;

#[derive(Debug, PartialEq)]
pub(super) enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Message(Vec<(u32, Value<'a>)>),
}

/// Splits the bytes after a schema id into the message indexes and the message.
pub(super) fn split_indexes(mut bytes: &[u8]) -> Option<(Vec<u64>, &[u8])> {
    let count = decode_varint(&mut bytes).ok()? / 2;
    let indexes = (0..count).map(|_| decode_varint(&mut bytes).ok());
    let indexes = indexes.collect::<Option<_>>()?;
    Some((if count == 0 { vec![0] } else { indexes }, bytes))
}

/// Returns the fields in the order of their numbers, without those that are zero or empty.
pub(super) fn normalized(mut bytes: &[u8], depth: usize) -> Option<Value<'_>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let fixed = |bytes: &[u8]| {
            Value::Number(bytes.iter().fold(0, |sum, it| (sum << 8) | u64::from(*it)))
        };
        let value = match wire_type {
            WireType::Varint => Value::Number(decode_varint(&mut bytes).ok()?),
            WireType::ThirtyTwoBit => fixed(bytes.split_off(..4)?),
            WireType::SixtyFourBit => fixed(bytes.split_off(..8)?),
            WireType::LengthDelimited => {
                let len = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                let inner = bytes.split_off(..len)?;
                // Some texts are also valid messages.
                let may_be_message = depth < DEPTH_MAX && inner.iter().any(u8::is_ascii_control);
                let message = may_be_message.then(|| normalized(inner, depth + 1));
                message.flatten().unwrap_or(Value::Bytes(inner))
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        if ![
            Value::Number(0),
            Value::Bytes(&[]),
            Value::Message(Vec::new()),
        ]
        .contains(&value)
        {
            fields.push((number, value));
        }
    }
    fields.sort_by_key(|(number, _)| *number);
    Some(Value::Message(fields))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn no_bytes_panic_and_a_default_field_changes_nothing() {
        let rng = &mut StdRng::seed_from_u64(1);
        let alphabet = [0, 1, 2, 8, 9, 10, 11, 13, 16, 0x80, 0xff];
        for len in (0..14).cycle().take(20_000) {
            let bytes = Vec::from_iter((0..len).map(|_| alphabet[rng.random_range(0..11)]));
            assert!(split_indexes(&bytes).is_none_or(|(_, rest)| rest.len() < len));
            let longer = [&[0x1a, 0][..], &bytes].concat();
            assert_eq!(normalized(&longer, 0), normalized(&bytes, 0));
        }
    }
}
