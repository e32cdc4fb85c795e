//! Parses Java properties files: comments, continuation lines, escapes, and `=`, `:` or whitespace
//! between key and value. Each entry records the line on which it starts.
//!
//! Java reads these files as Latin-1, but editors write UTF-8 or UTF-16. This parser honors a
//! byte-order mark, and reads an entry as UTF-8, or as Latin-1 if it is not valid UTF-8. Otherwise
//! it differs from Java only where Java would silently misread the file: invisible whitespace is
//! not part of a key, and a malformed `\u` escape, an entry without a key and binary data are
//! errors with a line number.

use std::iter::Peekable;
use std::str::Chars;

use crate::text::{Unreadable, as_utf8};

/// One `key=value`, unescaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    pub value: String,
    /// The first line of the entry, counted from 1.
    pub line: u32,
    /// The entry has characters that were decoded as Latin-1.
    pub latin1: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PropertiesError {
    #[error("\\u must be followed by four hexadecimal digits")]
    UnicodeEscape { line: u32 },
    #[error("there is no key before the value")]
    NoKey { line: u32 },
    #[error("{0}; save the file as UTF-8")]
    Encoding(#[from] Unreadable),
    #[error(
        "the line contains NUL bytes: the file is binary, or UTF-16 without a byte-order mark; \
         save the file as UTF-8"
    )]
    NoText { line: u32 },
    #[error("the line mixes UTF-8 with another encoding; save the file as UTF-8")]
    TwoEncodings { line: u32 },
}

impl PropertiesError {
    pub fn line(&self) -> u32 {
        match self {
            PropertiesError::Encoding(Unreadable { line, .. })
            | PropertiesError::UnicodeEscape { line }
            | PropertiesError::NoKey { line }
            | PropertiesError::NoText { line }
            | PropertiesError::TwoEncodings { line } => *line,
        }
    }
}

/// Returns all entries in file order, including repeated keys.
pub(crate) fn parse(text: &[u8]) -> Result<Vec<Entry>, PropertiesError> {
    let text = as_utf8(text.to_owned())?;
    let mut entries = Vec::new();
    let mut lines = natural_lines(&text).zip(1..);
    while let Some((first, line)) = lines.next() {
        let first = without_indent(first);
        if first.is_empty() || first.starts_with(b"#") || first.starts_with(b"!") {
            continue;
        }
        let mut logical = first.to_owned();
        while continues(&logical) {
            logical.pop();
            let Some((next, _)) = lines.next() else { break };
            logical.extend_from_slice(without_indent(next));
        }
        entries.extend(parse_entry(logical, line)?);
    }
    Ok(entries)
}

/// Splits the text into lines as Java does: at `\n`, `\r` or `\r\n`.
fn natural_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'\n').flat_map(|line| {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        line.split(|byte| *byte == b'\r')
    })
}

fn without_indent(line: &[u8]) -> &[u8] {
    // A byte-order mark appears at the start of a line if two files were concatenated.
    let line = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line);
    let blanks = line.iter().take_while(|byte| is_blank(char::from(**byte)));
    &line[blanks.count()..]
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\u{c}')
}

/// Returns true if the line ends in an odd number of backslashes, which escapes the line break.
fn continues(line: &[u8]) -> bool {
    line.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

/// Decodes an entry, and returns whether it had to be read as Latin-1. A mix of Latin-1 and UTF-8
/// is an error: decoding the UTF-8 part as Latin-1 would make a path name a different directory.
fn decode(bytes: Vec<u8>, line: u32) -> Result<(String, bool), PropertiesError> {
    if bytes.contains(&0) {
        return Err(PropertiesError::NoText { line });
    }
    match String::from_utf8(bytes) {
        Ok(text) => Ok((text, false)),
        Err(error) => {
            let bytes = error.into_bytes();
            if bytes.utf8_chunks().any(|chunk| !chunk.valid().is_ascii()) {
                return Err(PropertiesError::TwoEncodings { line });
            }
            Ok((bytes.into_iter().map(char::from).collect(), true))
        }
    }
}

fn parse_entry(logical: Vec<u8>, line: u32) -> Result<Option<Entry>, PropertiesError> {
    let (logical, latin1) = decode(logical, line)?;
    let mut chars = logical.chars().peekable();
    let key = take_text(&mut chars, line, |c| is_blank(c) || c == '=' || c == ':')?;
    let key = key.trim().to_owned();
    skip_blanks(&mut chars);
    let separated = chars.next_if(|c| matches!(c, '=' | ':')).is_some();
    skip_blanks(&mut chars);
    let value = take_text(&mut chars, line, |_| false)?;
    match (key.is_empty(), separated || !value.is_empty()) {
        (false, _) => Ok(Some(Entry {
            key,
            value,
            line,
            latin1,
        })),
        (true, true) => Err(PropertiesError::NoKey { line }),
        (true, false) => Ok(None),
    }
}

fn skip_blanks(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|c| is_blank(*c)).is_some() {}
}

/// Reads and unescapes text up to the first unescaped character for which `ends` returns true.
fn take_text(
    chars: &mut Peekable<Chars<'_>>,
    line: u32,
    ends: impl Fn(char) -> bool,
) -> Result<String, PropertiesError> {
    let mut text = String::new();
    while let Some(c) = chars.next_if(|c| !ends(*c)) {
        if c != '\\' {
            text.push(c);
            continue;
        }
        match chars.next() {
            Some('t') => text.push('\t'),
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('f') => text.push('\u{c}'),
            Some('u') => text.push(unicode_escape(chars, line)?),
            Some(other) => text.push(other),
            None => {}
        }
    }
    Ok(text)
}

/// Parses a `\u` escape: four hex digits, or a surrogate pair of two escapes.
fn unicode_escape(chars: &mut Peekable<Chars<'_>>, line: u32) -> Result<char, PropertiesError> {
    let broken = PropertiesError::UnicodeEscape { line };
    let unit = four_digits(chars).ok_or_else(|| broken.clone())?;
    if let Some(c) = char::from_u32(unit) {
        return Ok(c);
    }
    if chars.next() != Some('\\') || chars.next() != Some('u') {
        return Err(broken);
    }
    let low = four_digits(chars).ok_or_else(|| broken.clone())?;
    let pair = [
        u16::try_from(unit).unwrap_or(0),
        u16::try_from(low).unwrap_or(0),
    ];
    char::decode_utf16(pair)
        .next()
        .and_then(Result::ok)
        .ok_or(broken)
}

fn four_digits(chars: &mut Peekable<Chars<'_>>) -> Option<u32> {
    (0..4).try_fold(0, |number, _| {
        Some(number * 16 + chars.next()?.to_digit(16)?)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn pairs(text: &str) -> Vec<(String, String, u32)> {
        parse(text.as_bytes())
            .unwrap()
            .into_iter()
            .map(|e| (e.key, e.value, e.line))
            .collect()
    }

    fn pair(text: &str) -> (String, String) {
        let mut all = pairs(text);
        assert_eq!(all.len(), 1, "{all:?}");
        let (key, value, _) = all.remove(0);
        (key, value)
    }

    #[test]
    fn key_and_value_are_separated_as_in_java() {
        for text in [
            "a.b=1",
            "a.b = 1",
            "a.b: 1",
            "a.b 1",
            "  a.b\t:\t1",
            "a.b\u{c}=1",
        ] {
            assert_eq!(pair(text), ("a.b".into(), "1".into()), "{text}");
        }
        assert_eq!(pair("a"), ("a".into(), String::new()));
        assert_eq!(pair("a=b=c"), ("a".into(), "b=c".into()));
        assert_eq!(pair("a= b c "), ("a".into(), "b c ".into()));
        assert_eq!(pair(r"a\=b\ c\:d=x"), ("a=b c:d".into(), "x".into()));
    }

    #[test]
    fn comments_and_empty_lines_are_skipped_and_lines_counted() {
        let text = "# one\r\n! two\n\n  # three\rkey=value\r\nlast=2";
        assert_eq!(
            pairs(text),
            [
                ("key".into(), "value".into(), 5),
                ("last".into(), "2".into(), 6)
            ]
        );
    }

    #[test]
    fn a_backslash_at_the_end_continues_the_line_and_two_do_not() {
        assert_eq!(
            pair("a=b,\\\n    c,\\\r\n\td"),
            ("a".into(), "b,c,d".into())
        );
        assert_eq!(
            pairs("a=b\\\\\nc=d"),
            [("a".into(), "b\\".into(), 1), ("c".into(), "d".into(), 2)]
        );
        assert_eq!(pair("a=b\\"), ("a".into(), "b".into()));
        assert_eq!(
            pair("a=b\\\n# not a comment"),
            ("a".into(), "b# not a comment".into())
        );
    }

    #[test]
    fn escapes_are_javas() {
        assert_eq!(
            pair(r"a=\t\n\r\f\q\\"),
            ("a".into(), "\t\n\r\u{c}q\\".into())
        );
        assert_eq!(pair(r"a=\u00e9\uD83D\uDE00"), ("a".into(), "é😀".into()));
        assert_eq!(
            parse(b"\na=\\u12"),
            Err(PropertiesError::UnicodeEscape { line: 2 })
        );
        assert_eq!(
            parse(b"a=\\uD83D"),
            Err(PropertiesError::UnicodeEscape { line: 1 })
        );
        assert_eq!(
            parse(b"a=\\uD83D\\u0041"),
            Err(PropertiesError::UnicodeEscape { line: 1 })
        );
    }

    #[test]
    fn a_value_without_a_key_is_an_error() {
        assert_eq!(parse(b"x=1\n=2"), Err(PropertiesError::NoKey { line: 2 }));
        assert_eq!(parse(b" \t \\\n"), Ok(vec![]));
    }

    /// An invisible character in a key would make the key unknown, and the broker would start with
    /// the default value.
    #[test]
    fn marks_and_blanks_that_nobody_sees_are_in_no_key() {
        let text = "\u{feff}a=1\n\u{feff}# appended\n\u{feff}b\u{a0}= 2\n\u{a0}c=3";
        let keys = pairs(text).into_iter().map(|(key, value, _)| key + &value);
        assert_eq!(keys.collect::<Vec<_>>(), ["a1", "b2", "c3"]);
    }

    #[test]
    fn letters_are_utf8_or_latin1_and_never_a_mixture() {
        let read = |text: &[u8]| parse(text).map(|mut all| (all[0].value.clone(), all.remove(0)));
        let utf8 = read("a=für".as_bytes()).unwrap();
        assert_eq!((&*utf8.0, utf8.1.latin1), ("für", false));
        // Each line's encoding is detected independently, and comments are ignored.
        let latin1 = read(b"a=f\xfcr\n# \xfc\xc3\xbc \0\nb=f\xc3\xbcr").unwrap();
        assert_eq!((&*latin1.0, latin1.1.latin1), ("für", true));
        let both = read(b"x=1\na=/f\xc3\xbcr/\\\nM\xfcller");
        assert_eq!(both, Err(PropertiesError::TwoEncodings { line: 2 }));
        let cut_off = read(b"x=1\n\0\0\0\0");
        assert_eq!(cut_off, Err(PropertiesError::NoText { line: 2 }));
    }

    proptest::proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "[\\\\ua-f0-9=: \t\r\n#!]{0,80}") {
            let _ = parse(text.as_bytes());
        }
    }
}
