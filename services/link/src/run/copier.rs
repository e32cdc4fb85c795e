//! Copies from one source broker: fetches, verifies that the records come from the expected topic,
//! and writes them.

mod check;
mod inherit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::error::Outcome;
use ottla_client::mirror::{BatchRange, Limits};
use ottla_platform::{now, wall_ms};
use ottla_protocol::types::{Offset, TopicId};
use ottla_service::{Context, Failure, Job, JobHandle, Next};

use self::inherit::SourceGaps;
use super::planner::Remote;
use super::{IDLE_INTERVAL, Run, SOURCE_LAG_MS};
use crate::check::saved::key_of;
use crate::definition::{Link, State};
use crate::layout::{Leader, LocalTopic};
use crate::report::failed;

const POLL: Duration = Duration::from_millis(500);
/// How often a log start offset is sent again while the copy's archive or table holds it back.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// A fetch may wait a minute for the source's quota.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);
/// Limits that fetch a single batch. A broker returns the first batch whole, regardless of the
/// limit.
const ONE_BATCH: Limits = Limits {
    wait: Duration::ZERO,
    partition_bytes: 1,
    total_bytes: 1,
};

pub(super) type Share = BTreeMap<At, Arc<LocalTopic>>;

/// The fetch state of a partition since its last failure.
struct FetchState {
    topic_id: TopicId,
    end: i64,
    /// The log start offset that was last sent to the copy, and the source's high watermark.
    marks: Option<(i64, i64)>,
    /// When to send that log start offset again, if the copy has not reached it.
    resend_at: Option<Instant>,
    /// The source leader and epoch under which the source's log was verified to continue the copy.
    checked: Option<Leader>,
    source_gaps: SourceGaps,
    /// The high watermark in this step's response, once that is known to be about the source's
    /// topic.
    source_end: Option<i64>,
}

impl FetchState {
    /// Whether an empty response needs no check. A fetch does not show a new epoch of the same
    /// leader, which must be checked while the source still has a batch to compare.
    fn is_settled(&self, marks: (i64, i64), source_epoch: Option<i32>) -> bool {
        self.marks == Some(marks)
            && self.resend_at.is_none_or(|due| now() < due)
            && self.checked.map(|leader| leader.epoch) >= source_epoch
            && !self.source_gaps.is_due()
    }
}

struct Copier {
    run: Arc<Run>,
    broker: i32,
    source: Cluster,
    here: Cluster,
    states: BTreeMap<At, FetchState>,
    /// Partitions that are left out of fetches until the given time. A partition with an error
    /// would otherwise end every long poll immediately.
    backing_off: BTreeMap<At, Instant>,
    round: i64,
    /// When the last fetch was sent.
    asked_ms: i64,
    /// Whether the last response was cut off by its size limits. Partitions without records in it
    /// are then only waiting for their turn.
    is_response_full: bool,
    /// The earliest time of the next attempt to store the source's leader epochs.
    save_at: Instant,
}

struct CopierJob {
    run: Arc<Run>,
    remote: Remote,
    /// `None` after a failure, so that the next step connects again.
    copier: Option<Copier>,
}

pub(super) fn start(run: &Arc<Run>, remote: &Remote) -> JobHandle {
    let job = CopierJob {
        run: Arc::clone(run),
        remote: remote.clone(),
        copier: None,
    };
    let reporter = run.reporter("copying records", &run.name);
    super::start_alone("link-copier", reporter, job)
}

impl Job for CopierJob {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let run = Arc::clone(&self.run);
        let share = run.shares.lock().get(&self.remote).cloned();
        let Some(share) = share else {
            return Ok(Next::Idle(POLL));
        };
        run.step(context, STEP_TIME_MAX, |link| {
            let copied = self.copy(link, &share).map_err(failed);
            copied.inspect_err(|failure| share.keys().for_each(|at| run.fail(at, failure)))
        })
    }

    fn retry_delay_max(&self) -> Duration {
        POLL
    }
}

impl CopierJob {
    /// Copies once, and returns the delay before the next fetch.
    fn copy(&mut self, link: &Link, share: &Share) -> Outcome<Duration> {
        let connect = || Copier::connect(&self.run, link, &self.remote);
        let mut copier = self.copier.take().map_or_else(connect, Ok)?;
        copier.copy_once(link, share)?;
        copier.save_checks(link, share);
        let delay = match link.state {
            State::Following if copier.states.is_empty() => POLL,
            State::Following => Duration::ZERO,
            _ => IDLE_INTERVAL,
        };
        self.copier = Some(copier);
        Ok(delay)
    }
}

fn all_on<'a>(broker: i32, partitions: impl IntoIterator<Item = &'a At>) -> Leaders {
    partitions
        .into_iter()
        .map(|at| (at.clone(), broker))
        .collect()
}

impl Copier {
    fn connect(run: &Arc<Run>, link: &Link, (broker, address): &Remote) -> Outcome<Copier> {
        let mut options = run.node.source_options(link)?;
        options.bootstrap = vec![address.clone()];
        Ok(Copier {
            run: Arc::clone(run),
            broker: *broker,
            source: Cluster::connect_inside(*broker, options)?,
            here: run.node.connect()?,
            states: BTreeMap::new(),
            backing_off: BTreeMap::new(),
            round: link.round,
            asked_ms: 0,
            is_response_full: false,
            save_at: now(),
        })
    }

    fn copy_once(&mut self, link: &Link, share: &Share) -> Outcome {
        self.init_states(share);
        self.asked_ms = wall_ms();
        for state in self.states.values_mut() {
            state.source_end = None;
        }
        let fetched = self.fetch(link);
        let is_cut_off = |range: &BatchRange| !range.is_empty() && range.end < range.high_watermark;
        self.is_response_full = fetched.values().flatten().any(is_cut_off);
        let is_quiet = |at: &At, range: &BatchRange| {
            let start = self.start_of_copy(link, &share[at], at, range);
            let marks = (start, range.high_watermark);
            let source_epoch = self.run.note(at, |one| one.source_epoch).flatten();
            range.is_empty() && self.states[at].is_settled(marks, source_epoch)
        };
        let (quiet, changed): (BTreeMap<_, _>, _) = fetched
            .into_iter()
            .partition(|(at, one)| one.as_ref().is_ok_and(|one| is_quiet(at, one)));
        for (at, range) in quiet {
            self.advance(&at, &range?);
        }
        if changed.is_empty() {
            return Ok(());
        }
        let topics = BTreeSet::from_iter(changed.keys().map(|(topic, _)| topic.clone()));
        let layout = self
            .source
            .metadata(Some(&Vec::from_iter(topics)), false)?
            .into();
        let mut sound = BTreeMap::new();
        for (at, fetched) in changed {
            match self.check(link, &layout, &at, &share[&at], fetched) {
                Ok(range) => drop(sound.insert(at, range)),
                Err(failure) => self.back_off(&at, &failure),
            }
        }
        self.inherit_gaps(link, &layout, share, &mut sound)?;
        self.write(link, share, &sound);
        Ok(())
    }

    fn init_states(&mut self, share: &Share) {
        let now = now();
        self.backing_off.retain(|_, until| *until > now);
        self.states
            .retain(|at, state| share.get(at).is_some_and(|it| it.id == state.topic_id));
        let is_new =
            |at: &&At| !self.states.contains_key(*at) && !self.backing_off.contains_key(*at);
        let new: BTreeSet<At> = share.keys().filter(is_new).cloned().collect();
        for (at, end) in self
            .here
            .mirror_ends(&all_on(self.run.node.id(), &new), &new)
        {
            match end {
                Ok(end) => {
                    let topic_id = share[&at].id;
                    self.states.insert(
                        at,
                        FetchState {
                            topic_id,
                            end,
                            marks: None,
                            resend_at: None,
                            checked: None,
                            source_gaps: SourceGaps::default(),
                            source_end: None,
                        },
                    );
                }
                Err(error) => self.back_off(&at, &failed(error)),
            }
        }
    }

    fn fetch(&mut self, link: &Link) -> BTreeMap<At, Outcome<BatchRange>> {
        let is_awaited = std::mem::replace(&mut self.round, link.round) != link.round
            || self.states.values().any(|state| state.marks.is_none());
        let limits = match link.state {
            State::Following => Limits {
                wait: if is_awaited { Duration::ZERO } else { POLL },
                total_bytes: self.run.node.fetch_bytes_max(),
                ..Limits::default()
            },
            // While paused, fetch only to learn how far ahead the source is.
            _ => ONE_BATCH,
        };
        let ends = self
            .states
            .iter()
            .map(|(at, state)| (at.clone(), state.end));
        let brokers = all_on(self.broker, self.states.keys());
        self.source.fetch_ranges(&brokers, &ends.collect(), limits)
    }

    /// Returns the log start offset that the copy should have. The broker decides how much of it
    /// takes effect.
    fn start_of_copy(&self, link: &Link, topic: &LocalTopic, at: &At, range: &BatchRange) -> i64 {
        let start = range.log_start_offset;
        let state = &self.states[at];
        let is_there =
            state.resend_at.is_none() && state.marks.is_some_and(|marks| marks.0 == start);
        let is_first = range.is_lost && range.from == 0;
        // The copy may have got its own retention since the planner has read its settings.
        let follows_start = || {
            let current = || self.run.node.topic(topic.id);
            !topic.has_own_retention(link)
                && current().is_none_or(|current| !current.has_own_retention(link))
        };
        if is_there || is_first || follows_start() {
            start
        } else {
            0
        }
    }

    fn write(&mut self, link: &Link, share: &Share, ranges: &BTreeMap<At, BatchRange>) {
        let run = Arc::clone(&self.run);
        let leaders = all_on(run.node.id(), ranges.keys());
        let mut to_write = ranges.clone();
        let mut dated = BTreeMap::new();
        for (at, range) in &mut to_write {
            let topic = &share[at];
            range.log_start_offset = self.start_of_copy(link, topic, at, range);
            let arrivals = run.note(at, |one| one.arrivals).unwrap_or_default();
            let mut arrivals = arrivals.of(topic.id);
            let was_complete = link.complete.contains_key(&key_of(at, topic));
            arrivals.date(range, was_complete, wall_ms());
            dated.insert(at.clone(), arrivals);
        }
        let write = || {
            for (at, written) in self.here.write_ranges(&leaders, &to_write) {
                match written {
                    Ok(()) => {
                        let range = &to_write[&at];
                        run.note(&at, |one| one.arrivals = dated[&at]);
                        if let Some(state) = self.states.get_mut(&at) {
                            state.marks = Some((range.log_start_offset, range.high_watermark));
                            let start = run.node.log_start_offset(state.topic_id, at.1);
                            let is_held = start < Some(range.log_start_offset);
                            state.resend_at = is_held.then(|| now() + RESEND_INTERVAL);
                        }
                        self.advance(&at, range);
                    }
                    Err(error) => self.back_off(&at, &failed(error)),
                }
            }
            Ok(())
        };
        // Records fetched while paused were not checked for lost tombstones, so they are not
        // written even if the pause has ended since.
        if link.state == State::Following && run.write(write).is_ok() {
            return;
        }
        for (at, held) in ranges {
            run.note(at, |one| {
                one.is_watched &= held.is_empty();
                one.advance(held.from, held.high_watermark, None, wall_ms());
            });
        }
    }

    fn advance(&mut self, at: &At, range: &BatchRange) {
        let BatchRange {
            end,
            high_watermark,
            ..
        } = *range;
        let mut of_kafka = None;
        if let Some(state) = self.states.get_mut(at) {
            state.end = end;
            of_kafka = (!state.source_gaps.has_answered).then_some(state.topic_id);
        }
        let last = range.headers().last();
        let stamp_ms = last.map(|header| header.max_timestamp);
        let last = last.filter(|header| !range.is_lost && header.last_offset().0 + 1 == end);
        let last_epoch = last.map(|header| header.leader_epoch);
        self.run.note(at, |progress| {
            progress.advance(end, high_watermark, stamp_ms, wall_ms());
            progress.round = self.round;
            if let Some(checked) = &mut progress.checked {
                checked.start = checked.start.max(Offset(range.log_start_offset));
                if end > range.from {
                    checked.last_epoch = last_epoch.filter(|epoch| epoch.0 >= 0);
                }
            }
            if end >= high_watermark {
                progress.copied_ms = Some(self.asked_ms);
                progress.is_watched = true;
                if let Some(topic_id) = of_kafka {
                    progress.arrivals = progress.arrivals.of(topic_id);
                    progress
                        .arrivals
                        .note_complete(self.asked_ms - SOURCE_LAG_MS);
                }
            }
            if end >= high_watermark || self.is_response_full {
                progress.moved_at = Some(now());
            }
        });
    }

    fn back_off(&mut self, at: &At, failure: &Failure) {
        self.backing_off.insert(at.clone(), now() + POLL);
        self.run.fail(at, failure);
        if let Some(state) = self.states.remove(at)
            && let Some(source_end) = state.source_end
        {
            self.run.note(at, |one| {
                one.note_unwritten(state.end, source_end, self.round, wall_ms());
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_partition_is_checked_in_each_new_epoch_of_its_leader() {
        let state = FetchState {
            topic_id: TopicId::ZERO,
            end: 5,
            marks: Some((0, 5)),
            resend_at: None,
            checked: Some(Leader {
                broker: 1,
                epoch: 3,
            }),
            source_gaps: SourceGaps::default(),
            source_end: None,
        };
        let is_settled = |epoch| state.is_settled((0, 5), Some(epoch));
        assert_eq!([2, 3, 4].map(is_settled), [true, true, false]);
    }
}
