//! Compares a store's owner records with the cluster's metadata, and writes the next record.
//!
//! One broker of a cluster does this, but two may for a moment, and their metadata may be stale.
//! Each step therefore reads the metadata, then the store, and acts only after it has changed the
//! metadata on condition that nobody else has.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_platform::{elapsed, now, random_bytes, wall_ms};

use super::record::{self, folder};
use super::{Branch, Cause, Claim, Member, Move, Ownership, Record, Role};
use crate::{MarkerKind, Store, StoreError, StoreErrorKind, StoreResult};

/// The cluster writes a record after this many periods, so that an older clone is noticed at once.
const PERIODS_PER_RECORD: u32 = 30;
const KEPT_RECORDS: u64 = 8;
const DELETIONS_MAX: usize = 32;
/// The metadata has the last record, and limits its size.
const CLAIMS_MAX: usize = 200;
const MOVES_MAX: usize = 8;
const PERIOD_MS_MAX: u64 = 60_000;
/// The time that a rival needs to leave its mark, once it has looked.
const REACTION: Duration = Duration::from_millis(500);
/// Deletions wait this many times as long as writes.
const DELETION_WAITS: u32 = 3;

/// The cluster's metadata about one store.
pub trait Metadata {
    fn ownership(&self) -> Ownership;
    /// Stores `new` if the stored version is the one before it. Returns false if the change has
    /// failed, or its outcome is unknown.
    fn swap(&self, new: &Ownership) -> bool;
    /// Returns the number of the dispute in which an operator has last asked for a take-over.
    fn take_over_request(&self) -> Option<u32>;
}

/// What the store's markers show. They are older than owner records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Markers {
    None,
    /// The store has the marker that the cluster's metadata names.
    Ours,
    /// The cluster has no marker, and the store has another one, or backups of other topics.
    Foreign,
    /// The store has the id of another cluster.
    OtherId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// No other cluster has written in this cluster's branch.
    Ours,
    /// The cluster has left a disputed store for a new one, to which the dispute does not apply.
    NewStore,
    Rival,
    Stranger,
}

/// One broker's work on the ownership of one store.
pub struct Checker {
    store: Store,
    folder: String,
    cluster_id: String,
    node_id: i32,
    run: u64,
    /// The token that this process has chosen. One that it found may also be a clone's.
    own_token: Option<u64>,
    /// How long a rival needs to notice the record with that token.
    notice: Duration,
    /// Whether this process has tested the store's conditional writes.
    has_probed: bool,
    progress: Progress,
}

/// What this broker has done since it got the work.
#[derive(Default)]
struct Progress {
    /// The highest sequence number in the store.
    seen: Option<u64>,
    polled_at: Option<Instant>,
    /// When this broker last wrote a record, or found that it may not.
    advanced_at: Option<Instant>,
    /// When a rival has had time to notice this broker's first record.
    admit_at: Option<Instant>,
    /// The wait before that time.
    wait: Duration,
}

impl Checker {
    /// `run` is a random number of this process.
    pub fn new(store: Store, kind: MarkerKind, cluster_id: &str, node_id: i32, run: u64) -> Self {
        Checker {
            store,
            folder: match kind {
                MarkerKind::Archive => folder(kind).to_owned(),
                // Clusters with different ids have different topic ids, so they can share a store.
                MarkerKind::Tables => format!("{}/{cluster_id}", folder(kind)),
            },
            cluster_id: cluster_id.to_owned(),
            node_id,
            run,
            own_token: None,
            notice: Duration::ZERO,
            has_probed: false,
            progress: Progress::default(),
        }
    }

    /// Makes this process a member that waits for its admission. Returns whether it is a member.
    pub fn register(&self, metadata: &impl Metadata, place: u32) -> bool {
        let mut state = metadata.ownership();
        let before = state.members.get(&self.node_id).copied();
        if before.is_some_and(|member| member.run == self.run) {
            return true;
        }
        let member = Member {
            run: self.run,
            place,
            has_moved: before.is_some_and(|member| member.has_moved || member.place != place),
            is_admitted: false,
        };
        change(metadata, &mut state, |new| {
            new.members.insert(self.node_id, member);
        })
    }

    /// Makes the next check begin anew. Call it while another broker has the work.
    pub fn reset(&mut self) {
        self.progress = Progress::default();
    }

    /// Whether [`Checker::check`] must run. Once in a period, this looks for the next record.
    pub fn is_due(&mut self, metadata: &impl Metadata, period: Duration) -> StoreResult<bool> {
        let state = metadata.ownership();
        if self.must_advance(metadata, &state, period) || self.must_admit(&state) {
            return Ok(true);
        }
        let Progress {
            seen, polled_at, ..
        } = self.progress;
        if state.role == Role::Stranger || polled_at.is_some_and(|at| elapsed(at) < period) {
            return Ok(false);
        }
        let began = now();
        let next = record::path(&self.folder, seen.unwrap_or(0).saturating_add(1));
        let has_next = self.store.get(&next, 1)?.is_some();
        if !has_next {
            self.progress.polled_at = Some(began);
        }
        Ok(has_next)
    }

    /// Reads the newest record and acts on it. The caller has verified the store's marker. Returns
    /// false if the metadata or the store has changed meanwhile, so that it must be repeated.
    pub fn check(
        &mut self,
        metadata: &impl Metadata,
        markers: Markers,
        period: Duration,
    ) -> StoreResult<bool> {
        let mut state = metadata.ownership();
        let must_admit = self.must_admit(&state);
        let began = now();
        let sequences = self.sequences()?;
        let newest = record::newest(&self.store, &self.folder, &sequences)?;
        let seen = sequences.last().copied().unwrap_or(0);
        if let Some(record) = &newest
            && !self.confirm(metadata, &mut state, record)
        {
            return Ok(false);
        }
        let (verdict, base) = judge(&state, newest, markers);
        let takes_over = takes_over(metadata, &state);
        let may_rest = state.role == Role::Writer && !self.must_advance(metadata, &state, period);
        let is_done = match verdict {
            Verdict::Stranger if !takes_over => {
                self.progress.advanced_at = Some(began);
                change(metadata, &mut state, |new| {
                    new.role = Role::Stranger;
                    new.intent = None;
                })
            }
            Verdict::Ours if may_rest => change(metadata, &mut state, |new| {
                new.last = Some(base);
                if must_admit {
                    self.admit(new);
                }
            }),
            _ => {
                let plan = Plan {
                    verdict,
                    takes_over,
                    sequence: seen.max(base.sequence).saturating_add(1),
                    period,
                    base,
                };
                return self.advance(metadata, state, plan, &sequences);
            }
        };
        if is_done {
            self.progress.seen = Some(seen);
            self.progress.polled_at = Some(began);
        }
        Ok(is_done)
    }

    fn must_advance(&self, metadata: &impl Metadata, state: &Ownership, period: Duration) -> bool {
        let advanced_at = self.progress.advanced_at;
        if advanced_at.is_none_or(|at| elapsed(at) >= period * PERIODS_PER_RECORD) {
            return true;
        }
        // The other side of a conflict announces its own period.
        let has_new_period = |record: &Record| {
            record.conflict_ms.is_none() && u128::from(record.period_ms) != period.as_millis()
        };
        takes_over(metadata, state)
            || match state.role {
                Role::Undecided | Role::Claiming => true,
                Role::Writer => {
                    state.intent.is_some()
                        || state.unrecorded_move_ms.is_some()
                        || state.last.as_ref().is_some_and(has_new_period)
                }
                Role::Stranger => false,
            }
    }

    /// A broker that is admitted has been running, so the others are no clones and need not wait.
    fn must_admit(&self, state: &Ownership) -> bool {
        let has_waited = self.progress.admit_at.is_some_and(|at| now() >= at);
        state.role == Role::Writer
            && state.members.values().any(|member| !member.is_admitted)
            && (has_waited || state.admits(self.node_id, self.run))
    }

    fn admit(&self, state: &mut Ownership) {
        if !state.admits(self.node_id, self.run) {
            if state.members.values().any(|member| member.has_moved) {
                state.moved_until_ms = wall_ms().saturating_add(Move::WAIT_MS);
                // The last record was written after the start, and before this admission.
                let started_ms = state.last.as_ref().map(|last| last.time_ms);
                state.unrecorded_move_ms = state.unrecorded_move_ms.or(started_ms);
            }
            hold_deletions(state, self.progress.wait * (DELETION_WAITS - 1));
        }
        for member in state.members.values_mut() {
            member.is_admitted = true;
            member.has_moved = false;
        }
    }

    /// Lists only recent records if it can, because the store may refuse to delete the old ones.
    fn sequences(&self) -> StoreResult<Vec<u64>> {
        if let Some(seen) = self.progress.seen {
            let after = seen.saturating_sub(2 * KEPT_RECORDS);
            let recent = record::sequences(&self.store, &self.folder, Some(after))?;
            if !recent.is_empty() {
                return Ok(recent);
            }
        }
        record::sequences(&self.store, &self.folder, None)
    }

    /// Accepts a record that has the intended token. Returns false if the metadata has changed.
    fn confirm(&mut self, metadata: &impl Metadata, state: &mut Ownership, of: &Record) -> bool {
        let mut writers = of.writers.iter().copied();
        let Some((branch, token)) = writers.find(|(_, token)| Some(*token) == state.intent) else {
            return true;
        };
        let is_new_branch = branch != state.branch;
        // The take-over of another cluster would have removed the token.
        let before = state.last.as_ref().filter(|it| it.lineage == of.lineage);
        let has_taken_over = of.take_overs > before.map_or(0, |it| it.take_overs);
        let is_confirmed = change(metadata, state, |new| {
            new.role = Role::Writer;
            new.branch = branch;
            new.last = Some(of.clone());
            new.intent = None;
            let is_recorded = |time_ms: i64| of.moves.iter().any(|it| it.time_ms == time_ms);
            if has_taken_over || new.unrecorded_move_ms.is_some_and(is_recorded) {
                new.unrecorded_move_ms = None;
            }
            if has_taken_over {
                hold_deletions(new, self.notice * DELETION_WAITS);
                new.moved_until_ms = 0;
                for member in new.members.values_mut() {
                    member.has_moved = false;
                }
            }
        });
        if is_confirmed && self.own_token == Some(token) {
            let progress = &mut self.progress;
            progress.advanced_at = Some(now());
            if progress.admit_at.is_none() {
                // No other cluster writes in a branch that has just been claimed.
                progress.wait = match is_new_branch {
                    true => Duration::ZERO,
                    false => self.notice,
                };
                progress.admit_at = Some(now() + progress.wait);
            }
        }
        is_confirmed
    }

    fn advance(
        &mut self,
        metadata: &impl Metadata,
        mut state: Ownership,
        plan: Plan,
        sequences: &[u64],
    ) -> StoreResult<bool> {
        let token = state.intent.unwrap_or_else(|| {
            let token = u64::from_be_bytes(random_bytes());
            self.own_token = Some(token);
            token
        });
        let mut new = state.clone();
        new.intent = Some(token);
        if wall_ms() >= new.moved_until_ms {
            new.moved_until_ms = 0;
        }
        if plan.verdict == Verdict::Rival && !plan.takes_over {
            new.role = Role::Claiming;
        }
        // This is stored also if it is no change, to prove that the verdict's metadata was current.
        if !replace(metadata, &mut state, new) {
            return Ok(false);
        }
        self.notice = match plan.base.period_ms.min(PERIOD_MS_MAX) {
            0 => Duration::ZERO,
            period_ms => Duration::from_millis(2 * period_ms) + REACTION,
        };
        let mut record = plan.record(&state, token)?;
        record.cluster_id.clone_from(&self.cluster_id);
        let path = record::path(&self.folder, record.sequence);
        let bytes = serde_json::to_vec(&record).expect("numbers always serialize to JSON");
        let bytes = Bytes::from(bytes);
        if !self.create(&path, &bytes)? || !self.confirm(metadata, &mut state, &record) {
            return Ok(false);
        }
        self.progress.seen = Some(record.sequence);
        self.progress.polled_at = Some(now());
        if !self.has_probed || state.ignores_conditional_writes {
            let ignores = self.create(&path, &bytes)?;
            self.has_probed = change(metadata, &mut state, |new| {
                new.ignores_conditional_writes = ignores;
            });
        }
        if record.conflict_ms.is_none() {
            self.delete_old(sequences, record.sequence);
        }
        Ok(true)
    }

    /// A store that rejects the condition is used like one that ignores it.
    fn create(&self, path: &str, bytes: &Bytes) -> StoreResult<bool> {
        match self.store.create(path, vec![bytes.clone()]) {
            Err(error)
                if error
                    .to_string()
                    .replace(' ', "")
                    .contains("NotImplemented") =>
            {
                self.store.put(path, vec![bytes.clone()]).map(|()| true)
            }
            created => created,
        }
    }

    /// Old records do no harm, so a store may refuse this.
    fn delete_old(&self, sequences: &[u64], newest: u64) {
        let old = sequences.iter().filter(|it| newest - **it >= KEPT_RECORDS);
        for sequence in old.take(DELETIONS_MAX) {
            if let Err(error) = self.store.delete(&record::path(&self.folder, *sequence)) {
                tracing::debug!("an old owner record stays: {error}");
                return;
            }
        }
    }
}

/// Returns the verdict, and the record on which the next one builds.
fn judge(state: &Ownership, newest: Option<Record>, markers: Markers) -> (Verdict, Record) {
    let (newest, last) = match (newest, &state.last) {
        (None, last)
            if markers == Markers::OtherId || markers == Markers::Foreign && last.is_none() =>
        {
            return (Verdict::Stranger, Record::default());
        }
        (None, _) if markers == Markers::None && state.dispute().is_some() => {
            return (Verdict::NewStore, Record::default());
        }
        (None, last) => return (Verdict::Ours, last.clone().unwrap_or_default()),
        (Some(newest), last) => (newest, last.as_ref()),
    };
    let verdict = match last.filter(|last| last.lineage == newest.lineage) {
        // The store is an earlier copy, or has lost its newest records.
        Some(last) if newest.sequence < last.sequence => return (Verdict::Ours, last.clone()),
        Some(_) if newest.token_of(state.branch) == state.token() => Verdict::Ours,
        Some(last) if newest.take_overs == last.take_overs => Verdict::Rival,
        // This cluster and a clone wrote to the store before it had an owner.
        None if markers == Markers::Ours && newest.take_overs == 0 => Verdict::Rival,
        _ => Verdict::Stranger,
    };
    (verdict, newest)
}

/// The record that is about to be written.
struct Plan {
    verdict: Verdict,
    takes_over: bool,
    sequence: u64,
    period: Duration,
    base: Record,
}

impl Plan {
    fn record(self, state: &Ownership, token: u64) -> StoreResult<Record> {
        let mut record = self.base;
        let time_ms = wall_ms();
        let lineage = state.last.as_ref().map(|last| last.lineage);
        let origin = match self.verdict {
            Verdict::Ours | Verdict::NewStore => None,
            Verdict::Rival => Some((Cause::Conflict, state.branch)),
            Verdict::Stranger if lineage == Some(record.lineage) => {
                Some((Cause::Return, state.branch))
            }
            Verdict::Stranger => Some((Cause::TakeOver, record.owner)),
        };
        let mut branch = match self.verdict {
            Verdict::NewStore => Branch::FIRST,
            _ => state.branch,
        };
        if let Some(time_ms) = state.unrecorded_move_ms {
            record.moves.push(Move { branch, time_ms });
            if record.moves.len() > MOVES_MAX {
                record.moves.remove(0);
            }
        }
        // A rival that finds its branch without a writer claims a new one too.
        record.writers.retain(|(of, _)| *of != branch);
        if let Some((cause, parent)) = origin {
            let highest = record.claims.iter().map(|claim| claim.branch).max();
            let highest = highest.unwrap_or_default().max(branch);
            if record.claims.len() >= CLAIMS_MAX || highest >= Branch::LAST {
                let why = "the store has changed its owner too often, and has no free branch";
                return Err(StoreError::new(StoreErrorKind::Unavailable, why));
            }
            branch = Branch(highest.0 + 1);
            record.claims.push(Claim {
                branch,
                parent,
                time_ms,
                cause,
                own_until_ms: state.last.as_ref().map_or(0, |last| last.time_ms),
            });
            record.conflict_ms.get_or_insert(time_ms);
        }
        if self.takes_over {
            record.writers.clear();
            record.moves.retain(|it| it.branch != branch);
            record.conflict_ms = None;
            record.owner = branch;
            record.take_overs = record.take_overs.saturating_add(1);
        }
        if record.sequence == 0 {
            record.lineage = token;
        }
        record.writers.push((branch, token));
        Ok(Record {
            sequence: self.sequence,
            time_ms,
            period_ms: u64::try_from(self.period.as_millis()).unwrap_or(PERIOD_MS_MAX),
            ..record
        })
    }
}

fn takes_over(metadata: &impl Metadata, state: &Ownership) -> bool {
    state.awaits_take_over() && metadata.take_over_request() == Some(state.disputes)
}

fn hold_deletions(state: &mut Ownership, wait: Duration) {
    if !wait.is_zero() {
        let wait_ms = i64::try_from(wait.as_millis()).unwrap_or(i64::MAX);
        state.delete_from_ms = state.delete_from_ms.max(wall_ms().saturating_add(wait_ms));
    }
}

/// Stores the edited state, if it differs. Returns false if that has failed.
fn change(
    metadata: &impl Metadata,
    state: &mut Ownership,
    edit: impl FnOnce(&mut Ownership),
) -> bool {
    let mut new = state.clone();
    edit(&mut new);
    new == *state || replace(metadata, state, new)
}

fn replace(metadata: &impl Metadata, state: &mut Ownership, mut new: Ownership) -> bool {
    new.version += 1;
    let dispute = new.dispute();
    if dispute.is_some() && dispute != state.dispute()
        || new.awaits_take_over() && !state.awaits_take_over()
    {
        new.disputes += 1;
    }
    let is_stored = metadata.swap(&new);
    if is_stored {
        *state = new;
    }
    is_stored
}
