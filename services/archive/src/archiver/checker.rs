//! Checks in the background that the archive has what the newest backup needs, asks the copier to
//! copy again what is missing, and reports the newest time that can be restored.
//!
//! Each broker checks the partitions that it copies, one after the other. A check lists the
//! partition's objects and reads one of them. The offsets that only older backups need are left to
//! `verify`, because no log has them any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::error::Outcome;
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_platform::{elapsed, now};
use ottla_protocol::health::ARCHIVE_DAMAGED;
use ottla_service::{Context, CopyKind, Failure, FailureKind, Job, Next, Reporter};
use ottla_state::time_text;
use parking_lot::Mutex;

use super::location::ArchiveLocation;
use super::renewals;
use super::{POLL_INTERVAL_MIN, PartitionId, Placement, Shared, View, failure, is_left_to_watcher};
use crate::catalog::{Catalog, Cause, Hole, Part, arrange};
use crate::format::{PartitionOffsets, Topic, checksum};
use crate::verify::is_damaged;

/// A broker makes at least this many checks in one backup interval.
const CHECKS_PER_INTERVAL: usize = 2;
/// It makes more if it would otherwise need more intervals than this for all its partitions.
const INTERVALS_PER_ROUND: usize = 100;
/// A bucket lists this many names in one request. A longer listing counts as several checks.
const NAMES_PER_REQUEST: usize = 1000;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// What the checker exchanges with the other jobs.
#[derive(Default)]
pub(super) struct Checks {
    /// The location and the newest backup of the watcher's last poll, until the checker takes them.
    pub(super) newest: Mutex<Option<(Arc<ArchiveLocation>, Vec<Topic>)>>,
    /// The partitions that lack objects below these offsets, until the copier takes them.
    pub(super) repairs: Mutex<BTreeMap<PartitionId, i64>>,
}

pub(super) struct Checker {
    shared: Arc<Shared>,
    archive_id: Option<String>,
    /// It selects the next partition. It starts anywhere, so that restarts starve no partition.
    turn: usize,
    /// When the last check ended, and how many listing requests it took.
    last: (Instant, usize),
    damaged: BTreeMap<PartitionId, Damage>,
    retry_delay_max: Duration,
}

struct Damage {
    holes: Vec<Hole>,
    /// The time of the last backup that does not need the holes, or 0.
    restorable_ms: i64,
    /// The generation that a repair has begun, because the log had lost tombstones of the holes.
    renewed: Option<u32>,
    /// The pause doubles with each check, because the log may lack the records too.
    pause: Duration,
    checked: Instant,
    reporter: Reporter,
}

/// A partition as the newest backup describes it.
struct Subject<'a> {
    topic: &'a Topic,
    partition: i32,
}

impl Subject<'_> {
    fn id(&self) -> PartitionId {
        (self.topic.id, self.partition)
    }

    fn marks(&self) -> PartitionOffsets {
        self.topic.offsets(self.partition)
    }
}

impl Job for Checker {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let Some(view) = self.shared.host.view() else {
            return Ok(Next::Idle(POLL_INTERVAL_MIN));
        };
        if self.archive_id != view.archive_id {
            self.archive_id.clone_from(&view.archive_id);
            self.damaged.clear();
            self.shared.host.report_restorable(None);
        }
        self.retry_delay_max = view.interval.min(RETRY_DELAY_MAX);
        let newest = self.shared.checks.newest.lock().take();
        let Some((location, topics)) = newest else {
            return Ok(Next::Idle(view.poll_interval()));
        };
        let topics = BTreeMap::from_iter(topics.iter().map(|topic| (topic.id, topic)));
        let backed_up = view.partitions.iter().filter_map(|one| {
            let topic = *topics.get(&one.topic_id)?;
            (topic.name != SHARE_STATE_TOPIC).then_some((one, topic))
        });
        let backed_up = Vec::from_iter(backed_up);
        let checked = self.check_due(&view, &location, &backed_up);
        let times = backed_up.iter().map(|(_, topic)| topic.until_ms);
        let limits = self.damaged.values().map(|it| it.restorable_ms);
        let host = &self.shared.host;
        host.report_restorable(times.chain(limits).min());
        match checked {
            Ok(()) => Ok(Next::Succeeded(view.poll_interval())),
            Err(error) if is_left_to_watcher(&error) => Ok(Next::Idle(view.poll_interval())),
            // A broker that cannot check can still write backups, so it keeps its work.
            Err(error) => Err(Failure {
                kind: FailureKind::Transient,
                ..failure(error, &self.shared.store, &view)
            }),
        }
    }

    fn retry_delay_max(&self) -> Duration {
        self.retry_delay_max
    }
}

impl Checker {
    pub(super) fn new(shared: &Arc<Shared>) -> Checker {
        Checker {
            shared: Arc::clone(shared),
            archive_id: None,
            turn: scattered(ottla_platform::wall_ms()),
            last: (now(), 1),
            damaged: BTreeMap::new(),
            retry_delay_max: RETRY_DELAY_MAX,
        }
    }

    /// Checks at most one damaged partition again, and the next partition if its time has come.
    fn check_due(
        &mut self,
        view: &View,
        location: &ArchiveLocation,
        backed_up: &[(&Placement, &Topic)],
    ) -> Outcome {
        let mut own = BTreeMap::new();
        for &(one, topic) in backed_up {
            let partition = one.partition;
            let marks = topic.offsets(partition);
            // A partition without a leader has no copier, and its damage must stay reported.
            let is_kept = one.copier.is_none() && self.damaged.contains_key(&one.id());
            if (one.copier == Some(view.node_id) || is_kept) && marks.start < marks.end {
                own.insert(one.id(), Subject { topic, partition });
            }
        }
        self.damaged.retain(|id, _| own.contains_key(id));
        let damaged = self.damaged.iter();
        let due = damaged.filter(|(_, it)| elapsed(it.checked) >= it.pause);
        if let Some(id) = due.min_by_key(|(_, it)| it.checked).map(|(id, _)| *id) {
            self.check(view, location, &own[&id], None)?;
        }
        let (ended, requests) = self.last;
        if elapsed(ended) >= pause(view.interval, own.len(), requests)
            && let Some(subject) = own.values().nth(self.turn % own.len().max(1))
        {
            let requests = self.check(view, location, subject, Some(scattered(view.time_ms)))?;
            self.turn += 1;
            self.last = (now(), requests);
        }
        Ok(())
    }

    /// Returns the number of listing requests. `sample` selects the object that is read.
    fn check(
        &mut self,
        view: &View,
        location: &ArchiveLocation,
        subject: &Subject<'_>,
        sample: Option<usize>,
    ) -> Outcome<usize> {
        let catalog = &location.catalog;
        let marks = subject.marks();
        let is_needed = |hole: &Hole| marks.needs(&hole.offsets);
        let mut parts = list(catalog, subject)?;
        let requests = parts.len().div_ceil(NAMES_PER_REQUEST).max(1);
        let needed = Vec::from_iter(parts.iter().filter(|it| marks.needs(it.offsets())));
        let mut is_suspect = holes(&parts).iter().any(is_needed);
        if let Some(Part::Object(object)) =
            sample.and_then(|number| needed.get(number % needed.len().max(1)).copied())
            && is_damaged(catalog, object)?
        {
            location.check()?;
            catalog.store.put(&object.note_path(), Vec::new())?;
            is_suspect = true;
        }
        // A listing may miss both the objects that a tier merges and their replacement.
        if is_suspect {
            parts = list(catalog, subject)?;
        }
        let holes = holes(&parts);
        let Some(first) = holes.iter().find(|hole| is_needed(hole)).cloned() else {
            if let Some(repaired) = self.damaged.remove(&subject.id()) {
                repaired.reporter.succeeded();
            }
            return Ok(requests);
        };
        let known = self.damaged.get(&subject.id());
        let pause = known.map_or_else(|| view.poll_interval(), |it| it.pause.saturating_mul(2));
        let restorable_ms = match known.filter(|it| it.holes == holes) {
            Some(known) => known.restorable_ms,
            None => last_whole_ms(catalog, subject, &first, &holes)?,
        };
        let later = catalog.names(subject.id(), Some((marks.generation, i64::MAX)))?;
        let later = later.iter().map(|name| name.generation);
        let renewed = later.max().filter(|it| *it > marks.generation);
        // Below a lost mount, every object is missing.
        location.check()?;
        let name = format!("{}-{}", subject.topic.name, subject.partition);
        let board = &self.shared.board;
        let reporter = match self.damaged.remove(&subject.id()) {
            Some(known) => known.reporter,
            None => board.reporter(CopyKind::Backup, "checking backups", &name),
        };
        reporter.failed(describe(&first, restorable_ms), now());
        let damage = Damage {
            holes,
            restorable_ms,
            renewed,
            pause: pause.min(view.interval.saturating_mul(requests as u32)),
            checked: now(),
            reporter,
        };
        self.damaged.insert(subject.id(), damage);
        let repairs = &self.shared.checks.repairs;
        repairs.lock().insert(subject.id(), marks.end);
        if renewed.is_some() {
            let all = self.damaged.iter();
            let all = all.filter_map(|(id, it)| Some((*id, it.renewed?)));
            renewals::write(view, catalog, &Vec::from_iter(all))?;
        }
        Ok(requests)
    }
}

/// Returns a number that is as good as random for choosing an item.
fn scattered(time_ms: i64) -> usize {
    (checksum(&time_ms.to_le_bytes()) >> 40) as usize
}

/// Returns the pause after a check whose listing took `requests`.
fn pause(interval: Duration, partitions: usize, requests: usize) -> Duration {
    let checks = CHECKS_PER_INTERVAL.max(partitions.div_ceil(INTERVALS_PER_ROUND));
    (interval / checks as u32).saturating_mul(requests as u32)
}

fn list(catalog: &Catalog, subject: &Subject<'_>) -> Outcome<Vec<Part>> {
    let marks = subject.marks();
    let names = catalog.names(subject.id(), Some((marks.generation, 0)))?;
    let mut parts = arrange(subject.id(), &names, marks.generation, 0..marks.end);
    parts.retain(|part| part.offsets().start < marks.end);
    Ok(parts)
}

/// Returns the ranges that are missing or damaged. A range that was removed is known already.
fn holes(parts: &[Part]) -> Vec<Hole> {
    let lost = parts.iter().filter_map(|part| match part {
        Part::Hole(hole) if hole.cause != Cause::Removed => Some(hole.clone()),
        Part::Hole(_) | Part::Object(_) => None,
    });
    lost.collect()
}

/// Returns the time of the topic's last backup that ends before `first`. Returns 0 if there is no
/// such backup, or if it needs one of the other holes.
fn last_whole_ms(
    catalog: &Catalog,
    subject: &Subject<'_>,
    first: &Hole,
    holes: &[Hole],
) -> Outcome<i64> {
    let generation = subject.marks().generation;
    let life = subject.topic.since_ms..=subject.topic.until_ms;
    let times: Vec<i64> = catalog.times(life)?.collect::<Outcome<_>>()?;
    let mut open = 0..times.len();
    let mut found_ms = 0;
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        let backup = catalog.intact_manifest(times[middle])?.unwrap_or_default();
        let topic = backup.topics.iter().find(|it| it.id == subject.topic.id);
        let then = topic.map(|it| (it.until_ms, it.offsets(subject.partition)));
        match then.filter(|(_, it)| (it.generation, it.end) <= (generation, first.offsets.start)) {
            Some((until_ms, marks)) => {
                let is_needed = |hole: &Hole| marks.needs(&hole.offsets);
                let is_whole = marks.generation != generation || !holes.iter().any(is_needed);
                found_ms = if is_whole { until_ms } else { 0 };
                open.start = middle + 1;
            }
            None => open.end = middle,
        }
    }
    Ok(found_ms)
}

fn describe(hole: &Hole, restorable_ms: i64) -> Failure {
    let effect = match restorable_ms {
        0 => "no backup of the topic is known to restore".to_owned(),
        _ => format!(
            "its backups restore only up to {}",
            time_text(restorable_ms)
        ),
    };
    Failure {
        kind: FailureKind::Permanent,
        id: ARCHIVE_DAMAGED.id,
        cause: format!("{hole}, so {effect}"),
        hint: None,
    }
}

#[cfg(test)]
mod tests {
    use ottla_store::fake::Fake;

    use super::*;
    use crate::format::Manifest;

    #[test]
    fn the_requests_of_an_interval_do_not_grow_with_the_age_of_the_archive() {
        let interval = Duration::from_secs(300);
        let seconds = |partitions, requests| pause(interval, partitions, requests).as_secs();
        assert_eq!([seconds(1, 1), seconds(200, 1)], [150, 150]);
        assert_eq!([seconds(200, 100), seconds(1000, 1)], [15_000, 30]);
    }

    #[test]
    fn the_last_backup_before_a_hole_is_the_newest_that_restores() {
        let catalog = Catalog::open_for(Fake::immediate("/a").store("test"), "cluster").unwrap();
        for (time_ms, end) in [(1000, 10), (2000, 20), (3000, 20), (4000, 30)] {
            let topic = Topic {
                name: "t".to_owned(),
                since_ms: time_ms,
                until_ms: time_ms,
                partitions: vec![PartitionOffsets {
                    end,
                    ..PartitionOffsets::default()
                }],
                ..Topic::default()
            };
            let manifest = Manifest {
                time_ms,
                topics: vec![topic],
                ..Manifest::default()
            };
            catalog.publish(manifest).unwrap();
        }
        let topics = catalog.newest().unwrap().topics;
        let subject = Subject {
            topic: &topics[0],
            partition: 0,
        };
        let newest_ms = |start| {
            let hole = Hole {
                offsets: start..start + 10,
                cause: Cause::Missing,
            };
            last_whole_ms(&catalog, &subject, &hole, std::slice::from_ref(&hole)).unwrap()
        };
        assert_eq!([0, 10, 20].map(newest_ms), [0, 1000, 3000]);
    }
}
