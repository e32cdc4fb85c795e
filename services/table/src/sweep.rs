//! Deletes the files of expired snapshots, and those that no commit took.
//!
//! A file's name has the version for which it was written, and a file that has left the table never
//! returns. So a file that is not newer than the oldest snapshot, and not part of it, is in no
//! snapshot and cannot enter one. No clock is involved, and any committer may sweep at any time.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;

use crate::files::Listing;
use crate::metadata::Snapshot;
use crate::store::{Part, TableStore, relative, version_of};

pub(crate) fn sweep(store: &TableStore, oldest: &Snapshot) -> Outcome {
    for part in Part::ALL {
        let listing = Listing::read(store, part, oldest)?;
        let mut used = BTreeSet::from([relative(&oldest.manifest_list)]);
        for (manifest, entries) in &listing.0 {
            used.insert(relative(&manifest.location));
            used.extend(entries.iter().map(|entry| relative(&entry.location)));
        }
        for folder in ["data", "manifests"] {
            for name in store.list(part, folder)? {
                let path = format!("{folder}/{name}");
                let is_old = version_of(&name).is_some_and(|it| it <= oldest.sequence_number);
                if is_old && !used.contains(&path[..]) {
                    store.delete(part, &path)?;
                }
            }
        }
    }
    Ok(())
}
