//! Compiles regular expressions that were written for Kafka, which uses Java or RE2 syntax.

use regex::{Captures, Regex, RegexBuilder};

/// Compiles a pattern that must match the whole input. The compiled size is limited to `size_limit`
/// bytes.
pub fn whole(pattern: &str, size_limit: usize) -> Result<Regex, regex::Error> {
    let build = |pattern: &str| {
        RegexBuilder::new(&format!("^(?:{pattern})$"))
            .size_limit(size_limit)
            .build()
    };
    build(pattern).or_else(|error| build(&escape_literals(pattern)).map_err(|_| error))
}

/// Rewrites the literals that the `regex` crate does not support: `\Q...\E`, octal escapes, a `{`
/// that does not start a repetition, and a `[` inside a class.
fn escape_literals(pattern: &str) -> String {
    let tokens = Regex::new(
        r"(?xs) \\Q (?<quoted>.*?) (?:\\E|$) | \\ (?<octal>0[0-7]{0,3}|[1-3][0-7]{2})
          | \\[pPx]\{[^}]*\} | \\. | \{[0-9]+(?:,[0-9]*)?\} | \[:\^?[a-z]+:\] | [\[\]{]",
    );
    let tokens = tokens.expect("a constant pattern");
    let mut in_class = false;
    let rewrite = |token: &Captures<'_>| {
        if let Some(quoted) = token.name("quoted") {
            return regex::escape(quoted.as_str());
        }
        if let Some(Ok(code)) = token
            .name("octal")
            .map(|it| u32::from_str_radix(it.as_str(), 8))
        {
            return format!(r"\x{{{code:x}}}");
        }
        let is_literal = &token[0] == "{" || (&token[0] == "[" && in_class);
        in_class = &token[0] == "[" || (in_class && &token[0] != "]");
        if is_literal {
            regex::escape(&token[0])
        } else {
            token[0].to_owned()
        }
    };
    tokens.replace_all(pattern, rewrite).into_owned()
}

#[cfg(test)]
mod tests {
    use super::whole;

    #[test]
    fn literals_are_read_as_kafka_reads_them() {
        for (pattern, matching, other) in [
            (r"\Qa.b\E-[0-9]{2}", "a.b-12", "axb-12"),
            (r"x\Q(*", "x(*", "x"),
            (r"\0101\102\\Q", r"AB\Q", "AB"),
            (r"job{id}-\p{Lu}{1,2}", "job{id}-AB", "job{id}-ab"),
            (r"[a[]+[[:digit:]]", "a[7", "a]7"),
        ] {
            let regex = whole(pattern, 1 << 20).unwrap();
            assert!(
                regex.is_match(matching) && !regex.is_match(other),
                "{regex}"
            );
        }
        assert!(whole(r"(\Q)\E", 1 << 20).is_err());
    }
}
