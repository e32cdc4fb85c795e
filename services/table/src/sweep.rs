//! Deletes the files of expired snapshots, and those that no commit took.
//!
//! A file's name has the version for which it was written, and a file that has left the table never
//! returns. So a file that is not newer than the oldest snapshot, and not part of it, is in no
//! snapshot and cannot enter one. No clock is involved, and any committer may sweep at any time.
//! The snapshots that only a tag keeps are not counted here, and their files stay.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;

use crate::files::Listing;
use crate::metadata::{Metadata, Snapshot, summary};
use crate::store::{Part, TableStore, relative, version_of};

const FOLDERS: [&str; 2] = ["data", "manifests"];

/// Sweeps, after checking that the newest snapshot has all its files. It keeps the files of
/// `in_catalog` and of all later snapshots, even if they have expired, and those of tags.
pub(crate) fn sweep(
    store: &TableStore,
    metadata: &Metadata,
    in_catalog: Option<&Snapshot>,
) -> Outcome {
    let snapshots = metadata.history();
    let tagged = &metadata.snapshots[..metadata.snapshots.len() - snapshots.len()];
    let Some((oldest, newest)) = snapshots.first().zip(snapshots.last()) else {
        return Ok(());
    };
    let expired = in_catalog.filter(|it| it.sequence_number < oldest.sequence_number);
    let last_swept = expired.unwrap_or(oldest).sequence_number;
    for part in Part::ALL {
        let mut stored = BTreeSet::new();
        for folder in FOLDERS {
            let names = store.list(part, folder)?.into_iter();
            stored.extend(names.map(|name| format!("{folder}/{name}")));
        }
        let mut used = paths(store, part, newest)?;
        if let Some(missing) = used.difference(&stored).next() {
            return Err(store.damaged(part, missing, "the file does not exist"));
        }
        if snapshots.len() > 1 {
            used = paths(store, part, oldest)?;
        }
        for kept in tagged.iter().chain(expired) {
            used.extend(paths(store, part, kept)?);
        }
        // Manifests go first. Their bounds have values of rows, and a search for a key finds only
        // the data files.
        for path in stored.iter().rev().filter(|it| !used.contains(*it)) {
            let version = path.split_once('/').and_then(|(_, name)| version_of(name));
            if version.is_some_and(|it| it <= last_swept) {
                store.delete(part, path)?;
            }
        }
    }
    Ok(())
}

fn paths(store: &TableStore, part: Part, snapshot: &Snapshot) -> Outcome<BTreeSet<String>> {
    let mut locations = vec![snapshot.manifest_list.clone()];
    let schemas = snapshot.summary.get(summary::SCHEMAS);
    locations.extend(schemas.filter(|_| part == Part::Rows).cloned());
    for (manifest, entries) in Listing::read(store, part, snapshot)?.0 {
        locations.push(manifest.location);
        locations.extend(entries.into_iter().map(|entry| entry.location));
    }
    Ok(locations.iter().map(|it| relative(it).to_owned()).collect())
}
