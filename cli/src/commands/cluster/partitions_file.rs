//! The JSON files of `kafka-reassign-partitions` and `kafka-leader-election`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ottla_protocol::types::BrokerId;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::commands::scope::Scope;
use crate::fault::{Fault, Outcome};
use crate::files::read_text;
use crate::output::notice;

const FORMAT: &str =
    r#"write {"partitions":[{"topic":"orders","partition":0}]}; a move adds "replicas":[1,2]"#;

#[derive(Deserialize)]
#[serde(expecting = "an object with \"partitions\"")]
struct File {
    version: Option<i32>,
    partitions: Vec<Entry>,
}

#[derive(Deserialize, Debug)]
#[serde(expecting = "an object with \"topic\" and \"partition\"")]
pub(super) struct Entry {
    pub(super) topic: String,
    pub(super) partition: i32,
    #[serde(default)]
    pub(super) replicas: Vec<BrokerId>,
    /// A path or `any` for each replica.
    log_dirs: Option<Vec<String>>,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

impl Entry {
    pub(super) fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    /// Returns the replicas for which the file names a log directory.
    pub(super) fn directories(&self) -> impl Iterator<Item = (BrokerId, &str)> {
        let paths = self.log_dirs.iter().flatten().map(String::as_str);
        self.replicas
            .iter()
            .copied()
            .zip(paths)
            .filter(|(_, path)| *path != "any")
    }
}

/// Returns the file's partitions, sorted. There is at least one.
pub(super) fn read(path: &Path) -> Outcome<Vec<Entry>> {
    let entries = parse(&read_text(path)?).map_err(|why| {
        Fault::usage(format!("cannot use {}", path.display()))
            .why(why)
            .hint(FORMAT)
    })?;
    for key in BTreeSet::from_iter(entries.iter().flat_map(|entry| entry.unknown.keys())) {
        notice!("warning: the file's field {key:?} is unknown and has no effect");
    }
    Ok(entries)
}

fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let file: File = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if let Some(version) = file.version.filter(|version| *version != 1) {
        return Err(format!(
            "its version is {version}, and only version 1 exists"
        ));
    }
    let mut entries = file.partitions;
    let mut seen = BTreeSet::new();
    for entry in &entries {
        let replicas = entry.replicas.len();
        let problem = if !seen.insert((&entry.topic, entry.partition)) {
            "is listed twice"
        } else if BTreeSet::from_iter(&entry.replicas).len() < replicas {
            "has two replicas on one broker"
        } else if entry
            .log_dirs
            .as_ref()
            .is_some_and(|dirs| dirs.len() != replicas)
        {
            "needs as many log_dirs as replicas"
        } else {
            continue;
        };
        return Err(format!("{} {problem}", entry.name()));
    }
    if entries.is_empty() {
        return Err("it lists no partition".to_owned());
    }
    entries.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    Ok(entries)
}

pub(super) fn scope(entries: &[Entry]) -> Scope {
    let mut scope = Scope::new();
    for entry in entries {
        let partitions = scope.entry(entry.topic.clone()).or_default();
        partitions.get_or_insert_default().insert(entry.partition);
    }
    scope
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_both_of_kafkas_tools_are_read() {
        let text = r#"{"version":1,"partitions":[
            {"topic":"b","partition":0,"replicas":[2,1],"log_dirs":["any","/d"]},
            {"topic":"a","partition":3}]}"#;
        let entries = parse(text).unwrap();
        assert_eq!(
            Vec::from_iter(entries.iter().map(Entry::name)),
            ["a-3", "b-0"]
        );
        assert_eq!(
            Vec::from_iter(entries[1].directories()),
            [(BrokerId(1), "/d")]
        );
    }

    #[test]
    fn a_file_that_contradicts_itself_is_refused_with_the_cause() {
        for (fields, cause) in [
            (r#"},{"topic":"a","partition":0"#, "a-0 is listed twice"),
            (r#","replicas":[1,1]"#, "two replicas on one broker"),
            (r#","replicas":[1],"log_dirs":[]"#, "as many log_dirs"),
            (",", "trailing comma at line 1"),
        ] {
            let text = format!(r#"{{"partitions":[{{"topic":"a","partition":0{fields}}}]}}"#);
            assert!(parse(&text).unwrap_err().contains(cause), "{text}");
        }
        assert!(parse(r#"{"partitions":[]}"#).is_err());
    }
}
