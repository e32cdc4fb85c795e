//! Loads the configuration: product defaults < file < environment < overrides, merged into one set
//! of values that each record their origin. The file is Kafka's `server.properties`, and
//! environment variables follow the naming rule of Kafka's official Docker image.
//!
//! This is the only part of the crate that does I/O ([`Sources::from_system`]). Everything else
//! works on its arguments.

mod environment;
mod memory_limit;
mod placeholders;
mod properties;
mod providers;

pub use environment::{is_configuration, key_of_variable};
pub use properties::{Entry, PropertiesError};
pub use providers::Providers;
pub(crate) use providers::has_placeholder;

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::build::{BuildOptions, Validated, validate};
use super::notice::Notice;
use super::source::{Origin, StaticValues};
use super::{Config, ConfigErrors, LogFormat, keys};

/// The maximum size of a configuration file. A larger file was almost certainly named by mistake.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// How many characters of a key an error shows, which is enough to recognize the type of file.
const KEY_SHOWN_CHARS: usize = 60;

/// All sources of a configuration, lowest precedence first.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The defaults of this variant of the product (`ottla dev`, the Docker image) and of this
    /// machine. DescribeConfigs reports them as defaults.
    pub defaults: Vec<(String, String)>,
    /// Name and content of the file.
    pub file: Option<(String, Vec<u8>)>,
    pub environment: Vec<(String, String)>,
    /// The `key=value` overrides from the command line.
    pub overrides: Vec<String>,
    /// Allows unauthenticated listeners on any address.
    pub insecure: bool,
    pub hostname: Option<String>,
}

/// A loaded configuration with its notices.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: Config,
    pub notices: Vec<Notice>,
}

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error(
        "{} is larger than {MAX_FILE_BYTES} bytes, which is too large for a configuration file",
        path.display()
    )]
    TooLarge { path: PathBuf },
    #[error(
        "{name} is not a properties file: save one key=value per line as plain text, as for Kafka"
    )]
    OtherFormat { name: String },
    #[error(
        "{name} contains no broker key: {key} is not one{}",
        suggestion.map_or_else(String::new, |name| format!("; did you mean {name}?"))
    )]
    NoBroker {
        name: String,
        key: String,
        suggestion: Option<&'static str>,
    },
    #[error("{name}:{}: {error}", error.line())]
    Syntax {
        name: String,
        error: PropertiesError,
    },
    #[error("environment variable {0} is not UTF-8")]
    Variable(String),
    #[error("override '{0}' is not of the form key=value")]
    Override(String),
    #[error(transparent)]
    Values(#[from] ConfigErrors),
}

impl LoadError {
    /// Returns true if the file does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, LoadError::Read { error, .. } if error.kind() == io::ErrorKind::NotFound)
    }
}

/// Returns the variable with Kafka's JVM options and its value, if it is set.
pub(crate) fn java_options() -> Option<(String, String)> {
    let name = crate::java_options::VARIABLE;
    Some((name.to_owned(), std::env::var(name).ok()?))
}

impl Sources {
    /// Reads the file, the process's environment, the host name and the memory limit.
    pub fn from_system(file: Option<&Path>, overrides: &[String]) -> Result<Sources, LoadError> {
        let file = match file {
            Some(path) => Some((path.display().to_string(), read_file(path)?)),
            None => None,
        };
        let mut environment = Vec::new();
        for (name, value) in std::env::vars_os() {
            let Ok(name) = name.into_string() else {
                continue;
            };
            match value.into_string() {
                Ok(value) => environment.push((name, value)),
                Err(_) if is_configuration(&name) => return Err(LoadError::Variable(name)),
                Err(_) => {}
            }
        }
        let hostname = Some(ottla_os::hostname()).filter(|name| !name.is_empty());
        let overrides = overrides.to_vec();
        let memory = memory_limit::detect(ottla_os::kernel_file);
        let memory = memory.or_else(ottla_os::physical_memory_bytes);
        let memory = memory.map(|bytes| (crate::memory::KEY.to_owned(), bytes.to_string()));
        Ok(Sources {
            defaults: Vec::from_iter(memory),
            file,
            environment,
            overrides,
            hostname,
            ..Sources::default()
        })
    }

    /// Returns the configured log format, even if the rest of the configuration is invalid.
    pub fn log_format(&self) -> LogFormat {
        let without_file = || Sources {
            file: None,
            ..self.clone()
        };
        let merged = self.clone().merge().or_else(|_| without_file().merge());
        let format = merged
            .ok()
            .and_then(|(values, _)| values.text("ottla.log.format").map(str::to_owned));
        LogFormat::named(format.as_deref().unwrap_or_default().trim())
    }

    pub fn load(self) -> Result<Loaded, LoadError> {
        let (validated, _) = self.validate()?;
        match validated.config {
            Some(config) => Ok(Loaded {
                config,
                notices: validated.notices,
            }),
            None => Err(LoadError::Values(ConfigErrors(validated.errors))),
        }
    }

    /// Like [`Sources::load`], but returns the notices even if there are errors, and also the
    /// values before placeholders are filled.
    pub(super) fn validate(self) -> Result<(Validated, StaticValues), LoadError> {
        let build_options = self.build_options();
        let environment = self.environment.clone();
        let (written, mut notices) = self.merge()?;
        let mut values = written.clone();
        let mut errors = placeholders::fill(&mut values, &environment, &mut notices);
        let mut validated = validate(values, &build_options);
        notices.append(&mut validated.notices);
        validated.notices = notices;
        if !errors.is_empty() {
            let is_reported = |key: &str| errors.iter().any(|error| error.key == key);
            validated.errors.retain(|error| !is_reported(&error.key));
            errors.append(&mut validated.errors);
            validated.config = None;
            validated.errors = errors;
        }
        Ok((validated, written))
    }

    fn build_options(&self) -> BuildOptions {
        let hostname = self.hostname.clone();
        BuildOptions {
            insecure: self.insecure,
            hostname: hostname.unwrap_or_else(|| BuildOptions::default().hostname),
        }
    }

    fn merge(self) -> Result<(StaticValues, Vec<Notice>), LoadError> {
        let mut values = StaticValues::default();
        let mut notices = Vec::new();
        for (name, text) in self.defaults {
            values.set(name, text, Origin::Default);
        }
        if let Some((name, text)) = self.file {
            merge_file(&name, &text, &mut values, &mut notices)?;
        }
        for (variable, text) in self.environment {
            if let Some(path) = crate::sasl::file_in(&variable, &text) {
                values.set(
                    crate::sasl::JAAS_FILE,
                    path,
                    Origin::Environment { variable },
                );
                continue;
            }
            if let Some(key) = environment::key_of_setting(&variable, &text) {
                values.set(key, text, Origin::Environment { variable });
            }
        }
        for assignment in self.overrides {
            let (key, text) = assignment
                .split_once('=')
                .filter(|(key, _)| !key.trim().is_empty())
                .ok_or_else(|| LoadError::Override(assignment.clone()))?;
            values.set(key.trim(), text.trim(), Origin::Override);
        }
        Ok((values, notices))
    }
}

fn broker_entries(name: &str, text: &[u8]) -> Result<Vec<Entry>, LoadError> {
    let other = || LoadError::OtherFormat {
        name: name.to_owned(),
    };
    let extensions = [".toml", ".yaml", ".yml", ".json"];
    if extensions.iter().any(|one| name.ends_with(one)) {
        return Err(other());
    }
    let entries = entries(name, text)?;
    if !entries
        .iter()
        .any(|entry| keys::is_broker_setting(&entry.key))
    {
        // These characters occur in no key. The file is probably HTML, JSON or a word processor's
        // format.
        if entries
            .iter()
            .any(|entry| entry.key.contains(['{', '<', '"', '[']))
        {
            return Err(other());
        }
        if let Some(Entry { key, .. }) = entries.first() {
            return Err(LoadError::NoBroker {
                name: name.to_owned(),
                key: key.chars().take(KEY_SHOWN_CHARS).collect(),
                suggestion: keys::suggest_broker_key(key),
            });
        }
    }
    Ok(entries)
}

fn merge_file(
    name: &str,
    text: &[u8],
    values: &mut StaticValues,
    notices: &mut Vec<Notice>,
) -> Result<(), LoadError> {
    let entries = broker_entries(name, text)?;
    let file: Arc<str> = Arc::from(name);
    for entry in entries {
        let Entry { key, value, .. } = entry;
        let origin = Origin::File {
            name: file.clone(),
            line: entry.line,
        };
        if entry.latin1 {
            notices.push(Notice::Latin1 {
                key: key.clone(),
                origin: origin.clone(),
            });
        }
        if has_quotes_or_comment(&value) && keys::is_broker_setting(&key) {
            notices.push(Notice::Verbatim {
                key: key.clone(),
                origin: origin.clone(),
            });
        }
        let before = values.set(key.clone(), value, origin.clone());
        let earlier = before
            .map(|value| value.origin)
            .filter(|one| *one != Origin::Default);
        if let Some(earlier) = earlier {
            notices.push(Notice::SetTwice {
                key,
                origin,
                earlier,
            });
        }
    }
    Ok(())
}

fn has_quotes_or_comment(value: &str) -> bool {
    let value = value.trim();
    let is_quoted = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    is_quoted('"') || is_quoted('\'') || value.contains(" #") || value.contains("\t#")
}

/// Reads the entries of any properties file, such as a client's.
pub fn read_properties(path: &Path) -> Result<Vec<Entry>, LoadError> {
    entries(&path.display().to_string(), &read_file(path)?)
}

fn entries(name: &str, text: &[u8]) -> Result<Vec<Entry>, LoadError> {
    properties::parse(text).map_err(|error| LoadError::Syntax {
        name: name.to_owned(),
        error,
    })
}

/// Reads a configuration file.
#[expect(
    clippy::disallowed_types,
    reason = "this is where the configuration is read from disk"
)]
pub fn read_file(path: &Path) -> Result<Vec<u8>, LoadError> {
    let failed = |error| LoadError::Read {
        path: path.to_owned(),
        error,
    };
    let mut text = Vec::new();
    let file = std::fs::File::open(path).map_err(failed)?;
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(failed)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(LoadError::TooLarge {
            path: path.to_owned(),
        });
    }
    Ok(text)
}
