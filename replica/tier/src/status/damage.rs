//! The damage that reads have found. It is reported until the whole object has been verified again,
//! or until the index no longer lists the object.

use std::ops::Range;
use std::time::Instant;

use ottla_controller::tier::TierState;
use ottla_replica::partition::Partition;
use ottla_service::Reporter;
use ottla_storage::archive::{IndexName, decode, folder};

use super::{Activity, Status, failure};
use crate::index::ObjectName;
use crate::loader::Wanted;
use crate::memory::Purpose;
use crate::{PartitionId, Tier, TierError};

/// The limits for one broker and for one partition.
const DAMAGE_MAX: usize = 10_000;
const PARTITION_DAMAGE_MAX: usize = 100;
/// The interval at which a damaged object is downloaded again, in rounds.
const VERIFY_ROUNDS: u32 = 10;

/// Something that may be damaged.
#[derive(Clone)]
pub(crate) enum Suspect {
    Index(IndexName),
    Records(ObjectName),
    /// Offsets for which the index has no object.
    Gap(Range<i64>),
}

impl Suspect {
    fn key(&self) -> u64 {
        match self {
            Suspect::Index(name) => name.checksum,
            Suspect::Records(name) => name.seal.checksum,
            Suspect::Gap(offsets) => offsets.end.unsigned_abs(),
        }
    }
}

impl From<&Wanted> for Suspect {
    fn from(wanted: &Wanted) -> Suspect {
        match wanted {
            Wanted::Index(name) => Suspect::Index(*name),
            Wanted::Head(name) | Wanted::Chunk(name, _) => Suspect::Records(name.clone()),
        }
    }
}

pub(super) struct Damage {
    pub(super) error: TierError,
    suspect: Suspect,
    /// `None` if a part of the object has been read since, so that it may be intact again.
    failed_at: Option<Instant>,
    reporter: Reporter,
}

impl Status {
    /// Records the outcome of reading an object or a part of it.
    pub(crate) fn note_read(
        &self,
        of: PartitionId,
        suspect: Suspect,
        error: Option<&TierError>,
        now: Instant,
    ) {
        let key = (of, suspect.key());
        let Some(error @ TierError::Damaged(_)) = error else {
            if let (None, Some(damage)) = (error, self.damage.lock().get_mut(&key)) {
                damage.failed_at = None;
            }
            return self.note(of, Activity::Reading, error, now);
        };
        let mut all = self.damage.lock();
        let known = all.remove(&key).map(|damage| damage.reporter);
        let reporter = known.unwrap_or_else(|| self.reporter(of, Activity::Reading.duty()));
        reporter.failed(failure(error), now);
        let of_partition = all.range((of, 0)..=(of, u64::MAX)).count();
        if all.len() >= DAMAGE_MAX || of_partition >= PARTITION_DAMAGE_MAX {
            return;
        }
        let damage = Damage {
            error: error.clone(),
            suspect,
            failed_at: Some(now),
            reporter,
        };
        all.insert(key, damage);
    }

    pub(crate) fn has_damage(&self, of: PartitionId) -> bool {
        !self.damage_of(of).is_empty()
    }

    /// Returns the checksums of the records objects that readers have found missing or damaged.
    pub(crate) fn damaged_objects(&self, of: PartitionId) -> Vec<u64> {
        let all = self.damage_of(of).into_iter().map(|(suspect, _)| suspect);
        let objects = all.filter(|it| matches!(it, Suspect::Records(_)));
        objects.map(|it| it.key()).collect()
    }

    fn damage_of(&self, of: PartitionId) -> Vec<(Suspect, Option<Instant>)> {
        let all = self.damage.lock();
        let own = all.range((of, 0)..=(of, u64::MAX));
        own.map(|(_, it)| (it.suspect.clone(), it.failed_at))
            .collect()
    }
}

impl Tier {
    /// Drops the damage of a replica that has ended. A round finds at most one object still
    /// damaged, so that a loss of many objects does not hold up the copying.
    pub(crate) async fn review_damage(&self, partition: &Partition) {
        let of = partition.key();
        let mut known = self.status.damage_of(of);
        let view = (!known.is_empty()).then(|| partition.tier_view()).flatten();
        let Some(view) = view else { return };
        let state = view.state.unwrap_or_default();
        let interval = self.config().tier.task_interval * VERIFY_ROUNDS;
        let mut may_verify = true;
        known.sort_by_key(|(_, failed_at)| *failed_at);
        for (suspect, failed_at) in known {
            let now = self.clock.now();
            let is_due = may_verify && failed_at.is_none_or(|at| now >= at + interval);
            let has_ended = match self.is_needed(of, &state, &suspect).await {
                Ok(true) if is_due => self.verify(of, &suspect).await,
                Ok(is_needed) => Ok(!is_needed),
                Err(TierError::Damaged(_)) => Ok(false),
                Err(_) => return,
            };
            match has_ended {
                Ok(true) => drop(self.status.damage.lock().remove(&(of, suspect.key()))),
                Ok(false) => {}
                Err(error) => {
                    may_verify = false;
                    self.status.note_read(of, suspect, Some(&error), now);
                }
            }
        }
    }

    /// Whether a reader of the log would still meet the suspect.
    async fn is_needed(
        &self,
        of: PartitionId,
        state: &TierState,
        suspect: &Suspect,
    ) -> Result<bool, TierError> {
        let offsets = match suspect {
            Suspect::Index(name) if name.is_root => {
                return Ok(state.index.root.as_deref().and_then(IndexName::parse) == Some(*name));
            }
            Suspect::Index(name) => {
                let root = self.root(of, state).await?;
                return Ok(root.pages.iter().any(|page| page.name == *name));
            }
            Suspect::Records(name) => &name.name.offsets,
            Suspect::Gap(offsets) => offsets,
        };
        let offsets = offsets.start.max(state.start.0)..offsets.end;
        if offsets.is_empty() {
            return Ok(false);
        }
        let root = self.root(of, state).await?;
        let entries = self.entries(of, &root, offsets.clone(), usize::MAX);
        let entries = entries.await?;
        Ok(match suspect {
            Suspect::Records(name) => entries.iter().any(|entry| entry.name == *name),
            _ => entries.first().is_none_or(|it| it.from > offsets.start),
        })
    }

    /// Downloads and verifies a whole object. Returns false if that is not possible now.
    async fn verify(&self, of: PartitionId, suspect: &Suspect) -> Result<bool, TierError> {
        let name = match suspect {
            Suspect::Index(name) => {
                return self.download(of, &Wanted::Index(*name)).await.map(|_| true);
            }
            Suspect::Records(name) => name,
            Suspect::Gap(_) => return Ok(false),
        };
        let size_bytes = name.seal.size_bytes;
        let now = self.clock.now();
        let reserved = (self.cache.lock()).reserve(&self.memory, Purpose::Chunk, size_bytes, now);
        let Some(_reservation) = reserved else {
            return Ok(false);
        };
        let path = format!("{}/{}", folder(of), name.name);
        let bytes = self.get(&path, 0..size_bytes).await?;
        self.status.counters.count_download(size_bytes);
        decode(of, &name.name, &bytes).map_err(|flaw| TierError::damaged(&path, &flaw))?;
        Ok(true)
    }
}
