//! Decodes text as editors save it: UTF-8 with or without a byte-order mark, and UTF-16 as written
//! by Windows. Configuration files and message input are read through this module.
//!
//! Only a byte-order mark selects another encoding. Without one, all bytes pass through unchanged,
//! because a message need not be text. A caller that needs text must validate it.

/// The encoding of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8 or arbitrary bytes, which pass through unchanged.
    Bytes,
    Utf16Le,
    Utf16Be,
}

/// The input is UTF-32, which is not supported, or is invalid in the encoding that its byte-order
/// mark declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text starts with a {encoding} byte-order mark but cannot be decoded")]
pub struct Unreadable {
    pub encoding: &'static str,
    /// The line number, counted from 1.
    pub line: u32,
}

impl Encoding {
    /// Detects the encoding from the byte-order mark at the start of a text. Also returns the
    /// length of the mark.
    pub fn of(start: &[u8]) -> Result<(Encoding, usize), Unreadable> {
        let unreadable = |encoding| Err(Unreadable { encoding, line: 1 });
        match start {
            [0xff, 0xfe, 0, 0, ..] => unreadable("UTF-32LE"),
            [0, 0, 0xfe, 0xff, ..] => unreadable("UTF-32BE"),
            [0xef, 0xbb, 0xbf, ..] => Ok((Encoding::Bytes, 3)),
            [0xff, 0xfe, ..] => Ok((Encoding::Utf16Le, 2)),
            [0xfe, 0xff, ..] => Ok((Encoding::Utf16Be, 2)),
            _ => Ok((Encoding::Bytes, 0)),
        }
    }

    /// Converts a text in this encoding, without its byte-order mark, to UTF-8.
    pub fn decode(self, text: Vec<u8>) -> Result<Vec<u8>, Unreadable> {
        let (encoding, unit): (_, fn([u8; 2]) -> u16) = match self {
            Encoding::Bytes => return Ok(text),
            Encoding::Utf16Le => ("UTF-16LE", u16::from_le_bytes),
            Encoding::Utf16Be => ("UTF-16BE", u16::from_be_bytes),
        };
        let (pairs, rest) = text.as_chunks::<2>();
        let mut line = 1;
        let letters = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)))
            .inspect(|letter| line += u32::from(*letter == Ok('\n')));
        match letters.collect::<Result<String, _>>() {
            Ok(decoded) if rest.is_empty() => Ok(decoded.into_bytes()),
            _ => Err(Unreadable { encoding, line }),
        }
    }
}

/// Converts a whole text to UTF-8 according to its byte-order mark, if it has one.
pub fn as_utf8(mut text: Vec<u8>) -> Result<Vec<u8>, Unreadable> {
    let (encoding, mark_bytes) = Encoding::of(&text)?;
    text.drain(..mark_bytes);
    encoding.decode(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn what_cannot_be_read_names_its_encoding_and_line() {
        let why = |bytes: &[u8]| as_utf8(bytes.to_owned()).unwrap_err();
        let at = |encoding, line| Unreadable { encoding, line };
        assert_eq!(why(b"\xff\xfe\0\0a\0\0\0"), at("UTF-32LE", 1));
        assert_eq!(why(b"\0\0\xfe\xff\0\0\0a"), at("UTF-32BE", 1));
        assert_eq!(why(b"\xff\xfea\0\n\0b"), at("UTF-16LE", 2), "half a unit");
        assert_eq!(
            why(b"\xfe\xff\0a\xd8\x3d"),
            at("UTF-16BE", 1),
            "half a pair"
        );
    }

    proptest! {
        #[test]
        fn every_way_to_save_a_text_reads_the_same(text in "\\PC*") {
            let marked = format!("\u{feff}{text}");
            let ways = [
                text.clone().into_bytes(),
                marked.clone().into_bytes(),
                utf16(&marked, u16::to_le_bytes),
                utf16(&marked, u16::to_be_bytes),
            ];
            for way in ways {
                prop_assert_eq!(as_utf8(way).unwrap(), text.as_bytes());
            }
        }
    }
}
