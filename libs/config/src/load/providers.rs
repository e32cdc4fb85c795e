//! Kafka's config providers: `${env:NAME}`, `${file:PATH:KEY}` and `${dir:PATH:FILE}` in values.
//!
//! Kafka leaves an unresolvable placeholder unchanged. Here it is an error, because the literal
//! text would become a password or a directory name.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use regex::{Captures, Regex};

use super::{read_file, read_properties};
use crate::java_pattern;

const KEY: &str = "config.providers";
const PACKAGE: &str = "org.apache.kafka.common.config.provider";
const ENV: &str = "EnvVarConfigProvider";
const FILE: &str = "FileConfigProvider";
const DIRECTORY: &str = "DirectoryConfigProvider";
const PATTERN_BYTES_MAX: usize = 1 << 20;

static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\$\{(?<name>[^}:]*):(?:(?<path>[^}:]*):)?(?<key>[^}]*)\}")
        .expect("a constant pattern")
});

/// The providers that one configuration declares.
pub struct Providers<'a> {
    /// The configuration's entries whose keys start with `config.providers`.
    settings: BTreeMap<String, String>,
    /// Variables that take precedence over the process's environment.
    environment: &'a [(String, String)],
    /// The base directory for relative paths.
    folder: &'a Path,
}

/// Returns the provider class that a conventional provider name stands for.
fn usual_class(name: &str) -> Option<&'static str> {
    match name {
        "env" => Some(ENV),
        "file" => Some(FILE),
        "dir" | "directory" => Some(DIRECTORY),
        _ => None,
    }
}

/// Returns true if the match is probably an intended placeholder. A password may contain `${a:b}`
/// by accident.
fn is_intended(found: &Captures<'_>, text: &str) -> bool {
    usual_class(&found["name"]).is_some() || found[0] == *text.trim()
}

pub(crate) fn has_placeholder(text: &str) -> bool {
    let mut all = PLACEHOLDER.captures_iter(text);
    all.any(|found| is_intended(&found, text))
}

impl<'a> Providers<'a> {
    pub fn new<'v>(
        values: impl Iterator<Item = (&'v str, &'v str)>,
        environment: &'a [(String, String)],
        folder: &'a Path,
    ) -> Providers<'a> {
        let own = values.filter(|(key, _)| key.starts_with(KEY));
        let settings = own.map(|(key, value)| (key.to_owned(), value.trim().to_owned()));
        Providers {
            settings: settings.collect(),
            environment,
            folder,
        }
    }

    /// Fills the placeholders in `text`, or returns `None` if it has none. Substituted values are
    /// not expanded again.
    pub fn fill(&self, text: &str) -> Result<Option<String>, String> {
        if !text.contains("${") {
            return Ok(None);
        }
        let mut filled = String::new();
        let mut copied_to = 0;
        for found in PLACEHOLDER.captures_iter(text) {
            if !self.is_declared(&found["name"]) && !is_intended(&found, text) {
                continue;
            }
            let whole = found.get_match();
            let value = self.value(&found);
            filled += &text[copied_to..whole.start()];
            filled +=
                &value.map_err(|why| format!("{} cannot be resolved: {why}", whole.as_str()))?;
            copied_to = whole.end();
        }
        Ok((copied_to > 0).then(|| (filled + &text[copied_to..]).trim().to_owned()))
    }

    /// Returns the path of a file if `text` is one placeholder for that file's contents.
    pub(super) fn file_of(&self, text: &str) -> Option<String> {
        let found = PLACEHOLDER.captures(text)?;
        let class = self.setting(&found["name"], "class")?;
        let path = self.folder.join(found.name("path")?.as_str());
        (found[0] == *text.trim() && class.ends_with(DIRECTORY))
            .then(|| path.join(&found["key"]).display().to_string())
    }

    fn is_declared(&self, name: &str) -> bool {
        let names = self.settings.get(KEY);
        names.is_some_and(|names| names.split(',').any(|one| one.trim() == name))
    }

    fn setting(&self, name: &str, key: &str) -> Option<&str> {
        let value = self.settings.get(&format!("{KEY}.{name}.{key}"));
        value.map(String::as_str)
    }

    fn value(&self, found: &Captures<'_>) -> Result<String, String> {
        let name = &found["name"];
        let key = &found["key"];
        let path = found.name("path").map_or("", |path| path.as_str());
        let class = self.setting(name, "class");
        let Some(class) = class.filter(|_| self.is_declared(name)) else {
            let class = usual_class(name).unwrap_or("CLASS");
            return Err(format!(
                "add {name} to {KEY}, and set {KEY}.{name}.class={PACKAGE}.{class}"
            ));
        };
        match class.strip_prefix(PACKAGE).and_then(|it| it.get(1..)) {
            Some(ENV) if path.is_empty() => self.variable(name, key),
            Some(ENV) => Err("an environment variable placeholder must not have a path".to_owned()),
            Some(FILE | DIRECTORY) if path.is_empty() => {
                Err("the placeholder must include a path".to_owned())
            }
            Some(FILE) => {
                let entries = read_properties(&self.allowed(name, Path::new(path))?);
                let entries = entries.map_err(|error| error.to_string())?;
                let entry = entries.into_iter().rfind(|entry| entry.key == key);
                let value = entry.map(|entry| entry.value);
                value.ok_or_else(|| format!("{path} has no key {key}"))
            }
            Some(DIRECTORY) if key.contains('/') => Err(format!("{key} is not a valid file name")),
            Some(DIRECTORY) => {
                let file = self.allowed(name, Path::new(path))?.join(key);
                let bytes = read_file(&file).map_err(|error| error.to_string())?;
                let text = crate::text::as_utf8(bytes).ok();
                let text = text.and_then(|bytes| String::from_utf8(bytes).ok());
                // Strip the trailing newline that editors add, which would otherwise become part of
                // a password.
                let text = text.map(|text| text.trim_end_matches(['\r', '\n']).to_owned());
                text.ok_or_else(|| format!("{} is not a text file", file.display()))
            }
            _ => Err(format!(
                "Ottla cannot load the Java class {class}; {ENV}, {FILE} and {DIRECTORY} are \
                 built in"
            )),
        }
    }

    fn variable(&self, name: &str, variable: &str) -> Result<String, String> {
        if let Some(pattern) = self.setting(name, "param.allowlist.pattern") {
            let allowed = java_pattern::whole(pattern, PATTERN_BYTES_MAX);
            let allowed =
                allowed.map_err(|_| "allowlist.pattern is not a valid regular expression")?;
            if !allowed.is_match(variable) {
                return Err(format!("{variable} does not match allowlist.pattern"));
            }
        }
        let given = self.environment.iter().find(|(one, _)| one == variable);
        let value = given.map(|(_, value)| value.clone());
        let value = value.or_else(|| std::env::var(variable).ok());
        value.ok_or_else(|| format!("the environment variable {variable} is not set"))
    }

    fn allowed(&self, name: &str, path: &Path) -> Result<PathBuf, String> {
        let path = self.folder.join(path);
        let allowed = self.setting(name, "param.allowed.paths");
        let is_within = |allowed: &str| normalized(&path).starts_with(normalized(allowed.trim()));
        match allowed.filter(|list| !list.is_empty()) {
            Some(list) if !list.split(',').any(is_within) => {
                Err(format!("{} is not within allowed.paths", path.display()))
            }
            _ => Ok(path),
        }
    }
}

/// Resolves `..` components lexically, without accessing the file system.
fn normalized(path: impl AsRef<Path>) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.as_ref().components() {
        if part != Component::ParentDir || !plain.pop() {
            plain.push(part);
        }
    }
    plain
}
