//! The manifest of a backup: the offsets of each partition and the settings at one point in time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_protocol::loss::Loss;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::log::WindowBound;
use ottla_store::owner::Branch;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Base, VERSION, checksum};
use crate::settings::Settings;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup time, by the cluster's clock.
    pub time_ms: i64,
    /// All topics that were ever archived, so that finding one never requires searching older
    /// manifests.
    pub topics: Vec<Topic>,
    /// One sentence for each topic that was selected but left out.
    pub lacks: Vec<String>,
    /// The topics whose log was found truncated since their last backup. Such a log may agree with
    /// the archive again after another election.
    #[serde(default, skip_serializing_if = "is_default")]
    pub diverged: BTreeSet<TopicId>,
    /// The losses that this backup or an earlier one has found, until their times are pruned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub missed: Vec<Loss>,
    /// In a backup of the whole cluster: all its topics, also those that are not archived and the
    /// deleted ones that can be undeleted. It is `None` if they are not known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub existing: Option<BTreeSet<TopicId>>,
    /// Those of `existing` that are not deleted, and not selected for this backup.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excluded: BTreeSet<TopicId>,
    pub settings: Settings,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    /// The times of the topic's first and last backup. `partitions` describes the last one.
    pub since_ms: i64,
    pub until_ms: i64,
    pub partitions: Vec<PartitionOffsets>,
}

/// The offsets of a partition, taken just after [`Topic::until_ms`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionOffsets {
    pub start: i64,
    /// All records appended by the backup time lie below this offset, as do the markers of every
    /// commit that had started by then.
    pub end: i64,
    /// The end just before the backup time, if it was lower. The records from there on may be from
    /// after that time.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier_end: Option<i64>,
    pub last_stable: i64,
    /// The generation of the partition's objects. It increases when the partition has to be copied
    /// again from offset 0.
    #[serde(skip_serializing_if = "is_default")]
    pub generation: u32,
    /// The leader epoch in which the log agreed with the objects. Earlier versions recorded none.
    #[serde(skip_serializing_if = "is_default")]
    pub leader_epoch: Option<i32>,
    /// Whether the log was truncated since the backup before, and yet has the same leader epoch.
    #[serde(skip_serializing_if = "is_default")]
    pub reuses_epoch: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub marker_skew_ms: Option<i64>,
    #[serde(with = "StoredWindowBound", skip_serializing_if = "is_default")]
    pub deletion: WindowBound,
    #[serde(skip_serializing_if = "is_default")]
    pub base: Base,
}

impl Topic {
    /// Returns the offsets of a partition. A partition that was added after this backup counts as
    /// empty.
    pub(crate) fn offsets(&self, partition: i32) -> PartitionOffsets {
        let found = self.partitions.get(partition as usize);
        let generation = self.partitions.first().map_or(0, |it| it.generation);
        found.copied().unwrap_or_else(|| PartitionOffsets {
            generation: Branch::of_generation(generation).generations().start,
            ..PartitionOffsets::default()
        })
    }

    pub(crate) fn created_ms(&self) -> i64 {
        // The controller's clock may have been ahead of the clock that timed the backup.
        self.id.created_ms().unwrap_or(0).min(self.since_ms)
    }
}

impl PartitionOffsets {
    /// Returns the offset up to which the log may remove records. Those from after the backup time
    /// are restored only with a later backup, which a truncation can prevent.
    pub fn released_end(&self) -> i64 {
        self.earlier_end.unwrap_or(self.end).min(self.end)
    }

    /// Returns whether the log contained any of these offsets at the backup time.
    pub(crate) fn needs(&self, offsets: &Range<i64>) -> bool {
        offsets.start.max(self.start) < offsets.end.min(self.end)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "WindowBound")]
struct StoredWindowBound {
    below: Offset,
    cut: Offset,
    time_ms: Option<i64>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Serialize, Deserialize)]
struct Envelope {
    format: u32,
    cluster_id: String,
    checksum: String,
    manifest: Box<RawValue>,
}

/// Returns the topic that a sentence of [`Manifest::lacks`] is about. It starts with the name.
pub(crate) fn left_out(lack: &str) -> &str {
    lack.split(' ').next().unwrap_or_default()
}

fn checksum_of(manifest: &RawValue) -> String {
    format!("{:016x}", checksum(manifest.get().as_bytes()))
}

impl Manifest {
    pub fn encode(&self, cluster_id: &str) -> serde_json::Result<Vec<u8>> {
        let manifest = serde_json::value::to_raw_value(self)?;
        serde_json::to_vec(&Envelope {
            format: VERSION,
            cluster_id: cluster_id.to_owned(),
            checksum: checksum_of(&manifest),
            manifest,
        })
    }

    pub fn decode(bytes: &[u8], cluster_id: &str, time_ms: i64) -> Result<Manifest, String> {
        // Do not use serde's own message: it may quote a value, and the manifest contains users'
        // SCRAM keys.
        let unread = |error: serde_json::Error| format!("is corrupt at column {}", error.column());
        let envelope: Envelope = serde_json::from_slice(bytes).map_err(unread)?;
        if envelope.format != VERSION {
            return Err(format!(
                "has format {}, which differs from the archive's",
                envelope.format
            ));
        }
        if envelope.checksum != checksum_of(&envelope.manifest) {
            return Err("has a wrong checksum".to_owned());
        }
        let manifest: Manifest = serde_json::from_str(envelope.manifest.get()).map_err(unread)?;
        if envelope.cluster_id != cluster_id || manifest.time_ms != time_ms {
            return Err("is swapped: it belongs to another cluster or time".to_owned());
        }
        let is_name = |name: &str| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        };
        let is_loss =
            |it: &Loss| is_name(&it.topic) && (0..it.offsets.end).contains(&it.offsets.start);
        let is_possible = |topic: &Topic| {
            is_name(&topic.name)
                && [0, topic.since_ms, topic.until_ms, time_ms].is_sorted()
                && topic
                    .partitions
                    .iter()
                    .all(|marks| [0, marks.start, marks.end].is_sorted())
        };
        if manifest.topics.iter().all(is_possible) && manifest.missed.iter().all(is_loss) {
            Ok(manifest)
        } else {
            Err("describes an invalid topic".to_owned())
        }
    }

    /// Returns the sentence that says why this backup has left out the topic.
    pub(crate) fn lack_of(&self, topic: &str) -> Option<&String> {
        self.lacks.iter().find(|lack| left_out(lack) == topic)
    }

    /// Returns the topics that this backup itself covers, excluding those carried over from earlier
    /// ones.
    pub fn current(&self) -> impl Iterator<Item = &Topic> {
        self.topics
            .iter()
            .filter(|topic| topic.until_ms == self.time_ms)
    }

    pub(crate) fn partition_offsets(&self) -> BTreeMap<(TopicId, i32), PartitionOffsets> {
        let mut all = BTreeMap::new();
        for topic in &self.topics {
            let ids = (0..).map(|partition| (topic.id, partition));
            all.extend(ids.zip(topic.partitions.iter().copied()));
        }
        all
    }

    /// Merges in the topics and losses of an earlier manifest. Returns whether anything changed.
    pub(crate) fn carry(&mut self, earlier: &Manifest) -> bool {
        let before = std::mem::take(&mut self.topics);
        let mut all = BTreeMap::new();
        for topic in before.iter().chain(&earlier.topics) {
            let known = all
                .entry((&topic.name, topic.id))
                .or_insert_with(|| topic.clone());
            let since_ms = known.since_ms.min(topic.since_ms);
            if topic.until_ms > known.until_ms {
                known.clone_from(topic);
            }
            known.since_ms = since_ms;
        }
        self.topics = all.into_values().collect();
        let count = self.diverged.len();
        let open = self
            .topics
            .iter()
            .filter(|it| it.until_ms <= earlier.time_ms);
        let open = open
            .map(|it| it.id)
            .filter(|id| earlier.diverged.contains(id));
        self.diverged.extend(open);
        let has_missed_more = self.add_missed(earlier.missed.iter().cloned());
        has_missed_more || self.topics != before || self.diverged.len() != count
    }
}
