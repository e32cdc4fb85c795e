//! Reports what the newest manifest shows: overdue backups and losses. Every broker does so, so
//! the reports do not depend on the manifest writer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_platform::now;
use ottla_protocol::types::TopicId;
use ottla_service::{Board, CopyKind, Reporter};
use ottla_store::owner::Standing;

use super::View;
use crate::format::Manifest;

const DUTY: &str = "backing up";
/// A topic is overdue after two intervals and this time without a new backup.
const GRACE: Duration = Duration::from_secs(30);

pub(super) struct Status {
    board: Board,
    /// The time of each archived topic's newest backup, and since when this broker has known it.
    /// Deadlines count from the latter, so a start, a new topic or another clock makes none pass.
    backups: BTreeMap<TopicId, (i64, Instant)>,
    /// Since when the broker has waited for the owner's job. If the store hangs, that job hangs
    /// while the polls go on, so they must not renew the deadline of a cluster without topics.
    waiting_since: Option<Instant>,
    interval: Duration,
    first_copy_ms: i64,
    /// It is named for the topic that is due first.
    _overdue: Option<Reporter>,
    losses: Reporter,
}

impl Status {
    pub(super) fn new(board: &Board) -> Status {
        Status {
            board: board.clone(),
            backups: BTreeMap::new(),
            waiting_since: None,
            interval: Duration::ZERO,
            first_copy_ms: 0,
            _overdue: None,
            losses: board.reporter(CopyKind::Backup, DUTY, ""),
        }
    }

    /// A broker that is not part of its cluster does not read the archive, so it has no deadline.
    pub(super) fn suspend(&mut self) {
        self._overdue = None;
        self.waiting_since = None;
        self.backups.clear();
    }

    pub(super) fn update(&mut self, view: &View, backup: &Manifest, first_copy_ms: i64) {
        let now = now();
        if std::mem::replace(&mut self.interval, view.interval) != view.interval {
            self.backups.clear();
            self.waiting_since = None;
        }
        let is_waiting = view.standing == Standing::Unknown;
        self.waiting_since = is_waiting.then_some(self.waiting_since.unwrap_or(now));
        // A first copy excuses only the topics that have no backup. The others are getting old.
        if first_copy_ms > self.first_copy_ms {
            self.first_copy_ms = first_copy_ms;
            self.backups.retain(|_, (time_ms, _)| *time_ms > 0);
        }
        let times = BTreeMap::from_iter(backup.topics.iter().map(|it| (it.id, it.until_ms)));
        let before = std::mem::take(&mut self.backups);
        let mut oldest = (self.waiting_since.unwrap_or(now), "");
        for topic in view.partitions.iter().filter(|one| one.partition == 0) {
            let id = topic.topic_id;
            let time_ms = times.get(&id).copied().unwrap_or(0);
            let known = before.get(&id).filter(|(known_ms, _)| *known_ms == time_ms);
            let since = known.map_or(now, |(_, since)| *since);
            self.backups.insert(id, (time_ms, since));
            if since < oldest.0 || oldest.1.is_empty() {
                oldest = (since, &*topic.topic);
            }
        }
        let (since, topic) = oldest;
        let allowed = view.interval.saturating_mul(2).saturating_add(GRACE);
        let overdue = self.board.reporter(CopyKind::Backup, DUTY, topic);
        overdue.set_deadline(since.checked_add(allowed));
        self._overdue = Some(overdue);
        self.losses.set_losses(backup.missed.clone());
    }
}

#[cfg(test)]
mod tests {
    use ottla_service::Condition;
    use uuid::Uuid;

    use super::*;
    use crate::archiver::Placement;
    use crate::format::Topic;

    const INTERVAL: Duration = Duration::from_secs(60);
    const ALLOWED: Duration = Duration::from_secs(150);

    fn id(name: &str) -> TopicId {
        TopicId(Uuid::from_u128(name.as_bytes()[0].into()))
    }

    fn view(topics: &[&str]) -> View {
        let placement = |name: &&str| Placement {
            topic: (*name).into(),
            topic_id: id(name),
            partition: 0,
            copier: Some(1),
            is_in_sync: true,
            unsafe_epoch: None,
        };
        View {
            interval: INTERVAL,
            partitions: topics.iter().map(placement).collect(),
            ..View::default()
        }
    }

    fn backup(topics: &[(&str, i64)]) -> Manifest {
        let topic = |&(name, until_ms): &(&str, i64)| Topic {
            id: id(name),
            until_ms,
            ..Topic::default()
        };
        Manifest {
            topics: topics.iter().map(topic).collect(),
            ..Manifest::default()
        }
    }

    /// Returns a time after every earlier reading of the clock, and before every later one.
    fn between() -> Instant {
        let pause = || ottla_platform::sleep(Duration::from_millis(1));
        pause();
        let time = now();
        pause();
        time
    }

    fn overdue(board: &Board, at: Instant) -> Vec<String> {
        let mut findings = board.findings(at);
        findings.retain(|it| matches!(it.condition, Condition::Overdue(_)));
        findings.into_iter().map(|it| it.subject.name).collect()
    }

    #[test]
    fn the_topic_that_has_waited_longest_for_a_backup_becomes_overdue() {
        let board = Board::default();
        let mut status = Status::new(&board);
        let start = between();
        // An old backup is no cause for an alarm when the broker starts.
        status.update(&view(&["a", "b"]), &backup(&[("a", 1), ("b", 1)]), 0);
        assert_eq!(overdue(&board, start + ALLOWED), [""; 0]);

        let due = between() + ALLOWED;
        status.update(&view(&["a", "b", "c"]), &backup(&[("a", 2), ("b", 1)]), 0);
        assert_eq!(overdue(&board, due), ["b"]);
        status.update(&view(&["a", "c"]), &backup(&[("a", 2), ("b", 1)]), 0);
        assert_eq!(overdue(&board, due), [""; 0]);
    }

    #[test]
    fn a_cluster_without_topics_becomes_overdue_only_while_it_waits_for_its_standing() {
        let board = Board::default();
        let mut status = Status::new(&board);
        let is_overdue_after = |standing| {
            let due = between() + ALLOWED;
            let mut view = view(&[]);
            view.standing = standing;
            status.update(&view, &backup(&[]), 0);
            !overdue(&board, due).is_empty()
        };
        let standings = [Standing::Unknown, Standing::Unknown, Standing::Unowned];
        assert_eq!(standings.map(is_overdue_after), [false, true, false]);
    }

    #[test]
    fn a_first_copy_defers_the_deadline_only_while_it_goes_on() {
        let board = Board::default();
        let mut status = Status::new(&board);
        let mut is_overdue_after = |first_copy_ms| {
            let due = between() + ALLOWED;
            status.update(&view(&["a"]), &backup(&[]), first_copy_ms);
            !overdue(&board, due).is_empty()
        };
        let found = [0, 0, 5, 5, 6, 0].map(&mut is_overdue_after);
        assert_eq!(found, [false, true, false, true, false, true]);
    }

    #[test]
    fn a_first_copy_does_not_defer_the_deadline_of_other_topics() {
        let board = Board::default();
        let mut status = Status::new(&board);
        status.update(&view(&["a", "b"]), &backup(&[("b", 1)]), 0);
        let due = between() + ALLOWED;
        status.update(&view(&["a", "b"]), &backup(&[("b", 1)]), 5);
        assert_eq!(overdue(&board, due), ["b"]);
    }
}
