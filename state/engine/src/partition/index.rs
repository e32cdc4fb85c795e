//! The key index: a state store with the last offset and the digest of each key, and the sum of
//! those digests.
//!
//! Like the state stores of groups, it is updated from the log in the background, and a query
//! replays the short tail that the index lacks. Every write keeps the sum consistent with the
//! entries. An entry may be ahead of the end offset in the head, which is safe because replaying
//! its record again changes nothing.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::types::Offset;
use ottla_state::placement::Placements;
use ottla_state::query::{Basis, decode, encode};
use ottla_state::{Digest, Offsets, Refusal, Sum};
use ottla_storage::image::{Change, Image};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::covered_range::CoveredRange;
use super::replay::Replay;
use super::source::remaining_at;
use super::table::{HashKey, KeyHash};
use super::{QueryContext, Replica};

/// The key of the head entry, which holds the index's range and total digest. It cannot collide,
/// because no key hash is empty.
const HEAD: &[u8] = b"";
/// The maximum number of keys in one write. Queries are blocked during a write.
const WRITE_KEYS: usize = if cfg!(test) { 3 } else { 256 };
/// Keys are sorted by hash in groups of this size before they are written, which is faster for a
/// sorted store.
const SORT_KEYS: usize = if cfg!(test) { 8 } else { 1 << 20 };
/// How long a query waits for the index's lock before it falls back to the log.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// An index that is more than this many offsets behind the cut is not used for a digest.
const BEHIND_MAX: i64 = 1 << 20;

pub struct Index {
    inner: Mutex<Inner>,
    has_failed: AtomicBool,
}

struct Inner {
    image: Box<dyn Image>,
    /// The cached head entry, or `None` if the index is empty.
    head: Option<Head>,
    /// The stable range at the previous update. The index stays one update behind, because a digest
    /// needs the index to end below a cut that was chosen a moment ago.
    next: Option<CoveredRange>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Head {
    #[serde(rename = "footing")]
    covered_range: CoveredRange,
    hash_key: HashKey,
    digest: Digest,
    placements: Placements,
    has_transactions: bool,
    /// The offset up to which the log was compacted at the last sweep for tombstones.
    swept_to: i64,
}

/// A key's index entry: its last offset, its sum unless the record is a tombstone, and its sum
/// without headers if that differs.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Last(i64, Option<Sum>, Option<Sum>);

impl Last {
    fn new(offset: i64, digest: Digest) -> Last {
        let whole = (digest.keys > 0).then_some(digest.whole);
        let without_headers = Some(digest.without_headers).filter(|sum| *sum != digest.whole);
        Last(offset, whole, without_headers)
    }

    fn digest(last: Option<Last>) -> Digest {
        match last {
            Some(Last(_, Some(whole), other)) => Digest {
                keys: 1,
                whole,
                without_headers: other.unwrap_or(whole),
            },
            _ => Digest::default(),
        }
    }
}

impl Index {
    pub fn open(image: Box<dyn Image>) -> Result<Index, Refusal> {
        let mut inner = Inner {
            image,
            head: None,
            next: None,
        };
        inner.head = inner.get(HEAD)?;
        Ok(Index {
            inner: Mutex::new(inner),
            has_failed: AtomicBool::new(false),
        })
    }

    /// Updates the index from the log once. [`Refusal::NoShortcut`] means that the state store does
    /// not match the log and must be rebuilt.
    pub fn follow(&self, context: &QueryContext<'_>, partition_count: i32) -> Result<(), Refusal> {
        let replica = context.replica;
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(bad("a query could not read the index"));
        }
        let now = CoveredRange::now(replica)?;
        let mut inner = self.inner.lock();
        let head = inner.head;
        let next = inner.next.replace(now);
        drop(inner);
        let bounds = replica.bounds()?;
        if let Some(head) = head {
            check_fits(replica, &head)?;
            if head.placements.partition_count() != partition_count {
                return Err(Refusal::NoShortcut);
            }
            if head.covered_range.start < bounds.log_start || head.swept_to < bounds.compacted_to {
                self.sweep(replica, bounds.log_start, bounds.compacted_to)?;
            }
        }
        let (first, settled) = head.map_or((bounds.log_start, 0), |head| {
            (head.covered_range.end, head.covered_range.settled)
        });
        match next {
            Some(to) if to.end > first && to.settled >= settled && to.fits(replica, &bounds)? => {
                self.apply(context, first, to, partition_count)
            }
            _ => Ok(()),
        }
    }

    fn apply(
        &self,
        context: &QueryContext<'_>,
        first: i64,
        to: CoveredRange,
        partition_count: i32,
    ) -> Result<(), Refusal> {
        let mut replay = Replay::new(context.replica, first..to.end, to.settled);
        let survey = context
            .surveyor(partition_count)
            .survey(&mut replay, |_| Ok(()))?;
        let known = self.inner.lock().head;
        let mut head = known.unwrap_or_else(|| Head {
            covered_range: to.covering(first..first),
            hash_key: context.limits.hash_key,
            digest: Digest::default(),
            placements: survey.placements,
            has_transactions: false,
            swept_to: 0,
        });
        head.covered_range = to.covering(head.covered_range.start..first);
        head.placements = head.placements.and(survey.placements);
        head.has_transactions |= replay.met_transactions();
        sorted_lasts(context.replica, &survey.lasts(), head.hash_key, |lasts| {
            self.write(&mut head, lasts, known.is_some())
        })?;
        // Check that compaction has not removed a tombstone during the replay.
        known.map_or(Ok(()), |known| check_fits(context.replica, &known))?;
        head.covered_range.end = to.end;
        self.write(&mut head, &[], false)
    }

    /// Removes the entries of records that retention has deleted, and of tombstones that compaction
    /// has dropped.
    fn sweep(
        &self,
        replica: &dyn Replica,
        log_start: i64,
        compacted_to: i64,
    ) -> Result<(), Refusal> {
        let mut head = self.inner.lock().head.ok_or(Refusal::NoShortcut)?;
        let mut tombstones = Offsets::default();
        for prefix in 0..=u8::MAX {
            let is_old =
                |last: Last| last.1.is_none() && (log_start..compacted_to).contains(&last.0);
            replica.reached(log_start)?;
            tombstones |= &self.scan(prefix, is_old)?.iter().map(|one| one.1).collect();
        }
        let mut kept = Offsets::default();
        remaining_at(replica, tombstones.iter_from(0), |record| {
            kept.insert(record.offset.0);
            Ok(true)
        })?;
        let dropped = &tombstones - &kept;
        if head.covered_range.start < log_start || !dropped.is_empty() {
            for prefix in 0..=u8::MAX {
                replica.reached(log_start)?;
                let gone = self.scan(prefix, |last| {
                    last.0 < log_start || dropped.contains(last.0)
                })?;
                for gone in gone.chunks(WRITE_KEYS) {
                    let gone: Vec<_> = gone.iter().map(|(hash, _)| (*hash, None)).collect();
                    self.write(&mut head, &gone, true)?;
                }
            }
        }
        head.covered_range.start = log_start;
        head.swept_to = compacted_to;
        self.write(&mut head, &[], false)
    }

    /// Returns the hashes and offsets of the wanted entries whose hash starts with `prefix`.
    fn scan(
        &self,
        prefix: u8,
        is_wanted: impl Fn(Last) -> bool,
    ) -> Result<Vec<([u8; 16], i64)>, Refusal> {
        let mut found = Vec::new();
        let mut visit = |hash: &[u8], value: &[u8]| {
            if let (Ok(hash), Ok(last)) = (hash.try_into(), decode(value))
                && is_wanted(last)
            {
                found.push((hash, last.0));
            }
            ControlFlow::Continue(())
        };
        self.inner
            .lock()
            .image
            .scan(&[prefix], &mut visit)
            .map_err(bad)?;
        Ok(found)
    }

    /// Writes entries together with the updated head. `may_be_known` must be true if the keys may
    /// already have entries.
    fn write(&self, head: &mut Head, lasts: &[Update], may_be_known: bool) -> Result<(), Refusal> {
        let mut inner = self.inner.lock();
        let mut changes = Vec::with_capacity(lasts.len() + 1);
        for (hash, last) in lasts {
            if may_be_known {
                head.digest -= Last::digest(inner.get(hash)?);
            }
            head.digest += Last::digest(*last);
            changes.push(Change {
                key: Bytes::copy_from_slice(hash),
                value: last.map(|last| encode(&last, 0)),
            });
        }
        changes.push(Change::put(HEAD, encode(head, 0)));
        inner
            .image
            .write(&changes, Offset(head.covered_range.end))
            .map_err(bad)?;
        inner.head = Some(*head);
        MutexGuard::unlock_fair(inner);
        Ok(())
    }

    pub(super) fn last_of(
        &self,
        replica: &dyn Replica,
        basis: &Basis,
        key: &[u8],
    ) -> Result<Option<i64>, Refusal> {
        let (inner, head) = self.enter(replica)?;
        let known = self
            .get(&inner, &KeyHash::of(head.hash_key, key).bytes())?
            .map(|last| last.0);
        drop(inner);
        // A key that has not been written since an earlier cut has the same record at that cut.
        let is_older =
            |offset| offset < basis.plain_end.unwrap_or(basis.end) && !head.has_transactions;
        if !head.covered_range.is_before(basis) && !known.is_none_or(is_older) {
            return Err(Refusal::NoShortcut);
        }
        let later = Replay::to_cut(replica, head.covered_range.end, basis).of_key(key)?;
        check_fits(replica, &head)?;
        Ok(later.last().or(known))
    }

    pub(super) fn digest(
        &self,
        context: &QueryContext<'_>,
        basis: &Basis,
    ) -> Result<(Digest, Placements), Refusal> {
        let (inner, head) = self.enter(context.replica)?;
        let covered_range = head.covered_range;
        let mut digest = head.digest;
        if !covered_range.is_before(basis)
            || covered_range.start != basis.start
            || basis.end - covered_range.end > BEHIND_MAX
        {
            return Err(Refusal::NoShortcut);
        }
        let mut replay = Replay::to_cut(context.replica, covered_range.end, basis);
        let survey = context
            .surveyor(basis.partition_count)
            .survey(&mut replay, |_| Ok(()))?;
        sorted_lasts(context.replica, &survey.lasts(), head.hash_key, |lasts| {
            for (hash, last) in lasts {
                digest -= Last::digest(self.get(&inner, hash)?);
                digest += Last::digest(*last);
            }
            Ok(())
        })?;
        check_fits(context.replica, &head)?;
        Ok((digest, survey.placements.and(head.placements)))
    }

    fn enter(&self, replica: &dyn Replica) -> Result<(MutexGuard<'_, Inner>, Head), Refusal> {
        let inner = self
            .inner
            .try_lock_for(WAIT_MAX)
            .ok_or(Refusal::NoShortcut)?;
        let head = inner.head.ok_or(Refusal::NoShortcut)?;
        check_fits(replica, &head)?;
        Ok((inner, head))
    }

    fn get(&self, inner: &Inner, hash: &[u8]) -> Result<Option<Last>, Refusal> {
        inner
            .get(hash)
            .inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
    }
}

impl Inner {
    fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, Refusal> {
        let value = self.image.get(key).map_err(bad)?;
        value.map(|value| decode(&value)).transpose().map_err(bad)
    }
}

/// A key's hash and its new entry, or `None` to delete the entry.
type Update = ([u8; 16], Option<Last>);

/// Builds the entries for the records at `offsets`, and passes them to `visit` in sorted chunks of
/// one write each.
fn sorted_lasts(
    replica: &dyn Replica,
    offsets: &Offsets,
    hash_key: HashKey,
    mut visit: impl FnMut(&[Update]) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut offsets = offsets.iter_from(0).peekable();
    while let Some(&first) = offsets.peek() {
        let mut lasts: Vec<Update> = Vec::new();
        remaining_at(replica, offsets.by_ref().take(SORT_KEYS), |record| {
            let hash = KeyHash::of(hash_key, record.key().unwrap_or_default());
            let last = Last::new(record.offset.0, Digest::of(record));
            lasts.push((hash.bytes(), Some(last)));
            Ok(true)
        })?;
        lasts.sort_unstable_by_key(|(hash, _)| u128::from_be_bytes(*hash));
        for lasts in lasts.chunks(WRITE_KEYS) {
            replica.reached(first)?;
            visit(lasts)?;
        }
    }
    Ok(())
}

fn check_fits(replica: &dyn Replica, head: &Head) -> Result<(), Refusal> {
    let fits = head.covered_range.fits(replica, &replica.bounds()?)?;
    fits.then_some(()).ok_or(Refusal::NoShortcut)
}

fn bad(why: impl ToString) -> Refusal {
    Refusal::BadIndex(why.to_string())
}
