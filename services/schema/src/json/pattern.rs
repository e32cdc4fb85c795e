//! Translates JavaScript regular expressions for the `regex` crate, which never backtracks. A
//! pattern with look-around or a back-reference is valid in a schema, but cannot be evaluated.

use regex::{Regex, RegexBuilder};

use super::values::clipped;

const MAX_TEXT_BYTES: usize = 16 << 10;
const MAX_COMPILED_BYTES: usize = 256 << 10;
const SPACE: &str = r"\t-\r \xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000\ufeff";

/// Translates a pattern. Rejects only what no dialect accepts: unbalanced brackets, or a trailing
/// backslash.
pub(super) fn translate(pattern: &str) -> Result<String, String> {
    let broken = || {
        format!(
            "the pattern {} has an unpaired bracket or backslash",
            clipped(pattern)
        )
    };
    let mut out = String::new();
    let mut groups = 0_usize;
    let mut in_class = false;
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => {
                out += &escape(chars.next().ok_or_else(broken)?, in_class);
                continue;
            }
            '.' if !in_class => {
                out += r"[^\n\r\u2028\u2029]";
                continue;
            }
            // The `regex` crate has nested classes and class operators, so escape these characters.
            '[' | '&' | '~' if in_class => out.push('\\'),
            '-' if in_class && out.ends_with('-') && !out.ends_with(r"\-") => out.push('\\'),
            '[' | ']' => in_class = c == '[',
            '(' if !in_class => groups += 1,
            ')' if !in_class => groups = groups.checked_sub(1).ok_or_else(broken)?,
            _ => {}
        }
        out.push(c);
    }
    if in_class || groups > 0 {
        Err(broken())
    } else {
        Ok(out)
    }
}

fn escape(c: char, in_class: bool) -> String {
    let not = if c.is_ascii_uppercase() { "^" } else { "" };
    match c {
        'd' | 'D' => format!("[{not}0-9]"),
        'w' | 'W' => format!("[{not}0-9A-Za-z_]"),
        's' | 'S' => format!("[{not}{SPACE}]"),
        'b' if in_class => r"\x08".to_owned(),
        'b' | 'B' => format!(r"(?-u:\{c})"),
        'a' | '<' | '>' => c.to_string(),
        _ => format!(r"\{c}"),
    }
}

pub(super) fn compile(pattern: &str) -> Option<Regex> {
    let text = translate(pattern)
        .ok()
        .filter(|text| text.len() <= MAX_TEXT_BYTES)?;
    RegexBuilder::new(&text)
        .size_limit(MAX_COMPILED_BYTES)
        .nest_limit(50)
        .build()
        .ok()
}

/// Returns whether two patterns are anchored to different literal prefixes, like `^s_` and `^n_`,
/// so that no string matches both.
pub(super) fn exclude_each_other(one: &str, other: &str) -> bool {
    fn start(pattern: &str) -> &str {
        let body = pattern
            .strip_prefix('^')
            .filter(|body| !body.contains('|'))
            .unwrap_or("");
        let rest = body.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_-".contains(c));
        let optional = usize::from(rest.starts_with(['?', '*', '{', '+']));
        &body[..(body.len() - rest.len()).saturating_sub(optional)]
    }
    start(one)
        .bytes()
        .zip(start(other).bytes())
        .any(|(a, b)| a != b)
}
