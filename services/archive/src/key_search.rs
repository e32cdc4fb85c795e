//! Searches an archive for the values of a key. It reads every records object of a topic, whether
//! or not a backup or a tier lists it, in all generations and branches.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::record::RecordLimits;
use ottla_protocol::types::TopicId;
use ottla_state::StateError;
use ottla_state::key_search::{
    Finding, Gone, Hit, Observations, Place, Report, Search, Status, sum_ms,
};
use ottla_storage::archive::{Kind, Name, RECORDS_FOLDER, SIZE_BYTES_MAX, folder, topic_of_object};
use ottla_store::owner::Branch;
use ottla_store::{PARTIAL_FOLDER, Store};
use uuid::Uuid;

use crate::archiver::PRUNES_PER_RETENTION_PERIOD;
use crate::backup::ERASING_BASES_PER_KEPT_PERIOD;
use crate::catalog::Catalog;
use crate::format::{Manifest, PartitionOffsets};

/// How often a folder is listed again because objects were merged or pruned during the search.
const PASSES_MAX: usize = 16;
/// The time that a base and a prune get for their own work.
const WORK_MS: i64 = 10_000;

/// A search, with what the cluster knows about its topic.
pub struct ArchiveSearch<'a> {
    pub search: &'a Search,
    pub limits: RecordLimits,
    pub is_wanted: &'a dyn Fn() -> bool,
    /// The cluster's topics, also the deleted ones, and whether each has the searched name.
    pub topics: BTreeMap<TopicId, bool>,
    pub existing: Option<ExistingTopic>,
    pub interval_ms: i64,
    pub keep_ms: Option<i64>,
    pub may_delete: bool,
}

#[derive(Clone, Copy)]
pub struct ExistingTopic {
    pub id: TopicId,
    pub is_archived: bool,
    pub is_tiered: bool,
    pub is_compacted: bool,
    /// The age by which retention has removed a record.
    pub lifetime_ms: Option<i64>,
}

/// The objects of one partition and branch that have a value or a doubt.
#[derive(Default)]
struct Objects {
    finding: Finding,
    /// The generation and the end offset of the last one.
    last: (u32, i64),
}

impl Objects {
    fn are_needed_by(&self, backup: &PartitionOffsets) -> bool {
        (backup.generation, backup.start) < self.last
    }
}

impl ArchiveSearch<'_> {
    pub fn run(mut self, store: &Store) -> Outcome<Report> {
        let mut report = Report::default();
        if let Some(topic) = self.existing.filter(|it| it.is_archived || it.is_tiered) {
            let (gone, note) = self.removal(topic, ottla_platform::wall_ms());
            let hit = Hit::new(place_of(Some(topic)), store.url(), Status::WillGet, note);
            report.pending = Some(Hit { gone, ..hit });
        }
        let catalog = match Catalog::open(store.clone()) {
            Err(error) if error.reason == Reason::NoArchive => return Ok(report),
            catalog => catalog?,
        };
        for branch in catalog.branches()? {
            for topic in branch.last_intact(i64::MAX)?.topics {
                *self.topics.entry(topic.id).or_default() |= topic.name == self.search.topic;
            }
        }
        report.knows_topic = self.topics.values().any(|has_name| *has_name);
        let may_have_name = |id: &TopicId| self.topics.get(id) != Some(&false);
        for (name, start) in store.abandoned_files()? {
            if topic_of_object(&start).is_some_and(|id| may_have_name(&id)) {
                let location = format!("{}/{PARTIAL_FOLDER}/{name}", store.url());
                let note = "a write has not finished; remove the file if it stays";
                report
                    .hits
                    .push(Hit::new(Place::Archive, &location, Status::MayHave, note));
            }
        }
        let newest = catalog.last_intact(i64::MAX)?;
        let mut observations = Observations::default();
        let ids = store.list(RECORDS_FOLDER, None)?.into_iter();
        for id in ids
            .filter_map(|it| Uuid::try_parse(&it).ok().map(TopicId))
            .filter(may_have_name)
        {
            let partitions = store.list(&format!("{RECORDS_FOLDER}/{}", id.0), None)?;
            for partition in partitions.iter().filter_map(|it| it.parse().ok()) {
                for objects in self
                    .read(store, (id, partition), &mut observations)?
                    .values()
                {
                    report
                        .hits
                        .extend(self.hits(&catalog, &newest, (id, partition), objects)?);
                }
            }
        }
        report.observations = Some(observations);
        Ok(report)
    }

    fn read(
        &self,
        store: &Store,
        of: (TopicId, i32),
        observations: &mut Observations,
    ) -> Outcome<BTreeMap<Branch, Objects>> {
        let folder = folder(of);
        let mut found = BTreeMap::<Branch, Objects>::new();
        let mut seen = BTreeSet::new();
        for pass in 0..PASSES_MAX {
            // A listing is not atomic, so it may miss both a merged object and its sources.
            let mut is_complete = pass > 0;
            for text in store
                .list(&folder, None)?
                .into_iter()
                .filter(|it| seen.insert(it.clone()))
            {
                if !(self.is_wanted)() {
                    return Err(StateError::GivenUp.into());
                }
                let mut finding = Finding::default();
                let name = Name::parse(&text);
                match name.as_ref().map(|it| it.kind) {
                    Some(Kind::Records(seal)) => match store
                        .get(&format!("{folder}/{text}"), SIZE_BYTES_MAX)?
                    {
                        Some(bytes) => {
                            let batches = bytes.get(seal.head_bytes as usize..).unwrap_or(&bytes);
                            finding.read(self.search, batches, self.limits);
                        }
                        None => is_complete = false,
                    },
                    Some(_) => {}
                    None => finding.add_doubt(format_args!("{text:?} is not a records object")),
                }
                observations.add(&finding.observations);
                if !finding.is_clean() {
                    let last = name.map_or((0, 0), |it| (it.generation, it.offsets.end));
                    let objects = found.entry(Branch::of_generation(last.0)).or_default();
                    objects.finding.add(&finding);
                    if finding.values > 0 {
                        objects.last = objects.last.max(last);
                    }
                }
            }
            if is_complete {
                return Ok(found);
            }
        }
        let what = format!("the objects in {folder} kept changing during the search");
        Err(Error::new(
            Reason::StateUnavailable,
            ErrorKind::Unavailable,
            what,
        ))
    }

    fn hits(
        &self,
        catalog: &Catalog,
        newest: &Manifest,
        of: (TopicId, i32),
        objects: &Objects,
    ) -> Outcome<Vec<Hit>> {
        let finding = &objects.finding;
        let location = format!("{}/{}", catalog.url(), folder(of));
        let existing = self.existing.filter(|it| it.id == of.0);
        let last = offsets_in(newest, of).unwrap_or_default();
        let is_own_branch = Branch::of_generation(objects.last.0) == catalog.branch();
        let is_needed = objects.are_needed_by(&last);
        let (gone, note) = match existing.filter(|it| it.is_archived || it.is_tiered) {
            _ if !self.topics.contains_key(&of.0) => (
                Gone::NoTime,
                "a prune of this purged topic, which may have had another name",
            ),
            _ if !is_own_branch => (
                Gone::NoTime,
                "the removal of another branch, which `ottla backup list` shows",
            ),
            None => (
                Gone::NoTime,
                "a prune, ottla.archive.keep.ms after the topic was purged or excluded",
            ),
            Some(topic) => match self.pruned_after_ms() {
                Some(after_ms) if !is_needed && topic.is_archived && self.may_delete => {
                    let time_ms = sum_ms(&[unneeded_since_ms(catalog, of, objects)?, after_ms]);
                    (Gone::At(time_ms), "ottla.archive.keep.ms")
                }
                _ => self.removal(topic, finding.newest_ms),
            },
        };
        let mut hits = finding.hits(place_of(existing), &location, gone, note);
        if let Some((hit, topic)) = hits.first_mut().zip(existing) {
            hit.partition = Some(of.1);
            if topic.is_compacted && topic.is_archived && is_own_branch && is_needed {
                hit.needs = finding.needs(last.base.forced_to);
            }
        }
        Ok(hits)
    }

    /// Returns how long an object stays after the first backup that does not need it.
    fn pruned_after_ms(&self) -> Option<i64> {
        let keep_ms = self.keep_ms?;
        let period_ms = keep_ms / i64::from(PRUNES_PER_RETENTION_PERIOD);
        Some(sum_ms(&[keep_ms, period_ms, 3 * self.interval_ms, WORK_MS]))
    }

    /// Says when objects go that the log or its newest backup still needs.
    fn removal(&self, topic: ExistingTopic, newest_ms: i64) -> (Gone, &'static str) {
        if !self.may_delete {
            return (
                Gone::NoTime,
                "the cluster may not delete here yet; see `ottla cluster health`",
            );
        }
        let (pruned_ms, note) = match self.pruned_after_ms() {
            _ if !topic.is_archived => (0, "retention.ms"),
            Some(after_ms) => (after_ms, "retention.ms, ottla.archive.keep.ms"),
            None => return (Gone::NoTime, "ottla.archive.keep.ms=-1 keeps it for ever"),
        };
        if topic.is_compacted && !topic.is_tiered {
            let base_ms = self.keep_ms.unwrap_or(0) / ERASING_BASES_PER_KEPT_PERIOD;
            let gone = Gone::AfterCompaction(sum_ms(&[base_ms, pruned_ms]));
            return (gone, "a new base, ottla.archive.keep.ms");
        }
        let Some(lifetime_ms) = topic.lifetime_ms else {
            return (Gone::NoTime, "retention.ms keeps it for ever");
        };
        let expired_ms = sum_ms(&[newest_ms, lifetime_ms]).max(ottla_platform::wall_ms());
        (Gone::At(sum_ms(&[expired_ms, pruned_ms, WORK_MS])), note)
    }
}

fn place_of(topic: Option<ExistingTopic>) -> Place {
    match topic.is_some_and(|it| it.is_tiered) {
        true => Place::Tier,
        false => Place::Archive,
    }
}

fn offsets_in(backup: &Manifest, (id, partition): (TopicId, i32)) -> Option<PartitionOffsets> {
    backup
        .topics
        .iter()
        .find(|it| it.id == id)
        .map(|it| it.offsets(partition))
}

/// Returns the time of the first backup that needs none of the objects.
fn unneeded_since_ms(catalog: &Catalog, of: (TopicId, i32), objects: &Objects) -> Outcome<i64> {
    let times: Vec<i64> = catalog.times(0..=i64::MAX)?.collect::<Outcome<_>>()?;
    // A manifest that cannot be read only makes the time later.
    let first = times.partition_point(|time_ms| {
        let offsets = catalog
            .manifest(*time_ms)
            .ok()
            .and_then(|it| offsets_in(&it, of));
        offsets.is_none_or(|it| objects.are_needed_by(&it))
    });
    Ok(times
        .get(first)
        .copied()
        .unwrap_or_else(ottla_platform::wall_ms))
}
