//! `ottla config check FILE`: reports how Ottla treats each key of a configuration file, without
//! starting a broker. Environment variables only fill placeholders here; they do not set keys,
//! except that `KAFKA_OPTS` can name the JAAS file.

use std::fmt;
use std::path::Path;

use super::build::ConfigError;
use super::document::why_ineffective;
use super::keys;
use super::load::{self, LoadError, Sources};
use super::notice::Notice;
use super::source::Origin;

/// How Ottla treats one key of the file.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyStatus {
    Used,
    WithoutEffect(&'static str),
    Unknown { suggestion: Option<&'static str> },
    Removed(&'static str),
    Invalid(ConfigError),
}

#[derive(Clone, Debug, PartialEq)]
pub struct CheckedKey {
    pub key: String,
    /// `None` if the value may be a secret.
    pub value: Option<String>,
    /// The line number in the file, or 0 for a problem with a key that is not in the file.
    pub line: u32,
    pub verdict: KeyStatus,
    /// Warnings and explanations for this key, one sentence each.
    pub remarks: Vec<Notice>,
}

/// The result for a whole file, in the file's order.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    pub keys: Vec<CheckedKey>,
}

impl Report {
    /// Whether a broker would start with this file.
    pub fn is_valid(&self) -> bool {
        !self
            .keys
            .iter()
            .any(|key| matches!(key.verdict, KeyStatus::Invalid(_)))
    }
}

pub fn report(path: &Path) -> Result<Report, LoadError> {
    let name = path.display().to_string();
    report_with(&name, &load::read_file(path)?, load::java_options())
}

/// Checks the contents of a file. `name` is the file's name in messages.
pub fn report_text(name: &str, text: &[u8]) -> Result<Report, LoadError> {
    report_with(name, text, None)
}

fn report_with(
    name: &str,
    text: &[u8],
    variable: Option<(String, String)>,
) -> Result<Report, LoadError> {
    let file = Some((name.to_owned(), text.to_owned()));
    let (validated, values) = Sources {
        file,
        environment: Vec::from_iter(variable),
        ..Sources::default()
    }
    .validate()?;
    let mut keys = Vec::new();
    for (key, value) in values.iter() {
        let Origin::File { line, .. } = value.origin else {
            continue;
        };
        let error = validated.errors.iter().find(|error| error.key == key);
        let notices = || {
            validated
                .notices
                .iter()
                .filter(|notice| notice.key() == key)
        };
        let verdict = match error {
            Some(error) => KeyStatus::Invalid(error.clone()),
            None => verdict(key, notices()),
        };
        let remarks = notices()
            .filter(|notice| is_remark(notice))
            .cloned()
            .collect();
        let value = (!may_be_secret(key, &verdict)).then(|| value.text.clone());
        keys.push(CheckedKey {
            key: key.to_owned(),
            value,
            line,
            verdict,
            remarks,
        });
    }
    for error in validated
        .errors
        .iter()
        .filter(|error| !matches!(error.origin, Origin::File { .. }))
    {
        let key = error.key.clone();
        let verdict = KeyStatus::Invalid(error.clone());
        keys.push(CheckedKey {
            key,
            value: None,
            line: 0,
            verdict,
            remarks: Vec::new(),
        });
    }
    keys.sort_by_key(|key| key.line);
    Ok(Report { keys })
}

fn verdict<'a>(key: &str, mut notices: impl Iterator<Item = &'a Notice>) -> KeyStatus {
    let of_notice = notices.find_map(|notice| match notice {
        Notice::UnknownKey { suggestion, .. } => Some(KeyStatus::Unknown {
            suggestion: *suggestion,
        }),
        Notice::RemovedKey { why, .. } => Some(KeyStatus::Removed(why)),
        _ => None,
    });
    let without_effect = || {
        let known = keys::broker_or_listener_key(key);
        known
            .and_then(why_ineffective)
            .map(KeyStatus::WithoutEffect)
    };
    of_notice.or_else(without_effect).unwrap_or(KeyStatus::Used)
}

/// Returns true if the key's value must be hidden, because users share the report when they ask for
/// help. An unknown key may hold a secret too: it belongs to a plug-in or is misspelled.
fn may_be_secret(key: &str, verdict: &KeyStatus) -> bool {
    let meant = match verdict {
        KeyStatus::Removed(_) => return key.ends_with("password"),
        KeyStatus::Unknown { suggestion } => suggestion.and_then(keys::broker_key),
        _ => keys::broker_or_listener_key(key),
    };
    meant.is_none_or(super::Key::is_sensitive)
}

fn is_remark(notice: &Notice) -> bool {
    !matches!(
        notice,
        Notice::UnknownKey { .. } | Notice::RemovedKey { .. } | Notice::WithoutEffect { .. }
    )
}

impl fmt::Display for KeyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyStatus::Used => f.write_str("used"),
            KeyStatus::WithoutEffect(why) => write!(f, "accepted without effect: {why}"),
            KeyStatus::Unknown {
                suggestion: Some(name),
            } => {
                write!(f, "unknown, ignored; did you mean {name}?")
            }
            KeyStatus::Unknown { suggestion: None } => f.write_str("unknown, ignored"),
            KeyStatus::Removed(why) => write!(f, "removed in Kafka 4, ignored: {why}"),
            KeyStatus::Invalid(error) => write!(f, "refused: {}", error.problem),
        }
    }
}

/// Prints one line per key, with its remarks indented below.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for checked in &self.keys {
            let CheckedKey {
                key, line, verdict, ..
            } = checked;
            match &checked.value {
                _ if *line == 0 => write!(f, "     {key}")?,
                Some(value) => write!(f, "{line:>4} {key}={value}")?,
                None => write!(f, "{line:>4} {key}=(hidden)")?,
            }
            writeln!(f, "  {verdict}")?;
            for remark in &checked.remarks {
                writeln!(f, "     ! {remark}")?;
            }
        }
        Ok(())
    }
}
