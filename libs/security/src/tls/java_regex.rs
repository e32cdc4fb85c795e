//! Rewrites a pattern of `java.util.regex` into the syntax of fancy-regex, where the two differ.

use std::sync::LazyLock;

use regex::{Captures, Regex};

static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
    let tokens = r"(?xs) \\Q (?<quoted>.*?) (?:\\E|$) | \\0 (?<octal>[0-3][0-7]{2}|[0-7]{1,2})
        | (?: \\(?<sign>[pP])\{(?<property>[^}]*)\} | \\[dDsSwWh] ) (?<dash>-)?
        | \(\? (?<flags>[a-zA-Z-]+) (?<end>[:)]) | \\. | \[\^?\]? | \]";
    Regex::new(tokens).expect("a constant pattern")
});

pub(super) fn translate(pattern: &str) -> String {
    let mut depth = 0_usize;
    let rewrite = |token: &Captures<'_>| {
        let part = |name| token.name(name).map(|part| part.as_str());
        if let Some(quoted) = part("quoted") {
            return quoted.chars().map(|one| literal(one.into())).collect();
        }
        if let Some(Ok(code)) = part("octal").map(|digits| u32::from_str_radix(digits, 8)) {
            return literal(code);
        }
        if let Some((flags, end)) = part("flags").zip(part("end")).filter(|_| depth == 0) {
            // Drop these flags: Unicode support and Unix line endings are always enabled.
            return match (
                flags.replace(['u', 'U', 'd'], "").trim_end_matches('-'),
                end,
            ) {
                ("", ")") => String::new(),
                (flags, _) => format!("(?{flags}{end}"),
            };
        }
        // After a class such as `\w`, a dash is a literal and does not start a range.
        let (text, dash) = match part("dash") {
            Some(_) => (&token[0][..token[0].len() - 1], r"\-"),
            None => (&token[0], ""),
        };
        let class = match (text, part("property").and_then(class_of)) {
            (_, Some(class)) if part("sign") == Some("P") => format!("[^{class}]"),
            (_, Some(class)) => format!("[{class}]"),
            (r"\h", _) => r"[\t\p{Zs}]".to_owned(),
            (r"\Z", _) => r"(?=\n?\z)".to_owned(),
            (r"\<" | r"\>", _) => text[1..].to_owned(),
            _ => text.to_owned(),
        };
        depth += usize::from(text.starts_with('['));
        depth = depth.saturating_sub(usize::from(text == "]"));
        class + dash
    };
    TOKENS.replace_all(pattern, rewrite).into_owned()
}

fn literal(code: u32) -> String {
    format!(r"\x{{{code:x}}}")
}

/// Returns the contents of a bracket class for a Java property that Unicode lacks or defines
/// differently.
fn class_of(property: &str) -> Option<&'static str> {
    Some(match property {
        "Alnum" => "0-9A-Za-z",
        "Blank" => r"\x20\t",
        "Graph" => r"\x21-\x7e",
        "Print" => r"\x20-\x7e",
        "Punct" => r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e",
        "XDigit" => "0-9A-Fa-f",
        "javaDigit" => r"\d",
        "javaLetter" => r"\p{L}",
        "javaLetterOrDigit" => r"\p{L}\d",
        "javaLowerCase" => r"\p{Lowercase}",
        "javaUpperCase" => r"\p{Uppercase}",
        "javaWhitespace" => r"\s",
        _ => return None,
    })
}
