//! Rebuilds a partition's state at a cut: from the nearest snapshot, if there is one, and the log
//! after it.

use ottla_protocol::record::RecordRef;
use ottla_state::placement::Placements;
use ottla_state::query::{
    Answer, Basis, Batches, PAGE_BYTES_MAX, PAGE_RECORDS_MAX, Survey, Via, Want,
};
use ottla_state::{Digest, Offsets, Refusal};

use super::page::Packer;
use super::replay::Replay;
use super::snapshot::Snapshot;
use super::source::{records_at, remaining_at};
use super::survey::Surveyor;
use super::table::KeyHash;
use super::{QueryContext, Replica, check_reached, markers, newest};

pub(super) fn answer(
    context: &QueryContext<'_>,
    basis: &Basis,
    via: Via,
    want: &Want,
) -> Result<Answer, Refusal> {
    context.replica.pin(basis.start);
    check(context.replica, basis, want)?;
    let plain = Rebuild {
        context,
        replica: context.replica,
        basis,
        via,
        snapshot: None,
    };
    let by_snapshot = || {
        let work = |snapshot: &Snapshot<'_>| {
            let snapshot = Some(snapshot);
            Rebuild { snapshot, ..plain }.answer(want)
        };
        context.snapshots.with_nearest(context.replica, basis, work)
    };
    let answer = match via {
        Via::Log | Via::Archive => plain.answer(want),
        Via::Snapshot => by_snapshot(),
        Via::Index => plain.by_index(want),
        Via::Best => match by_snapshot() {
            Err(Refusal::NoShortcut | Refusal::BadSnapshot(_)) => plain.answer(want),
            answer => answer,
        },
    };
    // Check again, because records may have been removed while the query ran. The state window
    // advances before records are removed, so this check detects it.
    check(context.replica, basis, want)?;
    answer
}

fn check(replica: &dyn Replica, basis: &Basis, want: &Want) -> Result<(), Refusal> {
    let bounds = replica.bounds()?;
    check_reached(&bounds, basis)?;
    if basis.end > bounds.log_start && replica.epoch_at(basis.end - 1)? != basis.epoch {
        return Err(Refusal::Truncated);
    }
    let kept = bounds.kept();
    let is_available = match want {
        Want::Records { offsets, .. }
        | Want::Keys(offsets)
        | Want::Times(offsets)
        | Want::Origins(offsets)
            if offsets.last() >= Some(basis.end) =>
        {
            return Err(Refusal::Failed(
                "the query asks for offsets beyond the cut".to_owned(),
            ));
        }
        // The offsets are already known, so a reader can continue as long as those records exist.
        Want::Records { offsets, .. } => offsets
            .first()
            .is_none_or(|first| first >= kept.readable_from),
        // Retention may have removed records below `from` since the cut was resolved.
        Want::Committed { from } if *from > basis.start => {
            kept.readable_from <= *from && (basis.is_partial || kept.exact_from <= basis.whole_to())
        }
        _ if basis.start >= basis.end && (basis.end == 0 || basis.is_partial) => true,
        _ => {
            kept.readable_from <= basis.start
                && (basis.is_partial || kept.exact_from <= basis.whole_to())
        }
    };
    is_available.then_some(()).ok_or(Refusal::Removed)
}

struct Rebuild<'a> {
    context: &'a QueryContext<'a>,
    replica: &'a dyn Replica,
    basis: &'a Basis,
    via: Via,
    snapshot: Option<&'a Snapshot<'a>>,
}

impl Rebuild<'_> {
    fn answer(&self, want: &Want) -> Result<Answer, Refusal> {
        Ok(match want {
            Want::Survey { prefix } => Answer::Survey(self.survey(prefix)?),
            Want::Digest => Answer::Digest(self.digest()?),
            Want::Key(key) => self.if_still_present(self.last_of(key)?)?,
            Want::History(key) => {
                Answer::Offsets(Replay::to_cut(self.replica, 0, self.basis).of_key(key)?)
            }
            Want::Committed { from } => {
                Answer::Committed(Replay::committed(self.replica, (*from).max(0), self.basis)?)
            }
            Want::Records {
                offsets,
                max_bytes,
                empties_values,
            } => {
                let max_bytes = (*max_bytes).min(PAGE_BYTES_MAX);
                Answer::Batches(self.page(offsets, max_bytes, *empties_values)?)
            }
            Want::Keys(offsets) => Answer::Batches(self.page_of_keys(offsets)?),
            Want::Origins(offsets) => {
                Answer::Origins(markers::origins(self.replica, self.basis, offsets)?)
            }
            Want::Times(offsets) => {
                let offsets = Vec::from_iter(offsets.iter_from(0).take(PAGE_RECORDS_MAX));
                let times = markers::times_in_states(self.replica, self.basis, &offsets)?;
                Answer::Times(times)
            }
        })
    }

    fn by_index(&self, want: &Want) -> Result<Answer, Refusal> {
        let answer = match (self.context.index, want) {
            (Some(index), Want::Key(key)) => {
                self.if_still_present(index.last_of(self.replica, self.basis, key)?)
            }
            (Some(index), Want::Digest) => {
                index.digest(self.context, self.basis).map(Answer::Digest)
            }
            _ => Err(Refusal::NoShortcut),
        };
        // The index has no entries below the log start offset.
        if self.basis.start < self.replica.bounds()?.log_start || self.basis.is_partial {
            Err(Refusal::NoShortcut)
        } else {
            answer
        }
    }

    /// Returns a replay of the part of the log that the snapshot does not cover.
    fn rest(&self) -> Replay<'_> {
        let first = self.snapshot.map_or(0, Snapshot::end);
        Replay::to_cut(self.replica, first, self.basis)
    }

    fn survey(&self, prefix: &[u8]) -> Result<Survey, Refusal> {
        let mut surveyor = Surveyor {
            prefix,
            ..self.context.surveyor(self.basis.partition_count)
        };
        let Some(snapshot) = self.snapshot else {
            return surveyor.survey(&mut self.rest(), |_| Ok(()));
        };
        surveyor.limits.hash_key = snapshot.hash_key();
        let mut dropped = Offsets::default();
        let mut survey = surveyor.survey(&mut self.rest(), |table| {
            let hashes = table.sorted().into_iter().map(|(hash, _)| hash);
            dropped |= &snapshot.offsets_of(hashes)?;
            Ok(())
        })?;
        let before = snapshot.survey();
        if !prefix.is_empty() {
            snapshot.records_at(before.values.iter_from(self.basis.start), |record| {
                if !record.key().is_some_and(|key| key.starts_with(prefix)) {
                    dropped.insert(record.offset.0);
                }
                Ok(true)
            })?;
        }
        let kept = |offsets: &Offsets| (offsets - &dropped).from(self.basis.start);
        survey.values |= &kept(&before.values);
        survey.tombstones |= &kept(&before.tombstones);
        survey.keyless |= &kept(&before.keyless);
        survey.placements = survey.placements.and(before.placements);
        Ok(survey)
    }

    /// Reading an archive backwards is expensive: an object that was evicted from the cache must be
    /// fetched again.
    fn may_read_backwards(&self) -> bool {
        self.via != Via::Archive && self.basis.plain_end.is_none()
    }

    fn digest(&self) -> Result<(Digest, Placements), Refusal> {
        if self.snapshot.is_none() && self.may_read_backwards() {
            let surveyor = self.context.surveyor(self.basis.partition_count);
            return newest::digest(self.replica, self.basis, surveyor);
        }
        let Survey {
            values, placements, ..
        } = self.survey(&[])?;
        let digest_of = |offsets: &Offsets| {
            let mut digest = Digest::default();
            self.records_at(offsets, |record| {
                digest += Digest::of(record);
                Ok(true)
            })?;
            Ok::<_, Refusal>(digest)
        };
        let Some(snapshot) = self.snapshot else {
            return Ok((digest_of(&values)?, placements));
        };
        let before = &snapshot.survey().values;
        let mut digest = snapshot.digest();
        if self.via == Via::Snapshot {
            snapshot.check(digest_of(before)?)?;
        }
        digest -= digest_of(&(before - &values))?;
        digest += digest_of(&(&values - before))?;
        Ok((digest, placements))
    }

    fn last_of(&self, key: &[u8]) -> Result<Option<i64>, Refusal> {
        let last = if self.may_read_backwards() {
            self.rest().last_of(key)?
        } else {
            self.rest().of_key(key)?.last()
        };
        match (last, self.snapshot) {
            (None, Some(snapshot)) => Ok(snapshot
                .offsets_of([KeyHash::of(snapshot.hash_key(), key)])?
                .last()),
            (last, _) => Ok(last),
        }
    }

    /// Checks that the record at `offset` still exists. Snapshots and indexes may list records that
    /// retention deleted, and tombstones that compaction dropped.
    fn if_still_present(&self, offset: Option<i64>) -> Result<Answer, Refusal> {
        let mut found = Offsets::default();
        let offset = offset.filter(|offset| *offset >= self.basis.start);
        remaining_at(self.replica, offset.into_iter(), |record| {
            found.insert(record.offset.0);
            Ok(true)
        })?;
        Ok(Answer::Offsets(found))
    }

    /// Visits the records at `offsets`. They are read from the snapshot as far as it has them,
    /// because they are stored more densely there.
    fn records_at(
        &self,
        offsets: &Offsets,
        mut visit: impl FnMut(&RecordRef<'_>) -> Result<bool, Refusal>,
    ) -> Result<bool, Refusal> {
        let mut first = 0;
        if let Some(snapshot) = self.snapshot {
            first = (offsets - &snapshot.survey().values)
                .first()
                .unwrap_or(i64::MAX);
            let held = offsets.iter_from(0).take_while(|offset| *offset < first);
            if !snapshot.records_at(held, &mut visit)? {
                return Ok(false);
            }
        }
        records_at(self.replica, offsets.iter_from(first), visit)
    }

    fn page(
        &self,
        offsets: &Offsets,
        max_bytes: u32,
        empties_values: bool,
    ) -> Result<Batches, Refusal> {
        let mut packer = Packer::default();
        self.records_at(offsets, |record| {
            if !packer.has_capacity(record, max_bytes) {
                Ok(false)
            } else if empties_values {
                packer.push_with_empty_value(record).map(|()| true)
            } else {
                packer.push(record).map(|()| true)
            }
        })?;
        Ok(Batches {
            bytes: packer.take()?,
            next_offset: packer.next_offset,
        })
    }

    fn page_of_keys(&self, offsets: &Offsets) -> Result<Batches, Refusal> {
        let offsets: Vec<i64> = offsets.iter_from(0).take(PAGE_RECORDS_MAX).collect();
        let mut times = offsets.iter().zip(self.replica.append_times(&offsets)?);
        let mut packer = Packer::default();
        let is_whole = remaining_at(self.replica, offsets.iter().copied(), |record| {
            let appended = times.find(|(offset, _)| **offset == record.offset.0);
            let time_ms = appended.and_then(|(_, time_ms)| time_ms);
            packer.push_key(record, time_ms.unwrap_or(record.timestamp))?;
            Ok(packer.size_bytes() < PAGE_BYTES_MAX as usize)
        })?;
        let end = offsets.last().filter(|_| is_whole).map(|last| last + 1);
        Ok(Batches {
            bytes: packer.take()?,
            next_offset: end.unwrap_or(packer.next_offset),
        })
    }
}
