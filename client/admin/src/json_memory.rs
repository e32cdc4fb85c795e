//! Estimates the memory that the fields of a value take, before they are built. A field of ten
//! bytes takes hundreds, so the size of a value is no guide.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::brief::quoted;

use crate::fields::{DEPTH_MAX, PATH_BYTES_MAX};
use crate::json::Json;
use crate::version::Version;

/// The memory for a field and for an item of an array, in all maps that compare two values.
const FIELD_BYTES: usize = 400;
const ITEM_BYTES: usize = 64;
/// The number of those maps that have a copy of the field's path.
const PATH_COPIES: usize = 3;

/// Returns the approximate memory for comparing the fields of this value with those of a similar
/// one. The text need not be valid JSON.
pub(crate) fn field_memory_bytes(json: Json<'_>) -> usize {
    let text = json.unwrap_or_default().trim_ascii_start();
    if !matches!(text.first(), Some(b'{' | b'[')) {
        return 0;
    }
    // The lengths of the paths of the enclosing objects, by depth.
    let mut path_bytes = [0; DEPTH_MAX + 1];
    let mut depth = 0;
    // The items of an array are parsed one after the other, so only the largest one counts.
    let mut array_depth = None;
    let (mut total_bytes, mut item_bytes, mut item_bytes_max) = (0, 0, 0);
    let mut name_bytes = 0;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        let parent_bytes = path_bytes[depth.min(DEPTH_MAX)];
        match byte {
            b'"' => name_bytes = skip_string(&mut bytes),
            b'{' | b'[' => {
                depth += 1;
                path_bytes[depth.min(DEPTH_MAX)] = PATH_BYTES_MAX.min(parent_bytes + name_bytes);
                array_depth = array_depth.or_else(|| (*byte == b'[').then_some(depth));
            }
            b'}' | b']' => {
                if array_depth.take_if(|at| *at == depth).is_some() {
                    item_bytes = 0;
                }
                depth = depth.saturating_sub(1);
            }
            b',' if array_depth == Some(depth) => {
                total_bytes += ITEM_BYTES;
                item_bytes = 0;
            }
            b',' if array_depth.is_some() => item_bytes += ITEM_BYTES,
            b':' if array_depth.is_some() => item_bytes += FIELD_BYTES,
            b':' => total_bytes += FIELD_BYTES + PATH_COPIES * (parent_bytes + name_bytes),
            _ => {}
        }
        item_bytes_max = item_bytes_max.max(item_bytes);
    }
    total_bytes + item_bytes_max
}

/// Refuses a value whose fields do not fit in this memory.
pub(crate) fn check_fields(version: &Version, memory_bytes: usize) -> Outcome {
    let json = version.json.as_deref();
    // A field takes at least one byte of the value, so most values need not be scanned.
    let field_bytes_max = FIELD_BYTES + 2 * PATH_COPIES * PATH_BYTES_MAX;
    let may_be_large = json.map_or(0, <[u8]>::len) > memory_bytes / field_bytes_max;
    if !may_be_large || field_memory_bytes(json) <= memory_bytes {
        return Ok(());
    }
    let key = quoted(version.entry.record.key.as_deref().unwrap_or_default());
    let what = format!("a value of key {key} has too many fields for the broker's memory");
    Err(
        Error::new(Reason::KeyTooLarge, ErrorKind::InvalidInput, what)
            .hint("use the command line, which has the memory of its own machine"),
    )
}

/// Skips the rest of a string, and returns its length.
fn skip_string(bytes: &mut std::slice::Iter<'_, u8>) -> usize {
    let len = bytes.len();
    while let Some(byte) = bytes.next().filter(|byte| **byte != b'"') {
        if *byte == b'\\' {
            bytes.next();
        }
    }
    len - bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(text: &str) -> usize {
        field_memory_bytes(Some(text.as_bytes()))
    }

    #[test]
    fn fields_and_their_paths_count_but_text_does_not() {
        assert_eq!(estimate("a:b:c"), 0);
        assert_eq!(estimate(r#"{"a":"\":::{{{"}"#), estimate(r#"{"a":1}"#));
        let nested = format!(r#"{{"{}":{{"a":1,"b":2}}}}"#, "x".repeat(1_000));
        assert!(estimate(&nested) > 3 * (FIELD_BYTES + 3_000));
        assert_eq!(
            estimate(&format!("{}{}", "[".repeat(50), "]".repeat(99))),
            0
        );
    }

    #[test]
    fn only_the_largest_item_of_an_array_counts_with_its_fields() {
        let items = estimate(r#"[{"a":1},{"a":1,"b":2},{"a":1}]"#);
        assert_eq!(items, 2 * FIELD_BYTES + 3 * ITEM_BYTES);
    }
}
