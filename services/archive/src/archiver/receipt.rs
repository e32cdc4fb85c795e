//! Receipts, in which the brokers tell the manifest writer which objects they have stored for the
//! next backup. They replace a listing of each partition, which a bucket bills like a write.
//!
//! A receipt names only objects that the bucket has acknowledged. A directory gets none, because
//! a write there may have ended below a lost mount. The manifest writer lists every partition that
//! no receipt covers, so a lost or stale receipt costs only requests.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::Outcome;
use ottla_store::owner::Standing;
use serde::{Deserialize, Serialize};

use super::{PartitionId, View};
use crate::backup::Uploaded;
use crate::catalog::Catalog;
use crate::format::SIZE_BYTES_MAX;

pub(super) const PATH_PREFIX: &str = "keeper/receipt-";
/// With fewer partitions to copy, receipts would save too few requests.
const WANTED_MIN: usize = 16;
/// For how many polls the manifest writer waits for receipts before it lists the partitions.
const POLLS_MAX: u32 = 6;

/// Returns whether a backup that waits for `wanted` partitions uses receipts.
pub(super) fn are_used(view: &View, catalog: &Catalog, wanted: usize) -> bool {
    // A cluster owns its archive from feature level 2 on.
    matches!(view.standing, Standing::Owner { .. })
        && ottla_store::is_bucket(catalog.url())
        && wanted >= WANTED_MIN
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The time of the backup that these objects continue.
    pub(super) backup_ms: i64,
    /// The partitions that the broker has finished, each with the last object that it stored.
    pub(super) copied: Vec<(PartitionId, Option<Uploaded>)>,
}

fn path(catalog: &Catalog, node_id: i32) -> String {
    catalog.own_path(&format!("{PATH_PREFIX}{node_id}.json"))
}

impl Receipt {
    pub(super) fn write(&self, catalog: &Catalog, node_id: i32) -> Outcome {
        let bytes = serde_json::to_vec(self).expect("numbers and ids always serialize to JSON");
        // A store that replaces no object keeps a stale receipt.
        catalog
            .store
            .replace(&path(catalog, node_id), vec![bytes.into()])?;
        Ok(())
    }

    fn read(catalog: &Catalog, node_id: i32) -> Outcome<Receipt> {
        let bytes = catalog.store.get(&path(catalog, node_id), SIZE_BYTES_MAX)?;
        Ok(serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default())
    }
}

/// The manifest writer's wait for the receipts of one backup.
#[derive(Default)]
pub(super) struct Collector {
    /// The end offset of each partition that has no receipt yet.
    awaited: BTreeMap<PartitionId, i64>,
    polls: u32,
}

impl Collector {
    pub(super) fn new(view: &View, catalog: &Catalog, wanted: &[(PartitionId, i64)]) -> Collector {
        let mut collector = Collector::default();
        if are_used(view, catalog, wanted.len()) {
            collector.awaited.extend(wanted.iter().copied());
        }
        collector
    }

    /// Adds the objects of new receipts to `uploaded`. Returns whether to wait for more.
    pub(super) fn poll(
        &mut self,
        view: &View,
        catalog: &Catalog,
        backup_ms: i64,
        uploaded: &mut BTreeMap<PartitionId, Uploaded>,
    ) -> Outcome<bool> {
        self.polls = self.polls.saturating_add(1);
        if self.polls > POLLS_MAX {
            return Ok(false);
        }
        for node_id in self.awaited_brokers(view) {
            let receipt = Receipt::read(catalog, node_id)?;
            if receipt.backup_ms != backup_ms {
                continue;
            }
            for (id, object) in receipt.copied {
                // An attempt that failed may have asked for less.
                let is_enough = |end: &i64| object.is_none_or(|it| it.end >= *end);
                if self.awaited.get(&id).is_some_and(is_enough) {
                    self.awaited.remove(&id);
                    uploaded.extend(object.map(|object| (id, object)));
                }
            }
        }
        Ok(!self.awaited_brokers(view).is_empty())
    }

    fn awaited_brokers(&self, view: &View) -> BTreeSet<i32> {
        let all = view.partitions.iter();
        let awaited = all.filter(|one| self.awaited.contains_key(&one.id()));
        awaited.filter_map(|one| one.copier).collect()
    }
}

#[cfg(test)]
mod tests {
    use ottla_store::fake::Fake;
    use ottla_store::owner::Branch;

    use super::*;
    use crate::archiver::Placement;

    fn view() -> View {
        let placement = |partition: i32| Placement {
            topic: "t".into(),
            topic_id: Default::default(),
            partition,
            copier: Some(partition % 2),
            is_in_sync: true,
            unsafe_epoch: None,
        };
        View {
            standing: Standing::Owner {
                branch: Branch::FIRST,
                has_conflict: false,
                may_delete: true,
            },
            partitions: (0..WANTED_MIN as i32).map(placement).collect(),
            ..View::default()
        }
    }

    fn catalog(url: &str) -> Catalog {
        Catalog::open_for(Fake::immediate(url).store("broker"), "cluster").unwrap()
    }

    #[test]
    fn receipts_need_a_bucket_and_feature_level_2() {
        let bucket = catalog("s3://b/a");
        assert!(are_used(&view(), &bucket, WANTED_MIN));
        assert!(!are_used(&view(), &catalog("/a"), WANTED_MIN));
        assert!(!are_used(&View::default(), &bucket, WANTED_MIN));
    }

    #[test]
    fn a_backup_waits_a_few_polls_for_receipts_and_ignores_stale_ones() {
        let view = view();
        let catalog = catalog("s3://b/a");
        let wanted = Vec::from_iter(view.partitions.iter().map(|one| (one.id(), 20)));
        let write = |node_id: i32, backup_ms: i64, end: i64| {
            let object = Uploaded {
                generation: 0,
                start: 10,
                end,
            };
            let own = view
                .partitions
                .iter()
                .filter(|it| it.copier == Some(node_id));
            let copied = own.map(|one| (one.id(), Some(object))).collect();
            let receipt = Receipt { backup_ms, copied };
            receipt.write(&catalog, node_id).unwrap();
        };
        let collect = || {
            let mut collector = Collector::new(&view, &catalog, &wanted);
            let mut uploaded = BTreeMap::new();
            let mut waits = 0;
            while collector.poll(&view, &catalog, 5, &mut uploaded).unwrap() {
                waits += 1;
            }
            (waits, uploaded.len())
        };
        write(0, 5, 20);
        assert_eq!(collect(), (POLLS_MAX, WANTED_MIN / 2));
        for (backup_ms, end) in [(4, 20), (5, 19)] {
            write(1, backup_ms, end);
            assert_eq!(collect(), (POLLS_MAX, WANTED_MIN / 2));
        }
        write(1, 5, 20);
        assert_eq!(collect(), (0, WANTED_MIN));
    }
}
