//! Checks the tiered partitions that have not grown beyond their last backup.
//!
//! No broker copies such a partition, so its backup would be carried forward. But its log may
//! have been truncated and written again, and its tier has then begun a new generation of objects.
//! A truncation comes with a new leader epoch or a restart, so one check for each epoch is enough.

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Outcome, Reason};
use ottla_protocol::types::TopicId;

use super::PartitionId;
use crate::backup::{Copier, Goal};
use crate::catalog::Catalog;
use crate::format::Manifest;
use crate::settings::is_tiered;

#[derive(Default)]
pub(super) struct QuietTiers {
    /// The leader epoch in which each partition's log agreed with its last backup.
    checked: BTreeMap<PartitionId, i32>,
}

impl QuietTiers {
    /// Leaves the topics out of the goal whose logs differ from the archive. If a tier has begun a
    /// new generation, this completes that generation and makes the goal use it.
    pub(super) fn check(
        &mut self,
        goal: &mut Goal,
        last: &Manifest,
        catalog: &Catalog,
        cluster: &mut Cluster,
    ) -> Outcome {
        let (before, now) = (last.partition_offsets(), goal.manifest.partition_offsets());
        self.checked.retain(|id, _| now.contains_key(id));
        let mut tasks = goal.tasks.clone();
        tasks.retain(|task| {
            let settings = goal.manifest.settings.topics.get(&task.topic);
            let end_before = before.get(&task.of()).map_or(0, |marks| marks.end);
            settings.is_some_and(|it| is_tiered(&it.configs))
                && (1..=end_before).contains(&task.end)
        });
        if tasks.is_empty() {
            return Ok(());
        }
        let mut epochs = BTreeMap::new();
        for topic in cluster.metadata(None, false)?.topics {
            for one in topic.partitions {
                let id = (TopicId(topic.topic_id), one.partition_index);
                epochs.insert(id, one.leader_epoch);
            }
        }
        tasks.retain(|task| self.checked.get(&task.of()) != epochs.get(&task.of()));
        let results = Copier::new(catalog.clone(), None).copy(cluster, &tasks, &mut |_| true)?;
        for (task, copied) in tasks.iter().zip(results) {
            let id = task.of();
            let is_whole = !copied.holes.iter().any(|it| now[&id].needs(&it.offsets));
            match copied.error {
                Some(error) if error.reason == Reason::LogTruncatedBelowArchive => {
                    goal.leave_out(task.topic_id, &error.what);
                }
                None if copied.generation == before[&id].generation => {
                    self.checked.extend(epochs.get_key_value(&id));
                }
                None if is_whole => drop(goal.stored.insert(id, (copied.generation, copied.end))),
                None => goal.leave_out(task.topic_id, "records were deleted during its copy"),
                // The next backup tries again. A damaged object is reported by the tier.
                Some(_) => {}
            }
        }
        Ok(())
    }
}
