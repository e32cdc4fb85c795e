//! Restores tiered topics without copying their history: each gets its lost id again, and an index
//! that lists the objects of its lost tier. The design is in
//! `docs/contributing/adr/0039-a-restore-attaches-a-prefix-of-the-tier.md`.
//!
//! Only a prefix of each log is attached, which the restore would have copied unchanged. The rest
//! is copied as in any restore, so whatever is in doubt merely shortens the prefix.

mod expired;
mod lost_tier;
mod new_index;
mod transactions;

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::owner::ownership;
use ottla_protocol::types::{LeaderEpoch, TopicId};
use ottla_storage::archive::index::Entry;
use ottla_storage::log::EpochHistory;
use ottla_store::MarkerKind;
use ottla_store::owner::{Branch, Role};

use super::choice::Choice;
use super::source::{Log, Source, SourceTopic};
use crate::as_of::Archived;
use crate::catalog::{Catalog, Floors, Object, Part, within};
use crate::format::{Manifest, Topic};
use crate::parallel::on_threads;
use crate::settings::is_tiered;
pub(super) use new_index::create_topic;

/// The number of partitions, and of the small requests of each, that are handled at a time.
const AT_ONCE: usize = 16;

type PartitionId = (TopicId, i32);

/// What is attached to one topic.
#[derive(Debug)]
pub struct Attached {
    /// The branch in which the target cluster writes.
    branch: Branch,
    last_epoch: LeaderEpoch,
    prefixes: Vec<Prefix>,
}

/// The objects that are attached to one partition.
#[derive(Clone, Debug, Default)]
struct Prefix {
    /// The highest version of any index of the partition in the store.
    last_version: u64,
    /// They exist, and have no gap between them.
    entries: Vec<Entry>,
    epochs: EpochHistory,
    /// The end of the lost tier if it has no backups. The marker of a transaction in `entries` may
    /// lie anywhere below it.
    unarchived_end: i64,
    /// Why records of the lost tier are copied although they are older than the restore time.
    remark: Option<String>,
}

impl Prefix {
    fn end(&self) -> i64 {
        self.entries.last().map_or(0, Entry::end)
    }
}

impl Attached {
    /// Returns the offset from which a partition is copied.
    pub(super) fn end(&self, partition: i32) -> i64 {
        self.prefixes.get(partition as usize).map_or(0, Prefix::end)
    }
}

/// The lost tiers of the topics to restore.
pub(super) struct LostTiers {
    /// The branch in which the target cluster writes.
    branch: Branch,
    /// Each topic as the backup that covers the restore time has it, if there is one.
    topics: BTreeMap<TopicId, (Topic, Vec<Prefix>)>,
}

impl LostTiers {
    /// Fails unless the cluster has taken the archive over.
    pub(super) fn find(
        catalog: &Catalog,
        cluster: &mut Cluster,
        choice: &Choice,
    ) -> Outcome<LostTiers> {
        let branch = branch_after_take_over(catalog, cluster)?;
        let time_ms = choice.time_ms;
        let backups = [
            catalog.at_or_before(time_ms)?,
            catalog.at_or_after(time_ms)?,
        ];
        let was_tiered = |topic: &&Topic| {
            let in_backup = |backup: &Manifest| {
                let settings = backup.settings.topics.get(&topic.name)?;
                (settings.id == topic.id.0).then(|| is_tiered(&settings.configs))
            };
            backups.iter().flatten().find_map(in_backup) == Some(true)
        };
        let archived = Archived::open(catalog.clone())?;
        let mut topics = BTreeMap::new();
        for topic in choice.topics.iter().filter(was_tiered) {
            let topic = archived.covering(topic, time_ms)?;
            let partitions = Vec::from_iter((0..).zip(&topic.partitions));
            let prefixes = on_threads(
                &partitions,
                AT_ONCE,
                || Ok(()),
                |(), &(partition, _)| lost_tier::prefix(catalog, &topic, partition, time_ms),
            )?;
            topics.insert(topic.id, (topic, prefixes));
        }
        Ok(LostTiers { branch, topics })
    }

    /// Returns the offsets below which the cut need not look. Each is the start of the last object
    /// of a prefix, so that the cut finds records from before its time.
    pub(super) fn floors(&self) -> Floors {
        let mut floors = Floors::new();
        for (topic, prefixes) in self.topics.values() {
            for (partition, prefix) in (0..).zip(prefixes) {
                let generation = topic.offsets(partition).generation;
                let key = ((topic.id, partition), generation);
                floors.extend(prefix.entries.last().map(|last| (key, last.from)));
            }
        }
        floors
    }

    /// Completes the logs, which were read above the floors, and fits the prefixes to their
    /// offsets.
    pub(super) fn join(
        &mut self,
        catalog: &Catalog,
        source: &mut Source,
        threads: usize,
    ) -> Outcome {
        for SourceTopic {
            id,
            name,
            logs,
            flaws,
            ..
        } in &mut source.topics
        {
            let Some((topic, prefixes)) = self.topics.get_mut(&*id) else {
                continue;
            };
            let topic = &*topic;
            let all = Vec::from_iter((0..).zip(logs.iter().zip(prefixes.iter())));
            let joined = on_threads(
                &all,
                threads,
                || Ok(()),
                |(), &(partition, (log, prefix))| joined(catalog, topic, partition, log, prefix),
            )?;
            prefixes.clear();
            for ((partition, log), (earlier, prefix)) in (0..).zip(logs.iter_mut()).zip(joined) {
                for part in &earlier {
                    if let Part::Hole(hole) = part {
                        flaws.push((partition, hole.to_string()));
                    }
                }
                if !earlier.is_empty() {
                    log.timestamp_ms = prefix.entries.first().map(|first| first.youngest_ms);
                }
                log.parts.splice(..0, earlier);
                let note = |why: &String| format!("\"{name}\" partition {partition} {why}");
                source.notes.extend(prefix.remark.iter().map(note));
                prefixes.push(prefix);
            }
        }
        Ok(())
    }

    /// Adds the tiers without backups. An attached topic deletes the objects that it does not
    /// list, so a tier is copied if it has the only copy of records that are not restored.
    pub(super) fn add_unarchived(&mut self, catalog: &Catalog, source: &mut Source) -> Outcome {
        for topic in &source.topics {
            let (id, name) = (topic.id, &topic.name);
            if self.topics.contains_key(&id) || !is_tiered(&topic.settings.configs) {
                continue;
            }
            let Some(indexes) = source.indexes.get(&id) else {
                source.notes.push(format!(
                    "\"{name}\" is copied: it has no backups, and its tier has later records or \
                     no complete index"
                ));
                continue;
            };
            let prefixes = on_threads(
                &Vec::from_iter((0..).zip(indexes)),
                AT_ONCE,
                || Ok(()),
                |(), &(partition, index)| {
                    lost_tier::unarchived_prefix(catalog, (id, partition), index)
                },
            )?;
            for (partition, prefix) in prefixes.iter().enumerate() {
                let note = |why: &String| format!("\"{name}\" partition {partition} {why}");
                source.notes.extend(prefix.remark.iter().map(note));
            }
            source.notes.push(format!(
                "\"{name}\" gets the only copy of its records, and deleting it deletes them"
            ));
            self.topics.insert(id, (Topic::default(), prefixes));
        }
        Ok(())
    }

    /// Returns what is attached to a topic that was tiered, and a note for the user.
    pub(super) fn take(&mut self, source: &SourceTopic) -> Option<(Attached, String)> {
        let (topic, prefixes) = self.topics.remove(&source.id)?;
        let of_backup = topic.partitions.iter().filter_map(|it| it.leader_epoch);
        let of_tier = prefixes.iter().filter_map(|it| it.epochs.latest());
        let epochs = of_backup.map(LeaderEpoch).chain(of_tier);
        let last_epoch = epochs.fold(LeaderEpoch(0), Ord::max);
        let count: usize = prefixes.iter().map(|it| it.entries.len()).sum();
        let mut copied = 0;
        for (log, prefix) in source.logs.iter().zip(&prefixes) {
            copied += log
                .objects()
                .filter(|it| it.offsets.end > prefix.end())
                .count();
        }
        let name = &source.name;
        let note = format!("the objects of \"{name}\": {count} attached, {copied} copied");
        let attached = Attached {
            branch: self.branch,
            last_epoch,
            prefixes,
        };
        Some((attached, note))
    }
}

/// Returns the parts that precede those of `log`, and the prefix that can be attached.
fn joined(
    catalog: &Catalog,
    topic: &Topic,
    partition: i32,
    log: &Log,
    prefix: &Prefix,
) -> Outcome<(Vec<Part>, Prefix)> {
    let of = (topic.id, partition);
    let marks = topic.offsets(partition);
    let mut prefix = prefix.clone();
    let start = log.offsets.start;
    prefix.entries.retain(|entry| entry.end() > start);
    let Some(first) = prefix.entries.first().map(|entry| entry.from) else {
        return Ok((Vec::new(), prefix));
    };
    // The index has no leader epochs below its start, which may lie inside the first object.
    let known = prefix.epochs.entries().first();
    let first = known.map_or(first, |it| first.max(it.start_offset.0));
    let floor = log
        .parts
        .first()
        .map_or(log.offsets.end, |it| it.offsets().start);
    let expired = lost_tier::parts_within(catalog, of, marks.generation, start..first)?;
    let tiered = prefix
        .entries
        .iter()
        .filter_map(|entry| object_of(of, entry));
    let all = expired.iter().cloned().chain(tiered.map(Part::Object));
    let earlier = within(all, &(start..floor));
    if !expired::prepend(catalog, &expired, &mut prefix)? {
        prefix.entries.clear();
        prefix.remark = Some(format!(
            "is copied: its tier no longer has the offsets below {first}"
        ));
    }
    let end = transactions::settled_end(catalog, topic, partition, log, &earlier)?;
    prefix.entries.retain(|entry| entry.end() <= end);
    Ok((earlier, prefix))
}

fn object_of(of: PartitionId, entry: &Entry) -> Option<Object> {
    let mut object = Object::named(of, &entry.name.name)?;
    object.offsets = entry.offsets();
    Some(object)
}

/// Returns the cluster's branch if the store and the cluster agree that it is the only owner.
fn branch_after_take_over(catalog: &Catalog, cluster: &mut Cluster) -> Outcome<Branch> {
    let own = ownership(cluster, MarkerKind::Archive)?.unwrap_or_default();
    let lineage = own.last.as_ref().map(|record| record.lineage);
    let is_owner = catalog.owner().is_some_and(|record| {
        record.take_overs > 0 && (Some(record.lineage), record.owner) == (lineage, own.branch)
    });
    if is_owner && own.role == Role::Writer && own.dispute().is_none() && !catalog.has_conflict() {
        return Ok(own.branch);
    }
    let what = format!("this cluster has not taken over {}", catalog.url());
    Err(Error::new(Reason::AttachRefused, ErrorKind::Conflict, what)
        .why("an attached topic reads its objects in place, and later deletes them")
        .hint(
            "omit --attach to copy the records; if the archive's cluster is lost for good, see \
             `ottla backup take-over --help`",
        ))
}
