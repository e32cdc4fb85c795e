//! Reports a link to its broker's board: a pause, topics that fail or stall, a backlog that keeps
//! growing, and a promotion or a return that does not end.
//!
//! This job sends no requests, so it also reports while the link's other jobs hang.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::error::Reason;
use ottla_platform::now;
use ottla_protocol::link::RETURNED;
use ottla_service::{
    Context, CopyKind, Failure, FailureKind, Job, JobHandle, Next, Pause, Reporter,
};

use super::Run;
use crate::definition::{Link, State};
use crate::moved::Promoted;
use crate::report::{Health, Progress};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval until the first check has ended, because `ottla cluster health` waits for it.
const FIRST_INTERVAL: Duration = Duration::from_millis(200);
/// A partition is overdue if it has neither caught up nor made progress for this long.
const STALL_MAX: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// A link is overdue if its backlog has grown with every sample for this long. A large backlog
/// alone is normal during the first copy.
const GROWTH_MAX: Duration = Duration::from_secs(600);
/// A promotion that takes longer was probably interrupted, and has left topics read-only.
const PROMOTION_MAX: Duration = Duration::from_secs(120);
/// A switch that takes longer is an outage for the producers.
const SWITCH_MAX: Duration = Duration::from_secs(15);

/// The number of offsets by which this broker's partitions are behind.
#[derive(Default)]
struct Backlog {
    sampled_at: Option<Instant>,
    records: i64,
    /// `None` unless the last sample was larger than the one before.
    overdue_at: Option<Instant>,
}

impl Backlog {
    fn note(&mut self, records: i64, now: Instant) {
        if self.sampled_at.is_none_or(|at| now >= at + SAMPLE_INTERVAL) {
            let overdue_at = self.overdue_at.unwrap_or(now + GROWTH_MAX);
            self.overdue_at = (records > self.records).then_some(overdue_at);
            self.sampled_at = Some(now);
            self.records = records;
        }
    }
}

struct Monitor {
    run: Arc<Run>,
    /// The topics of which this broker leads a partition.
    topics: BTreeMap<String, Reporter>,
    backlog: Backlog,
    promotion: Option<Reporter>,
    /// Since when a fenced promotion or a return is unfinished.
    switch: Option<(Instant, Reporter)>,
    watch: Option<JobHandle>,
    /// `None` once each partition that this broker leads has been copied or has stopped.
    first_check: Option<Reporter>,
}

pub(super) fn start(run: &Arc<Run>) -> JobHandle {
    let board = run.node.board();
    let monitor = Monitor {
        run: Arc::clone(run),
        topics: BTreeMap::new(),
        backlog: Backlog::default(),
        promotion: None,
        switch: None,
        watch: None,
        first_check: Some(board.first_check(CopyKind::Link, "checking the source", &run.name)),
    };
    let reporter = run.reporter("catching up with the source", &run.name);
    super::start_alone("link-monitor", reporter, monitor)
}

impl Job for Monitor {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let Some(link) = self.run.stored() else {
            return Ok(Next::Idle(INTERVAL));
        };
        let all = self.run.reported();
        match link.state {
            State::Following => self.report_progress(&all),
            _ => self.expect_no_progress(),
        }
        if link.state.has_ended() {
            self.run.stop_jobs();
        }
        if link.state != State::Promoting {
            self.promotion = None;
        } else if self.promotion.is_none() {
            let reporter = self.run.reporter("the promotion", &link.name);
            reporter.set_deadline(Some(now() + PROMOTION_MAX));
            self.promotion = Some(reporter);
        }
        self.report_switch(&link);
        if self.watch.is_none() && !link.promoted.is_empty() {
            self.watch = Some(super::watch::start(&self.run));
        }
        context.reporter.set_deadline(self.backlog.overdue_at);
        let pause = (link.state == State::Paused).then(|| pause_of(&all));
        context.reporter.set_pause(pause);
        if self.first_check.is_some() && link.state == State::Following && !self.is_checked(&all) {
            let has_failure = all.iter().any(|one| one.current_failure().is_some());
            return Ok(Next::Idle(if has_failure {
                INTERVAL
            } else {
                FIRST_INTERVAL
            }));
        }
        self.first_check = None;
        Ok(Next::Idle(INTERVAL))
    }
}

fn pause_of(all: &[Progress]) -> Pause {
    let stopped = all.iter().filter(|one| one.health == Health::Stopped);
    let mut stopped_topics = Vec::from_iter(stopped.map(|one| one.at.0.clone()));
    stopped_topics.dedup();
    Pause { stopped_topics }
}

impl Monitor {
    /// Reports a command that keeps both clusters from taking writes, whether or not it still runs.
    fn report_switch(&mut self, link: &Link) {
        let Some(command) = self.unfinished_switch(link) else {
            self.switch = None;
            return;
        };
        let name = &link.name;
        let new = || (now(), self.run.reporter("switching the producers", name));
        let (since, reporter) = self.switch.get_or_insert_with(new);
        if now() >= *since + SWITCH_MAX {
            let failure = Failure {
                kind: FailureKind::Permanent,
                id: Reason::WritesNotStopped.id(),
                cause: format!("`link {command}` has not finished, and topics may take no writes"),
                hint: Some(format!(
                    "if the command has ended, repeat it; see `ottla link status {name}`"
                )),
            };
            reporter.failed(failure, now());
        }
    }

    fn unfinished_switch(&self, link: &Link) -> Option<&'static str> {
        if link.switching.is_some() {
            return Some("promote");
        }
        if link.promoted.is_empty() {
            return None;
        }
        let read_only = self.run.node.copies(&format!("{}{RETURNED}", link.name));
        let is_unfinished = |topic: &str| {
            let promoted = Promoted::of(link, topic);
            promoted.is_some_and(|it| !it.is_returned || link.fences.contains_key(topic))
        };
        let mut topics = read_only.iter();
        topics.any(|it| is_unfinished(&it.name)).then_some("return")
    }

    /// Whether `all` has the outcome of a check for each partition that this broker leads. A
    /// replica without a leader counts too, because a broker is elected only after it has started.
    fn is_checked(&self, all: &[Progress]) -> bool {
        let node = &self.run.node;
        let is_known = |one: &Progress| one.heard_ms.is_some() || one.health == Health::Stopped;
        node.copies(&self.run.name).iter().all(|topic| {
            topic.partitions().all(|(at, leader)| {
                if leader < 0 {
                    return node.log_start_offset(topic.id, at.1).is_none();
                }
                let found = all.binary_search_by(|one| one.at.cmp(&at));
                leader != node.id() || found.is_ok_and(|index| is_known(&all[index]))
            })
        })
    }

    fn report_progress(&mut self, all: &[Progress]) {
        let run = &self.run;
        let behind = all.iter().filter_map(Progress::lag_records);
        self.backlog
            .note(behind.fold(0, i64::saturating_add), now());
        let mut before = std::mem::take(&mut self.topics);
        for partitions in all.chunk_by(|one, next| one.at.0 == next.at.0) {
            let topic = &partitions[0].at.0;
            let new = || run.reporter("copying a topic", &format!("{}/{topic}", run.name));
            let reporter = before.remove(topic).unwrap_or_else(new);
            let moved_at = partitions.iter().filter_map(|one| one.moved_at).min();
            reporter.set_deadline(moved_at.map(|at| at + STALL_MAX));
            let failures = partitions.iter().filter_map(Progress::current_failure);
            match failures.min_by_key(|failure| failure.kind != FailureKind::Permanent) {
                Some(failure) => {
                    reporter.failed(failure.clone(), now());
                }
                None => reporter.succeeded(),
            }
            self.topics.insert(topic.clone(), reporter);
        }
    }

    fn expect_no_progress(&mut self) {
        self.topics.clear();
        self.backlog = Backlog::default();
        self.run.for_each_job(|job| job.reporter().clear());
        for progress in self.run.progress.lock().values_mut() {
            progress.moved_at = Some(now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_overdue_only_while_it_grows_with_every_sample() {
        let start = now();
        let mut backlog = Backlog::default();
        let mut is_overdue = |minute: u32, records| {
            let at = start + SAMPLE_INTERVAL * minute;
            backlog.note(records, at);
            // A dip between two samples does not count.
            backlog.note(0, at + INTERVAL);
            backlog.overdue_at.is_some_and(|overdue_at| overdue_at < at)
        };
        assert!(!(0..20).any(|minute| is_overdue(minute, 1_000 - i64::from(minute))));
        assert!(!(20..=30).any(|minute| is_overdue(minute, 1_000 + i64::from(minute))));
        assert!(is_overdue(31, 2_000));
        assert!(!is_overdue(32, 1_999));
    }
}
