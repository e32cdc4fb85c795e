//! Formats keys and values, which may be binary, for a table cell or a message.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::csv::BINARY;

const LETTERS_MAX: usize = 200;

/// Formats bytes as one line of limited length, with control characters escaped.
pub fn brief(bytes: &[u8]) -> String {
    let encoded;
    let text = match std::str::from_utf8(bytes) {
        Ok("") => "\"\"",
        Ok(text) => text,
        Err(_) => {
            let enough = &bytes[..bytes.len().min(LETTERS_MAX)];
            encoded = format!("{BINARY}{}", Base64Display::new(enough, &BASE64));
            &encoded
        }
    };
    let mut cell = String::new();
    let mut letters = text.chars();
    for letter in letters.by_ref().take(LETTERS_MAX) {
        if letter.is_control() {
            cell.extend(letter.escape_default())
        } else {
            cell.push(letter)
        }
    }
    if letters.next().is_some() {
        cell += &format!("… ({} bytes)", bytes.len());
    }
    cell
}

/// Formats a key in quotes, for messages. `brief` already quotes an empty key.
pub fn quoted(bytes: &[u8]) -> String {
    match bytes {
        [] => brief(bytes),
        _ => format!("\"{}\"", brief(bytes)),
    }
}
