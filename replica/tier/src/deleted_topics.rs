//! Deletes the objects of tiered topics that have been purged. They have no leader, so one of the
//! brokers that can use the tier does it.
//!
//! Only a deletion that the metadata has recorded counts. A topic's index is deleted last, because
//! it is the sign that the topic was tiered.

use std::collections::BTreeMap;
use std::time::Instant;

use ottla_protocol::types::TopicId;
use ottla_storage::archive::{Name, RECORDS_FOLDER, TIER_FOLDER, folder, index_folder};

use crate::{PartitionId, Tier, TierError};

const PAGE_NAMES: usize = 1_000;

/// For each deleted topic, the last time at which it was first seen or still had records.
pub(crate) type Sightings = BTreeMap<TopicId, Instant>;

impl Tier {
    pub(crate) async fn clean_deleted_topics(&self, seen: &mut Sightings) -> Result<(), TierError> {
        self.check_mark().await?;
        let folders = self.list(TIER_FOLDER, None).await?;
        let image = self.metadata.image();
        let ids = folders.iter().filter_map(|it| it.parse().ok().map(TopicId));
        let ids = Vec::from_iter(ids.filter(|id| image.removals.is_deleted(*id)));
        seen.retain(|id, _| ids.contains(id));
        for id in ids {
            // The wait lets the last leader's requests end, and a running backup finish.
            let now = self.clock.now();
            let quiet_from = *seen.entry(id).or_insert(now) + self.config().tier.request_timeout;
            if now >= quiet_from && !self.has_backup(id).await? && !self.clean_topic(id).await? {
                seen.insert(id, self.clock.now());
            }
        }
        Ok(())
    }

    /// Deletes a topic's records or, if it has none left, its index.
    /// Returns true in the latter case.
    async fn clean_topic(&self, id: TopicId) -> Result<bool, TierError> {
        let mut had_records = false;
        for of in self.partitions_in(RECORDS_FOLDER, id).await? {
            had_records |= self.clean_partition(of).await?;
        }
        if had_records {
            return Ok(false);
        }
        for of in self.partitions_in(TIER_FOLDER, id).await? {
            let folder = index_folder(of);
            let others = self.other_branches(of).await?;
            let mut names = self.list(&folder, None).await?;
            names.retain(|name| !others.need_index(name));
            let paths = Vec::from_iter(names.iter().map(|name| format!("{folder}/{name}")));
            self.delete_all(&paths).await?;
        }
        Ok(true)
    }

    async fn partitions_in(&self, top: &str, id: TopicId) -> Result<Vec<PartitionId>, TierError> {
        let names = self.list(&format!("{top}/{}", id.0), None).await?;
        let partition = |name: &String| Some((id, name.parse().ok()?));
        Ok(names.iter().filter_map(partition).collect())
    }

    /// Returns whether the partition had any records object that no other branch needs.
    async fn clean_partition(&self, of: PartitionId) -> Result<bool, TierError> {
        let folder = folder(of);
        let others = self.other_branches(of).await?;
        let mut cursor = String::new();
        let mut had_records = false;
        loop {
            let mut texts = self.list(&folder, Some((&cursor, PAGE_NAMES))).await?;
            let mut names = Vec::from_iter(texts.iter().filter_map(|text| Name::parse(text)));
            names.retain(|name| !others.need_records(name));
            let Some(last) = texts.pop() else {
                return Ok(had_records);
            };
            had_records |= !names.is_empty();
            let paths = Vec::from_iter(names.iter().map(|name| format!("{folder}/{name}")));
            self.delete_all(&paths).await?;
            cursor = last;
        }
    }
}
