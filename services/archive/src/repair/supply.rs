//! Copies lost records into the archive, from a replica's log or from a second archive.
//!
//! A source may have another history of the partition. Logs that have forked do not meet again, so
//! the batch after the lost offsets is compared. If one side lacks it, the batch before them and
//! the leader epochs are compared. A second archive may have forked among the lost offsets, so it
//! must then reach their end, in the same leader epoch. Records that a source has compacted are
//! never used, because a tombstone may be gone from them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Outcome, Reason};
use ottla_client::mirror::Limits;
use ottla_protocol::types::TopicId;
use ottla_storage::log::AppendTimeMetadata;
use ottla_store::owner::Branch;

use super::{Live, Report};
use crate::catalog::{Catalog, Object, Part, arrange, folder};
use crate::format::{Draft, Name, Piece, batches};

/// How often a fetch is repeated while the broker is loading the records, and how long each waits.
const FETCHES_MAX: usize = 20;
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// Offsets that a generation of the archive must have.
pub(super) struct Lack<'a> {
    pub(super) topic: &'a str,
    pub(super) of: (TopicId, i32),
    pub(super) generation: u32,
    pub(super) offsets: Range<i64>,
    /// No lost batch is known to be from a later leader epoch.
    pub(super) leader_epoch: Option<i32>,
}

pub(super) struct Sources<'a> {
    /// The archive that is repaired.
    pub(super) catalog: &'a Catalog,
    pub(super) second: Option<&'a Catalog>,
}

enum Source<'a> {
    Generation(&'a Catalog, Vec<Part>, u32),
    Replica(&'a mut Cluster, &'a At, i32),
}

impl Source<'_> {
    /// Returns the next records that the source has from `offset` on, or none.
    fn read(&mut self, offset: i64) -> Outcome<Vec<Piece>> {
        match self {
            Source::Generation(catalog, parts, _) => {
                let later = parts.partition_point(|part| part.offsets().end <= offset);
                for part in &parts[later..] {
                    if let Part::Object(object) = part {
                        let mut object = Object::clone(object);
                        object.offsets.start = object.offsets.start.max(offset);
                        return catalog.read_intact(&object);
                    }
                }
                Ok(Vec::new())
            }
            Source::Replica(cluster, at, broker) => fetch(cluster, at, *broker, offset),
        }
    }

    fn batch_at(&mut self, offset: i64) -> Outcome<Option<Bytes>> {
        let pieces = self.read(offset)?;
        let first = pieces.iter().find_map(|it| batches(&it.batches).next());
        let first = first.filter(|batch| batch.base_offset().0 <= offset);
        Ok(first.map(|batch| Bytes::copy_from_slice(batch.bytes())))
    }

    /// Whether the source is a copy of the same leader's log as the lost offsets up to `end`.
    fn is_of_same_leader(&mut self, lack: &Lack<'_>, end: i64) -> Outcome<bool> {
        let Source::Generation(catalog, _, generation) = *self else {
            return Ok(true);
        };
        let (Some(epoch), Some(last)) = (lack.leader_epoch, self.batch_at(end - 1)?) else {
            return Ok(false);
        };
        if batches(&last).any(|batch| batch.header().leader_epoch.0 == epoch) {
            return Ok(true);
        }
        let branch = catalog.on_branch(Branch::of_generation(generation));
        let topics = branch.last_intact(i64::MAX)?.topics;
        let topic = topics.iter().find(|topic| topic.id == lack.of.0);
        let marks = topic.and_then(|it| it.partitions.get(usize::try_from(lack.of.1).ok()?));
        Ok(marks.is_some_and(|it| {
            it.generation == generation && it.leader_epoch == Some(epoch) && it.end >= end
        }))
    }

    /// Returns `None` unless both sources have the offset.
    fn agrees(&mut self, other: &mut Source<'_>, offset: i64) -> Outcome<Option<bool>> {
        if offset < 0 {
            return Ok(None);
        }
        let Some(expected) = other.batch_at(offset)? else {
            return Ok(None);
        };
        Ok(self.batch_at(offset)?.map(|found| found == expected))
    }
}

fn fetch(cluster: &mut Cluster, at: &At, broker: i32, mut offset: i64) -> Outcome<Vec<Piece>> {
    let brokers = [(at.clone(), broker)].into();
    let limits = Limits {
        wait: FETCH_WAIT,
        ..Limits::default()
    };
    for _ in 0..FETCHES_MAX {
        let mut fetched = cluster.fetch_ranges(&brokers, &[(at.clone(), offset)].into(), limits);
        let range = match fetched.remove(at) {
            Some(Ok(range)) => range,
            Some(Err(error)) if error.reason == Reason::NotAuthorized => return Err(error),
            // The replica needs the lost object too, or it is down. Another one may do better.
            _ => break,
        };
        if range.is_lost {
            offset = range.end;
        } else if !range.is_empty() {
            let times = range.append_metadata.as_deref();
            return Ok(vec![Piece {
                offsets: range.from..range.end,
                log_start: range.log_start_offset,
                append_metadata: times.and_then(AppendTimeMetadata::decode),
                batches: range.batches,
            }]);
        } else if !range.is_withheld() {
            break;
        }
    }
    Ok(Vec::new())
}

fn is_usable(piece: &Piece, lack: &Lack<'_>, is_confirmed: bool) -> bool {
    let compacted_to = piece.append_metadata.as_ref();
    let compacted_to = compacted_to.map_or(0, |it| it.compaction.below.0);
    let epoch_max = lack.leader_epoch.filter(|_| !is_confirmed);
    let epoch_max = epoch_max.unwrap_or(i32::MAX);
    compacted_to <= piece.offsets.start
        && batches(&piece.batches).all(|it| it.header().leader_epoch.0 <= epoch_max)
}

impl Sources<'_> {
    /// Copies as many of the lacking records as the sources have.
    pub(super) fn fill(
        &self,
        lack: &Lack<'_>,
        live: Option<(&mut Cluster, &Live)>,
        report: &mut Report,
    ) -> Outcome {
        if let Some((cluster, live)) = live {
            for broker in &live.replicas {
                let mut source = Source::Replica(&mut *cluster, &live.at, *broker);
                self.copy(lack, &mut source, &format!("broker {broker}"), report)?;
            }
        }
        let Some(second) = self.second else {
            return Ok(());
        };
        let mut names = Vec::new();
        for branch in second.branches()? {
            names.extend(branch.names(lack.of, None)?);
        }
        let generations = BTreeSet::from_iter(names.iter().map(|name| name.generation));
        for generation in generations.into_iter().rev() {
            let parts = arrange(lack.of, &names, generation, 0..0);
            let mut source = Source::Generation(second, parts, generation);
            self.copy(lack, &mut source, second.url(), report)?;
        }
        Ok(())
    }

    /// Copies from one source what is still lacking.
    fn copy(
        &self,
        lack: &Lack<'_>,
        source: &mut Source<'_>,
        source_name: &str,
        report: &mut Report,
    ) -> Outcome {
        let branch = self
            .catalog
            .on_branch(Branch::of_generation(lack.generation));
        let names = branch.names(lack.of, None)?;
        let parts = arrange(lack.of, &names, lack.generation, 0..lack.offsets.end);
        let holes = parts.iter().filter(|part| matches!(part, Part::Hole(_)));
        let holes = Vec::from_iter(holes.map(|part| part.offsets().clone()));
        let mut own = Source::Generation(self.catalog, parts, lack.generation);
        for hole in holes {
            let wanted = hole.start.max(lack.offsets.start)..hole.end.min(lack.offsets.end);
            if wanted.is_empty() {
                continue;
            }
            let after = source.agrees(&mut own, hole.end)?;
            let is_same = match after {
                Some(is_same) => is_same,
                None => {
                    source.agrees(&mut own, hole.start - 1)? != Some(false)
                        && source.is_of_same_leader(lack, wanted.end)?
                }
            };
            if !is_same && source.batch_at(wanted.start)?.is_some() {
                report.notes.push(format!(
                    "{source_name} has offset {} of {}-{}, but may have another history there",
                    wanted.start, lack.topic, lack.of.1
                ));
            }
            let mut next = wanted.start;
            while is_same && next < wanted.end {
                let mut pieces = source.read(next)?;
                pieces.iter_mut().for_each(|piece| piece.trim(&wanted));
                pieces.retain(|piece| !piece.offsets.is_empty());
                if !pieces.iter().all(|it| is_usable(it, lack, after.is_some())) {
                    break;
                }
                let Some(offsets) = self.put(lack, &pieces, &names)? else {
                    break;
                };
                next = offsets.end;
                let place = (lack.topic.to_owned(), lack.of.1, offsets);
                report.add(Some(place), format!("copied from {source_name}"));
            }
        }
        Ok(())
    }

    /// Writes the pieces as one object, and returns its offsets.
    fn put(
        &self,
        lack: &Lack<'_>,
        pieces: &[Piece],
        notes: &[Name],
    ) -> Outcome<Option<Range<i64>>> {
        let mut draft = Draft::default();
        pieces.iter().for_each(|piece| draft.push(piece));
        let Some((name, chunks)) = draft.seal_unlike(lack.of, lack.generation, notes) else {
            return Ok(None);
        };
        let path = format!("{}/{name}", folder(lack.of));
        self.catalog.store.put(&path, chunks)?;
        Ok(Some(name.offsets))
    }
}
