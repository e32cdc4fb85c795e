//! Finds the keys that were deleted here, and whose tombstones compaction has removed since. The
//! source still has their older values, and nothing in the tail would delete those.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::Outcome;
use ottla_client::record::Record;

use super::plan::ReturnPlan;
use super::scan::Scan;
use crate::admin::quiet::Ends;

pub(super) type Tombstones = BTreeMap<At, Vec<Record>>;

/// Returns a tombstone for each such key. It takes eight bytes for each record of a partition.
pub(super) fn find(
    here: &mut Cluster,
    source: &mut Cluster,
    plan: &ReturnPlan,
    theirs: &Ends,
    ours: &Ends,
) -> Outcome<Tombstones> {
    let mut found = Tombstones::new();
    for (at, &our_end) in ours {
        let their_end = theirs.get(at).copied().unwrap_or(0);
        let may_lack = plan.topic(&at.0).is_some_and(|it| it.may_lack_tombstones);
        if !may_lack || their_end == 0 || their_end >= our_end {
            continue;
        }
        let mut scan = Scan::of(here, at, 0..our_end)?;
        let mut known = Vec::new();
        while let Some(record) = scan.next()? {
            known.push(hash(&record));
        }
        known.sort_unstable();
        // A key below the log start offset was not deleted; retention has removed its record.
        let start = scan.starts.get(at).copied().unwrap_or(0).min(their_end);
        let mut scan = Scan::of(source, at, start..their_end)?;
        let mut deleted = BTreeSet::new();
        while let Some(record) = scan.next()? {
            if known.binary_search(&hash(&record)).is_err() {
                match (record.key, record.value) {
                    (Some(key), Some(_)) => deleted.insert(key),
                    (Some(key), None) => deleted.remove(&key),
                    (None, _) => false,
                };
            }
        }
        let tombstones = deleted.into_iter().map(|key| Record::new(Some(key), None));
        found.insert(at.clone(), tombstones.collect());
    }
    Ok(found)
}

fn hash(record: &Record) -> u64 {
    let mut hasher = DefaultHasher::new();
    record.key.hash(&mut hasher);
    hasher.finish()
}
