//! The status of every copy that a broker works on. Health checks and metrics read it.
//!
//! Nothing here waits for a store or reads a clock, so a copy becomes overdue while its job hangs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::health::Kind;
use ottla_protocol::loss::Loss;
use parking_lot::Mutex;

/// A failure is reported when attempts have failed for this long. A change of leader causes shorter
/// ones.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// Fewer failures in a row are logged only at the debug level.
const FAILURES_TO_LOG: u32 = 3;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const FIRST_RETRY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyKind {
    Backup,
    Link,
    Table,
    Tier,
}

/// A piece of work on a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub kind: CopyKind,
    /// What is done, such as "writing backups".
    pub duty: &'static str,
    /// The link, topic or partition. It is empty if the work is for the whole cluster.
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A later attempt may succeed.
    Transient,
    /// This broker cannot use the store, but another broker may be able to.
    Store,
    /// No attempt succeeds until an operator acts.
    Permanent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    /// A stable name of the cause, usually an id that `ottla error` explains.
    pub id: &'static str,
    pub cause: String,
    /// The next step for the operator, if this cause has its own.
    pub hint: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pause {
    /// The topics that have stopped for a cause other than the pause.
    pub stopped_topics: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Failing(Failure),
    /// The work is this much later than its deadline.
    Overdue(Duration),
    Paused(Pause),
    /// The broker has started, and does not know yet whether the copy has stopped or has losses.
    Unchecked,
    Missed(Loss),
    Remarked(Remark),
}

/// Something that an operator should know about a copy that makes progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    pub kind: Kind,
    pub text: String,
    /// The number of affected records, if they are counted.
    pub records: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub subject: Subject,
    pub condition: Condition,
}

/// Failures without a success in between.
struct Streak {
    count: u32,
    since: Instant,
    is_reported: bool,
    last: Failure,
}

struct Status {
    subject: Subject,
    streak: Option<Streak>,
    deadline: Option<Instant>,
    pause: Option<Pause>,
    is_unchecked: bool,
    losses: Vec<Loss>,
    remarks: Vec<Remark>,
    /// Whether a failure was logged and the recovery was not.
    must_log_recovery: bool,
}

impl Status {
    fn conditions(&self, now: Instant) -> impl Iterator<Item = Condition> {
        let streak = self.streak.as_ref().filter(|streak| streak.is_reported);
        let deadline = self.deadline.filter(|deadline| *deadline < now);
        let progress = match (streak, deadline) {
            _ if self.pause.is_some() => self.pause.clone().map(Condition::Paused),
            _ if self.is_unchecked => Some(Condition::Unchecked),
            (Some(streak), _) => Some(Condition::Failing(streak.last.clone())),
            (None, deadline) => deadline.map(|deadline| Condition::Overdue(now - deadline)),
        };
        let losses = self.losses.iter().cloned().map(Condition::Missed);
        let remarks = self.remarks.iter().cloned().map(Condition::Remarked);
        progress.into_iter().chain(losses).chain(remarks)
    }
}

#[derive(Default)]
struct Entries {
    next_id: u64,
    statuses: BTreeMap<u64, Status>,
    failures: BTreeMap<CopyKind, u64>,
    /// When each duty last logged each error id. A store that is down fails many subjects at once,
    /// and one cause must not hide another.
    logged: BTreeMap<(&'static str, &'static str), Instant>,
}

/// The status of a broker's copies. Clones share it.
#[derive(Clone, Default)]
pub struct Board(Arc<Mutex<Entries>>);

impl Board {
    /// Adds a subject, which stays on the board until the result is dropped.
    pub fn reporter(&self, kind: CopyKind, duty: &'static str, name: &str) -> Reporter {
        let name = name.to_owned();
        let status = Status {
            subject: Subject { kind, duty, name },
            streak: None,
            deadline: None,
            pause: None,
            is_unchecked: false,
            losses: Vec::new(),
            remarks: Vec::new(),
            must_log_recovery: false,
        };
        let mut entries = self.0.lock();
        let id = entries.next_id;
        entries.next_id += 1;
        entries.statuses.insert(id, status);
        let board = self.clone();
        Reporter { board, id }
    }

    /// Reports a copy as [`Condition::Unchecked`] until the result is dropped. Drop it only after
    /// the findings of the first check have been reported.
    pub fn first_check(&self, kind: CopyKind, duty: &'static str, name: &str) -> Reporter {
        let reporter = self.reporter(kind, duty, name);
        reporter.update(|status| status.is_unchecked = true);
        reporter
    }

    /// Returns the conditions of all subjects, in the order in which the subjects were added.
    pub fn findings(&self, now: Instant) -> Vec<Finding> {
        let mut findings = Vec::new();
        for status in self.0.lock().statuses.values() {
            findings.extend(status.conditions(now).map(|condition| Finding {
                subject: status.subject.clone(),
                condition,
            }));
        }
        findings
    }

    /// Returns the number of records in the remarks of one kind.
    pub fn count_of(&self, kind: Kind) -> u64 {
        let entries = self.0.lock();
        let remarks = entries.statuses.values().flat_map(|it| &it.remarks);
        remarks
            .filter(|it| it.kind == kind)
            .map(|it| it.records)
            .sum()
    }

    /// Returns the number of failed attempts since the broker started.
    pub fn failures(&self, kind: CopyKind) -> u64 {
        self.0.lock().failures.get(&kind).copied().unwrap_or(0)
    }

    /// Whether a reported failure shows that this broker cannot use the store of such copies.
    pub fn is_store_failing(&self, kind: CopyKind) -> bool {
        let entries = self.0.lock();
        let statuses = entries.statuses.values();
        let mut streaks = statuses
            .filter(|status| status.subject.kind == kind)
            .filter_map(|status| status.streak.as_ref());
        streaks.any(|streak| streak.is_reported && streak.last.kind == FailureKind::Store)
    }
}

/// Updates the status of one subject.
pub struct Reporter {
    board: Board,
    id: u64,
}

impl Reporter {
    pub fn succeeded(&self) {
        let recovered = self.update(|status| {
            status.streak = None;
            std::mem::take(&mut status.must_log_recovery).then(|| status.subject.clone())
        });
        if let Some(Subject { duty, name, .. }) = recovered {
            tracing::info!(name = non_empty(&name), "{duty} has recovered");
        }
    }

    /// Forgets the failures and the deadline of work that is no longer expected to succeed.
    pub fn clear(&self) {
        self.update(|status| {
            status.streak = None;
            status.deadline = None;
            status.must_log_recovery = false;
        });
    }

    /// Records a failed attempt, and returns the delay before the next. The delay doubles with
    /// each failure in a row, and the caller limits it.
    pub fn failed(&self, failure: Failure, now: Instant) -> Duration {
        let is_permanent = failure.kind == FailureKind::Permanent;
        let (subject, count) = self.update(|status| {
            let earlier = status.streak.take();
            let (count, since) = earlier.map_or((1, now), |it| (it.count + 1, it.since));
            status.streak = Some(Streak {
                count,
                since,
                is_reported: is_permanent || now >= since + REPORT_AFTER,
                last: failure.clone(),
            });
            (status.subject.clone(), count)
        });
        let Subject { kind, duty, name } = subject;
        let Failure { id, cause, .. } = &failure;
        let mut entries = self.board.0.lock();
        *entries.failures.entry(kind).or_default() += 1;
        entries.logged.retain(|_, at| now < *at + LOG_INTERVAL);
        let is_new = !entries.logged.contains_key(&(duty, *id));
        let name = non_empty(&name);
        if is_new && (is_permanent || count >= FAILURES_TO_LOG) {
            entries.logged.insert((duty, *id), now);
            drop(entries);
            self.update(|status| status.must_log_recovery = true);
            tracing::warn!(name, id, hint = failure.hint.as_deref(), "{duty}: {cause}");
        } else {
            drop(entries);
            tracing::debug!(name, id, "{duty}: {cause}");
        }
        FIRST_RETRY * (1 << (count - 1).min(16))
    }

    /// Sets the time after which the work is overdue, unless this is called again before it.
    pub fn set_deadline(&self, deadline: Option<Instant>) {
        self.update(|status| status.deadline = deadline);
    }

    /// Work that an operator has paused is neither failing nor overdue.
    pub fn set_pause(&self, pause: Option<Pause>) {
        self.update(|status| status.pause = pause);
    }

    /// Replaces the known losses. The copy must store them, because the board does not.
    pub fn set_losses(&self, losses: Vec<Loss>) {
        self.update(|status| status.losses = losses);
    }

    pub fn set_remarks(&self, remarks: Vec<Remark>) {
        self.update(|status| status.remarks = remarks);
    }

    fn update<T>(&self, change: impl FnOnce(&mut Status) -> T) -> T {
        let mut entries = self.board.0.lock();
        let status = entries.statuses.get_mut(&self.id);
        change(status.expect("a status exists as long as its reporter"))
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.board.0.lock().statuses.remove(&self.id);
    }
}

fn non_empty(name: &str) -> Option<&str> {
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn failure(kind: FailureKind) -> Failure {
        Failure {
            kind,
            id: "store_failed",
            cause: "the store is down".to_owned(),
            hint: None,
        }
    }

    fn conditions(board: &Board, now: Instant) -> Vec<Condition> {
        Vec::from_iter(board.findings(now).into_iter().map(|it| it.condition))
    }

    #[test]
    fn a_failure_is_reported_once_it_has_lasted_and_until_an_attempt_succeeds() {
        let board = Board::default();
        let reporter = board.reporter(CopyKind::Backup, "writing backups", "");
        let start = ottla_platform::now();
        let down = failure(FailureKind::Store);
        assert_eq!(reporter.failed(down.clone(), start), FIRST_RETRY);
        assert_eq!(conditions(&board, start + REPORT_AFTER), []);
        assert!(!board.is_store_failing(CopyKind::Backup));

        let later = start + REPORT_AFTER;
        assert_eq!(reporter.failed(down.clone(), later), FIRST_RETRY * 2);
        assert_eq!(conditions(&board, later), [Condition::Failing(down)]);
        assert!(board.is_store_failing(CopyKind::Backup));
        assert!(!board.is_store_failing(CopyKind::Table));

        reporter.succeeded();
        assert_eq!(conditions(&board, later), []);
        assert_eq!(board.failures(CopyKind::Backup), 2);
    }

    #[test]
    fn a_permanent_failure_is_reported_at_once_and_ends_with_its_subject() {
        let board = Board::default();
        let reporter = board.reporter(CopyKind::Link, "copying", "east");
        let now = ottla_platform::now();
        let stopped = failure(FailureKind::Permanent);
        reporter.failed(stopped.clone(), now);
        assert_eq!(conditions(&board, now), [Condition::Failing(stopped)]);
        drop(reporter);
        assert_eq!(conditions(&board, now), []);
    }

    #[test]
    fn a_pause_hides_a_missed_deadline_but_not_a_loss() {
        let board = Board::default();
        let reporter = board.reporter(CopyKind::Link, "copying", "east");
        let now = ottla_platform::now();
        reporter.set_deadline(Some(now));
        assert_eq!(conditions(&board, now), []);
        assert_eq!(
            conditions(&board, now + SECOND),
            [Condition::Overdue(SECOND)]
        );

        let loss = Loss {
            offsets: 5..9,
            ..Loss::default()
        };
        reporter.set_losses(vec![loss.clone()]);
        reporter.set_pause(Some(Pause::default()));
        let expected = [Condition::Paused(Pause::default()), Condition::Missed(loss)];
        assert_eq!(conditions(&board, now + SECOND), expected);
    }
}
