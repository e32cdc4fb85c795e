//! Patterns and replacements that behave like those of `java.util.regex`.

use std::sync::LazyLock;

use fancy_regex::RegexBuilder;
use regex::{Captures, Regex};

/// Limits the time that lookaround and backreferences can take for one text.
const BACKTRACKS_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Pattern {
    anywhere: Box<fancy_regex::Regex>,
    whole: Box<fancy_regex::Regex>,
}

impl Pattern {
    pub(crate) fn new(pattern: &str) -> Result<Pattern, String> {
        let compile = |text: &str| {
            let built = RegexBuilder::new(text)
                .backtrack_limit(BACKTRACKS_MAX)
                .build();
            built.map_err(|error| format!("'{pattern}' is not a valid regular expression: {error}"))
        };
        let pattern = translate(pattern);
        Ok(Pattern {
            anywhere: Box::new(compile(&pattern)?),
            whole: Box::new(compile(&format!(r"\A(?:{pattern})\z"))?),
        })
    }

    pub(crate) fn matches_whole(&self, text: &str) -> Result<bool, Box<fancy_regex::Error>> {
        Ok(self.whole.is_match(text)?)
    }

    /// Replaces the first `count` matches.
    pub(crate) fn replace(
        &self,
        text: &str,
        replacement: &str,
        count: usize,
    ) -> Result<String, Box<fancy_regex::Error>> {
        let mut replaced = String::new();
        let mut done = 0;
        for groups in self.anywhere.captures_iter(text).take(count) {
            let groups = groups?;
            let found = groups.get(0).map_or(done..done, |found| found.range());
            replaced.push_str(text.get(done..found.start).unwrap_or_default());
            replaced.push_str(&filled(replacement, &groups));
            done = found.end;
        }
        Ok(replaced + &text[done..])
    }
}

static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
    let tokens = r"(?xs) \\Q (?<quoted>.*?) (?:\\E|$) | \\0 (?<octal>[0-3][0-7]{2}|[0-7]{1,2})
        | (?: \\(?<sign>[pP])\{(?<property>[^}]*)\} | \\[dDsSwWh] ) (?<dash>-)?
        | \(\? (?<flags>[a-zA-Z-]+) (?<end>[:)]) | \\. | \[\^?\]? | \]";
    Regex::new(tokens).expect("a constant pattern")
});

/// Rewrites a pattern into the syntax of fancy-regex, where the two differ.
fn translate(pattern: &str) -> String {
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

/// Expands the group references in `replacement` as Java does. In Java `$1x` is group 1 followed by
/// a letter, whereas the `regex` crate would look for a group named `1x`.
fn filled(replacement: &str, groups: &fancy_regex::Captures<'_, str>) -> String {
    let mut name = String::new();
    let mut letters = replacement.chars();
    while let Some(letter) = letters.next() {
        match (letter, group_at(letters.as_str(), groups)) {
            ('\\', _) => name.extend(letters.next()),
            ('$', Some((group, rest))) => {
                name.push_str(group);
                letters = rest.chars();
            }
            _ => name.push(letter),
        }
    }
    name
}

/// Parses the group reference at the start of `text`. Returns the group's text and the remaining
/// input.
fn group_at<'a>(
    text: &'a str,
    groups: &fancy_regex::Captures<'a, str>,
) -> Option<(&'a str, &'a str)> {
    let numbered = |digits| {
        let (number, rest) = text.split_at_checked(digits)?;
        let number = number.parse().ok().filter(|at| *at < groups.len())?;
        Some((groups.get(number), rest))
    };
    let (group, rest) = match text.strip_prefix('{').and_then(|text| text.split_once('}')) {
        Some((name, rest)) => (Some(groups.name(name)?), rest),
        None => numbered(2).or_else(|| numbered(1))?,
    };
    Some((group.map_or("", |group| group.as_str()), rest))
}
