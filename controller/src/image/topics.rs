//! The topics and partitions of an image: lookup by name and by id, the total partition count, and
//! an index of names that would collide in metric names (`a.b` and `a_b`).
//!
//! A topic's partition ids are dense: partition `n` is element `n`. Epochs never decrease.
//!
//! A hidden topic was deleted and can still be undeleted. It has a reserved name and is still
//! replicated. Only `by_id`, `partition`, `all` and `hidden` find it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::topic_name::hidden_name;
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};
use serde::{Deserialize, Serialize};

use crate::record::{
    DeletedRecords, Deletion, LogTruncation, MetadataRecord, PartitionChangeRecord, PartitionEpoch,
    PartitionRecord, UnsafeElection,
};
use crate::tier::TierState;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionImage {
    /// In order of preference: the first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas: outside the ISR, but holding all committed records. See
    /// `decide/leader_election.rs`.
    pub elr: Vec<BrokerId>,
    /// During a reassignment, the replicas being added. `removing` lists those to remove on
    /// completion.
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
    /// `BrokerId::NONE` while the partition has no leader.
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// The state of the remote tier, if the partition was ever tiered. Only
    /// [`MetadataRecord::Tier`] changes it.
    #[serde(skip)]
    pub tier: Option<Arc<TierState>>,
    /// Only [`MetadataRecord::DeletedRecords`] changes this.
    #[serde(skip)]
    pub deleted_records: Option<DeletedRecords>,
    /// Only [`MetadataRecord::Truncation`] changes this.
    #[serde(skip)]
    pub truncation: Option<Box<LogTruncation>>,
}

impl PartitionImage {
    /// Returns the last truncation of a failback, which is boxed because few partitions have one.
    pub fn truncation(&self) -> Option<LogTruncation> {
        self.truncation.as_deref().copied()
    }

    pub fn is_reassigning(&self) -> bool {
        !(self.adding.is_empty() && self.removing.is_empty())
    }

    /// Returns the replicas that the partition has once its ongoing reassignment, if any, is done.
    pub fn target_replicas(&self) -> Vec<BrokerId> {
        let stays = |id: &BrokerId| !self.removing.contains(id);
        self.replicas.iter().copied().filter(stays).collect()
    }

    /// Returns the number of replicas at which the leader caps `min.insync.replicas`. The replicas
    /// that a move is adding do not count, or moving a topic with few replicas would stop its
    /// writes. They do count while there is an ELR, because the controller keeps it by that rule.
    pub fn min_isr_cap(&self) -> usize {
        let uncounted = if self.elr.is_empty() {
            self.adding.len()
        } else {
            0
        };
        self.replicas.len().saturating_sub(uncounted)
    }

    /// Whether the partition awaits an election by log comparison: the ISR is empty, and the ELR
    /// lists the replicas to wait for. See `decide/longest_log.rs`.
    pub fn compares_logs(&self) -> bool {
        self.isr.is_empty()
    }

    /// Returns the record that sets partition `partition` of the topic to this state.
    pub fn into_record(self, topic_id: TopicId, partition: i32) -> MetadataRecord {
        MetadataRecord::Partition(PartitionRecord {
            topic_id,
            partition,
            replicas: self.replicas,
            isr: self.isr,
            elr: self.elr,
            adding: self.adding,
            removing: self.removing,
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicImage {
    pub id: TopicId,
    pub name: Arc<str>,
    pub partitions: Vec<PartitionImage>,
}

impl TopicImage {
    /// Returns the lowest number of replicas that a partition has once its move, if any, is done.
    pub fn replication_factor(&self) -> usize {
        let counts = self.partitions.iter();
        let counts = counts.map(|p| p.replicas.len().saturating_sub(p.removing.len()));
        counts.min().unwrap_or(0)
    }

    pub fn partition(&self, partition: i32) -> Option<&PartitionImage> {
        self.partitions.get(usize::try_from(partition).ok()?)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TopicsImage {
    by_id: BTreeMap<TopicId, Arc<TopicImage>>,
    by_name: BTreeMap<Arc<str>, TopicId>,
    /// Topics whose name contains `.` or `_`, keyed by the name with every `.` replaced by `_`.
    by_collision_key: BTreeMap<Arc<str>, TopicId>,
    partitions: usize,
    deletions: BTreeMap<TopicId, Deletion>,
    /// The most recent unsafe election of each partition.
    unsafe_elections: BTreeMap<(TopicId, i32), UnsafeElection>,
    /// See [`MetadataRecord::LimitedMove`].
    limited_moves: BTreeSet<(TopicId, i32)>,
}

impl TopicsImage {
    pub fn by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.by_id.get(&id)
    }

    /// Like `by_id`, for requests of clients: it does not find a hidden topic.
    pub fn visible_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.by_id(id).filter(|_| !self.deletions.contains_key(&id))
    }

    /// Returns the deletion of a hidden topic.
    pub fn deletion(&self, id: TopicId) -> Option<&Deletion> {
        self.deletions.get(&id)
    }

    /// The hidden topics, in the order of their ids.
    pub fn hidden(&self) -> impl Iterator<Item = (&Arc<TopicImage>, &Deletion)> {
        let deletions = self.deletions.iter();
        deletions.filter_map(|(id, deletion)| Some((self.by_id(*id)?, deletion)))
    }

    /// The ids of the hidden topics that had this name.
    pub fn hidden_with_name(&self, name: &str) -> impl Iterator<Item = TopicId> {
        let named = self.hidden().filter(move |(_, it)| *it.name == *name);
        named.map(|(topic, _)| topic.id)
    }

    /// Every topic that has replicas: those of `iter`, and then the hidden ones.
    pub fn all(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.iter().chain(self.hidden().map(|(topic, _)| topic))
    }

    pub fn partition(&self, id: TopicId, partition: i32) -> Option<&PartitionImage> {
        self.by_id(id)?.partition(partition)
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.by_id.get(self.by_name.get(name)?)
    }

    /// Topics in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.by_name.values().filter_map(|id| self.by_id.get(id))
    }

    /// Topics in the order of their names, from the first name >= `name`.
    pub fn iter_from<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<TopicImage>> {
        let from = std::ops::Bound::Included(name);
        let range = self
            .by_name
            .range::<str, _>((from, std::ops::Bound::Unbounded));
        range.filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Number of topics.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Number of partitions of all topics.
    pub fn partition_count(&self) -> usize {
        self.partitions
    }

    /// The topic whose name differs from `name` at most in `.` and `_`.
    pub fn colliding(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.by_id
            .get(self.by_collision_key.get(collision_key(name)?.as_str())?)
    }

    /// The partition's last election that may have lost committed records.
    pub fn last_unsafe_election(&self, id: TopicId, partition: i32) -> Option<UnsafeElection> {
        self.unsafe_elections.get(&(id, partition)).copied()
    }

    /// Returns the partitions with an ongoing reassignment that Ottla has started.
    pub fn limited_moves(&self) -> &BTreeSet<(TopicId, i32)> {
        &self.limited_moves
    }

    pub(super) fn limit_move(&mut self, id: TopicId, index: i32) {
        if self
            .partition(id, index)
            .is_some_and(PartitionImage::is_reassigning)
        {
            self.limited_moves.insert((id, index));
        }
    }

    pub(super) fn set_tier(&mut self, id: TopicId, index: i32, state: &TierState) {
        if self.partition(id, index).is_some()
            && let Some(topic) = self.by_id.get_mut(&id)
        {
            Arc::make_mut(topic).partitions[index as usize].tier = Some(Arc::new(state.clone()));
        }
    }

    pub(super) fn set_deleted_records(&mut self, id: TopicId, index: i32, deleted: DeletedRecords) {
        if self.partition(id, index).is_some()
            && let Some(topic) = self.by_id.get_mut(&id)
        {
            Arc::make_mut(topic).partitions[index as usize].deleted_records = Some(deleted);
        }
    }

    pub(super) fn set_truncation(&mut self, id: TopicId, index: i32, truncation: LogTruncation) {
        if self.partition(id, index).is_some()
            && let Some(topic) = self.by_id.get_mut(&id)
        {
            Arc::make_mut(topic).partitions[index as usize].truncation = Some(Box::new(truncation));
        }
    }

    pub(super) fn note_unsafe_election(
        &mut self,
        id: TopicId,
        index: i32,
        election: UnsafeElection,
    ) {
        if self.partition(id, index).is_some() {
            self.unsafe_elections.insert((id, index), election);
        }
    }

    pub(super) fn create(&mut self, id: TopicId, name: &Arc<str>) {
        if self.by_id.contains_key(&id) || self.by_name.contains_key(name) {
            return;
        }
        self.index_name(name, id);
        let topic = TopicImage {
            id,
            name: name.clone(),
            partitions: Vec::new(),
        };
        self.by_id.insert(id, Arc::new(topic));
    }

    fn index_name(&mut self, name: &Arc<str>, id: TopicId) {
        self.by_name.insert(name.clone(), id);
        if let Some(key) = collision_key(name) {
            self.by_collision_key.insert(Arc::from(key), id);
        }
    }

    fn unindex_name(&mut self, name: &str) {
        if self.by_name.remove(name).is_some()
            && let Some(key) = collision_key(name)
        {
            self.by_collision_key.remove(key.as_str());
        }
    }

    /// Hides or undeletes a topic. Returns its former and its new name.
    pub(super) fn set_deletion(
        &mut self,
        id: TopicId,
        deletion: Option<&Deletion>,
    ) -> Option<(Arc<str>, Arc<str>)> {
        let former = self.by_id.get(&id)?.name.clone();
        let name = match deletion {
            Some(deletion) => {
                self.unindex_name(&former);
                self.deletions.insert(id, deletion.clone());
                Arc::from(hidden_name(id))
            }
            None if self.by_name.contains_key(&self.deletion(id)?.name) => return None,
            None => {
                let name = self.deletions.remove(&id)?.name;
                self.index_name(&name, id);
                name
            }
        };
        Arc::make_mut(self.by_id.get_mut(&id)?).name = name.clone();
        Some((former, name))
    }

    pub(super) fn remove(&mut self, id: TopicId) -> Option<Arc<str>> {
        let topic = self.by_id.remove(&id)?;
        self.unindex_name(&topic.name);
        self.deletions.remove(&id);
        self.partitions -= topic.partitions.len();
        self.unsafe_elections.retain(|(topic, _), _| *topic != id);
        self.limited_moves.retain(|(topic, _)| *topic != id);
        Some(topic.name.clone())
    }

    pub(super) fn set_partition(&mut self, r: &PartitionRecord) {
        let Some(topic) = self.by_id.get_mut(&r.topic_id) else {
            return;
        };
        let Ok(index) = usize::try_from(r.partition) else {
            return;
        };
        if index > topic.partitions.len() {
            return;
        }
        let old = topic.partitions.get(index);
        let partition = PartitionImage {
            replicas: r.replicas.clone(),
            isr: r.isr.clone(),
            elr: r.elr.clone(),
            adding: r.adding.clone(),
            removing: r.removing.clone(),
            leader: r.leader,
            leader_epoch: r.leader_epoch,
            partition_epoch: r.partition_epoch,
            tier: old.and_then(|old| old.tier.clone()),
            deleted_records: old.and_then(|old| old.deleted_records),
            truncation: old.and_then(|old| old.truncation.clone()),
        };
        if !partition.is_reassigning() {
            self.limited_moves.remove(&(r.topic_id, r.partition));
        }
        let partitions = &mut Arc::make_mut(topic).partitions;
        match partitions.get_mut(index) {
            Some(existing) => *existing = partition,
            None => {
                if partitions.len() == partitions.capacity() {
                    // Doubling would leave up to half of a large allocation unused.
                    partitions.reserve_exact(partitions.len() / 8 + 1);
                }
                partitions.push(partition);
                self.partitions += 1;
            }
        }
    }

    pub(super) fn change_partition(&mut self, r: &PartitionChangeRecord) {
        let Some(topic) = self.by_id.get_mut(&r.topic_id) else {
            return;
        };
        let Ok(index) = usize::try_from(r.partition) else {
            return;
        };
        if index >= topic.partitions.len() {
            return;
        }
        let partition = &mut Arc::make_mut(topic).partitions[index];
        partition.isr.clone_from(&r.isr);
        partition.elr.clone_from(&r.elr);
        partition.leader = r.leader;
        partition.leader_epoch = r.leader_epoch;
        partition.partition_epoch = r.partition_epoch;
    }

    pub(super) fn bump_leader_epochs(&mut self, broker: BrokerId) {
        for topic in self.by_id.values_mut() {
            if !topic.partitions.iter().any(|p| p.leader == broker) {
                continue;
            }
            for partition in &mut Arc::make_mut(topic).partitions {
                if partition.leader == broker {
                    partition.leader_epoch = partition.leader_epoch.successor();
                    partition.partition_epoch.0 = partition.partition_epoch.0.saturating_add(1);
                }
            }
        }
    }

    pub(super) fn snapshot(&self, records: &mut Vec<MetadataRecord>) {
        for topic in self.by_id.values() {
            let topic_id = topic.id;
            let name = topic.name.clone();
            records.push(MetadataRecord::Topic { topic_id, name });
            if let deletion @ Some(_) = self.deletion(topic_id).cloned() {
                records.push(MetadataRecord::TopicDeletion { topic_id, deletion });
            }
            for (partition, p) in (0i32..).zip(&topic.partitions) {
                records.push(p.clone().into_record(topic_id, partition));
                records.extend(p.tier.iter().map(|state| MetadataRecord::Tier {
                    topic_id,
                    partition,
                    state: TierState::clone(state),
                }));
                records.extend(p.truncation().map(|truncation| MetadataRecord::Truncation {
                    topic_id,
                    partition,
                    truncation,
                }));
                records.extend(
                    p.deleted_records
                        .map(|deleted| MetadataRecord::DeletedRecords {
                            topic_id,
                            partition,
                            deleted,
                        }),
                );
            }
        }
        for &(topic_id, partition) in &self.limited_moves {
            records.push(MetadataRecord::LimitedMove {
                topic_id,
                partition,
            });
        }
        for (&(topic_id, partition), &election) in &self.unsafe_elections {
            records.push(MetadataRecord::UnsafeElection {
                topic_id,
                partition,
                election,
            });
        }
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.by_id.len(), self.by_name.len() + self.deletions.len());
        let mut partitions = 0;
        for (id, topic) in &self.by_id {
            let indexed = self.deletion(*id).is_none().then_some(id);
            assert_eq!((*id, self.by_name.get(&topic.name)), (topic.id, indexed));
            partitions += topic.partitions.len();
            for partition in &topic.partitions {
                assert!(!partition.replicas.is_empty());
                let eligible = partition.isr.iter().chain(&partition.elr);
                assert!(eligible.clone().all(|id| partition.replicas.contains(id)));
                assert!(partition.elr.iter().all(|id| !partition.isr.contains(id)));
                assert!(
                    partition.leader == BrokerId::NONE || partition.isr.contains(&partition.leader)
                );
            }
        }
        assert_eq!(partitions, self.partitions);
    }
}

/// Returns the topic name as it appears in metric names, or `None` if it has no `.` or `_` and so
/// cannot collide.
fn collision_key(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}
