//! Fills the placeholders in a broker's configuration.

use std::path::Path;

use super::providers::Providers;
use crate::build::{ConfigError, Problem};
use crate::keys;
use crate::notice::Notice;
use crate::source::{StaticValue, StaticValues};

const FOLDER_KEYS: [&str; 3] = ["log.dirs", "log.dir", "metadata.log.dir"];

/// Fills the placeholders in `values` and returns the errors. An unresolvable placeholder in a key
/// that has no effect is not an error.
pub(super) fn fill(
    values: &mut StaticValues,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Vec<ConfigError> {
    let written = values.clone();
    let mut errors = Vec::new();
    let texts = written.iter().map(|(key, value)| (key, &*value.text));
    let providers = Providers::new(texts, environment, Path::new(""));
    for (key, StaticValue { text, origin }) in written.iter() {
        let Some(filled) = providers.fill(text).transpose() else {
            continue;
        };
        let known = keys::broker_or_listener_key(key);
        let has_effect = known.is_some_and(|known| known.why_without_effect().is_none());
        let folder_key = FOLDER_KEYS.into_iter().find(|one| *one == key);
        // Release 0.2.0 used a placeholder literally as a directory name, so such a directory may
        // hold data.
        let literal = Vec::from_iter(text.split(',').filter(|one| one.contains("${"))).join(",");
        let why = match (filled, folder_key.filter(|_| has_data(&literal, ""))) {
            (Ok(filled), Some(_)) if has_data(&filled, text) => format!(
                "both {filled} and a directory literally named {text} contain broker data; move \
                 the unwanted one away"
            ),
            (_, Some(key)) => {
                let why = "a directory literally named after the placeholder contains this \
                     broker's data and stays in use; stop the broker and move the directory \
                     to the path that the placeholder resolves to";
                let origin = origin.clone();
                notices.push(Notice::Dangerous { key, origin, why });
                continue;
            }
            (Ok(filled), None) => {
                values.set(key, filled, origin.clone());
                let file = providers.file_of(text);
                values.files.extend(file.map(|path| (key.to_owned(), path)));
                continue;
            }
            (Err(why), None) if has_effect => why,
            (Err(_), None) => continue,
        };
        errors.push(ConfigError {
            key: key.to_owned(),
            origin: origin.clone(),
            problem: Problem::Placeholder(why),
        });
    }
    errors
}

/// Returns true if one of `folders` that is not in `others` contains a broker's data.
fn has_data(folders: &str, others: &str) -> bool {
    let is_other = |folder: &str| others.split(',').any(|other| other.trim() == folder);
    let mut folders = folders.split(',').map(str::trim);
    folders.any(|folder| !is_other(folder) && Path::new(folder).join("meta.properties").exists())
}
