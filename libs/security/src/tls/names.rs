//! Maps a certificate to a user. The subject is formatted exactly as Java prints it, because
//! existing ACLs contain it in that form, and then `ssl.principal.mapping.rules` is applied.

use x509_parser::asn1_rs::{Any, Tag, ToDer as _};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::{AttributeTypeAndValue, RelativeDistinguishedName};

use crate::Principal;
use crate::java_regex::Pattern;

/// The attributes that have a name in RFC 2253.
const KEYWORDS: &[(&str, &str)] = &[
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Returns a certificate's subject, such as `CN=orders,O=Example`.
pub fn subject(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let part = |part: &RelativeDistinguishedName<'_>| {
        let attributes: Option<Vec<String>> = part.iter().map(attribute).collect();
        Some(attributes?.join("+"))
    };
    let mut parts: Vec<String> = parsed.subject().iter().map(part).collect::<Option<_>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let id = attribute.attr_type().to_id_string();
    let value = attribute.attr_value();
    let keyword = KEYWORDS.iter().find(|one| one.0 == id).map(|one| one.1);
    if let Some((keyword, text)) = keyword.zip(text_of(value)) {
        return Some(format!("{keyword}={}", escaped(&text)));
    }
    let der = value.to_der_vec().ok()?;
    let hex: String = der.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{}=#{hex}", keyword.unwrap_or(&id)))
}

fn text_of(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        _ => None,
    }
}

fn escaped(text: &str) -> String {
    let blank = [' ', '\r'];
    let first = text.len() - text.trim_start_matches(blank).len();
    let inner = first..text.trim_end_matches(blank).len();
    let escape = |(at, letter): (usize, char)| match letter {
        '\0' => "\\00".to_owned(),
        _ if ",=+<>#;\"\\".contains(letter) || !inner.contains(&at) => format!("\\{letter}"),
        _ => letter.to_string(),
    };
    text.char_indices().map(escape).collect()
}

/// The principal mapping rules. The first rule that matches a subject gives the user name.
#[derive(Debug)]
pub struct MappingRules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Replace {
        pattern: Pattern,
        replacement: String,
        case: fn(&str) -> String,
    },
}

impl MappingRules {
    /// Parses a comma-separated list of `DEFAULT` and `RULE:pattern/replacement/[LU]`.
    pub fn parse(text: &str) -> Result<MappingRules, String> {
        let mut rules = Vec::new();
        let mut left = text.trim();
        while !left.is_empty() {
            let form = || format!("'{left}' is neither DEFAULT nor RULE:pattern/replacement/[LU]");
            let (sides, rest) = match left.strip_prefix("RULE:") {
                Some(rule) => {
                    let (pattern, rest) = until_slash(rule).ok_or_else(form)?;
                    let (replacement, rest) = until_slash(rest).ok_or_else(form)?;
                    (Some((pattern, replacement)), rest)
                }
                None => (None, left),
            };
            let (word, rest) = rest.split_once(',').unwrap_or((rest, ""));
            if sides.is_none() && word.trim().is_empty() {
                left = rest.trim_start();
                continue;
            }
            rules.push(match (sides, word.trim()) {
                (None, "DEFAULT") => Rule::Default,
                (Some((pattern, replacement)), "") => {
                    Rule::replace(pattern, replacement, str::to_owned)?
                }
                (Some((pattern, replacement)), "L") => {
                    Rule::replace(pattern, replacement, str::to_lowercase)?
                }
                (Some((pattern, replacement)), "U") => {
                    Rule::replace(pattern, replacement, str::to_uppercase)?
                }
                _ => return Err(form()),
            });
            left = rest.trim_start();
        }
        Ok(MappingRules(rules))
    }

    pub fn user(&self, subject: &str) -> Option<Principal> {
        // If a rule cannot be evaluated, reject the subject: a later rule might map it to a
        // different user.
        let name = self
            .0
            .iter()
            .find_map(|rule| rule.apply(subject).transpose())?;
        Some(Principal::user(&name.ok()?))
    }
}

impl Rule {
    fn replace(pattern: &str, replacement: &str, case: fn(&str) -> String) -> Result<Rule, String> {
        Ok(Rule::Replace {
            pattern: Pattern::new(pattern)?,
            replacement: replacement.to_owned(),
            case,
        })
    }

    fn apply(&self, subject: &str) -> Result<Option<String>, Box<fancy_regex::Error>> {
        let Rule::Replace {
            pattern,
            replacement,
            case,
        } = self
        else {
            return Ok(Some(subject.to_owned()));
        };
        if !pattern.matches_whole(subject)? {
            return Ok(None);
        }
        Ok(Some(case(&pattern.replace(
            subject,
            replacement,
            usize::MAX,
        )?)))
    }
}

/// Splits at the first unescaped slash.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|letter| {
        let ends = letter == '/' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        ends
    })
}
