//! The broker that writes manifests: it takes a moment, asks for its ends, and waits until it sees
//! the objects itself. A topic that is offline or stuck stays at its last backup and is named.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};

use super::place::{Bulletin, Place};
use super::{Host, View};
use crate::backup::{Goal, Task};
use crate::format::Manifest;
use crate::parallel::in_parallel;
use crate::settings::Settings;

/// With a short interval, still long enough for a dead broker's share to pass to others.
const PATIENCE_MIN: Duration = Duration::from_secs(5);
const NAMED_IN_LOG: usize = 3;

#[derive(Default)]
pub(super) struct Scribe {
    pending: Option<Pending>,
    taken: Option<Instant>,
}

struct Pending {
    goal: Goal,
    /// How many partitions were missing at the last look, and how many objects they had.
    seen: (usize, usize),
    /// For how long that has not changed, without the time in which the store was down.
    idle: Duration,
}

impl Scribe {
    /// `Some` when a whole backup was written.
    pub(super) fn step(
        &mut self,
        host: &dyn Host,
        view: &View,
        place: &Place,
        last: &Manifest,
    ) -> Outcome<Option<()>> {
        let Some(pending) = &mut self.pending else {
            if self.taken.is_none_or(|at| at.elapsed() >= view.interval) {
                let now = Instant::now();
                self.pending = Some(Pending::ask(host, view, place, last)?);
                self.taken = Some(now);
            }
            return Ok(None);
        };
        if pending.must_wait(view, place, last)? {
            return Ok(None);
        }
        let manifest = &pending.goal.manifest;
        place.check()?;
        place.catalog.publish(manifest.clone())?;
        place.announce(&Bulletin {
            backup_ms: manifest.time_ms,
            wanted: Vec::new(),
        })?;
        for lack in &manifest.settings.lacks {
            if Settings::is_lack_of_cluster(lack) && !last.settings.lacks.contains(lack) {
                tracing::warn!("backups have {lack}");
            }
        }
        let verdict = verdict(&manifest.lacks);
        self.pending = None;
        verdict.map(Some)
    }
}

impl Pending {
    fn ask(host: &dyn Host, view: &View, place: &Place, last: &Manifest) -> Outcome<Pending> {
        let topics = BTreeSet::from_iter(view.partitions.iter().map(|one| &*one.topic));
        let mut goal = Goal::now(&mut host.connect()?, &|topic| topics.contains(topic), true)?;
        let Manifest {
            settings, lacks, ..
        } = &mut goal.manifest;
        for topic in topics
            .iter()
            .filter(|it| !settings.topics.contains_key(**it))
        {
            let why = "it was just deleted, or the brokers' user may not see it";
            lacks.push(format!("{topic} is left out: {why}"));
        }
        let before = BTreeMap::from_iter(last.marks());
        let mut wanted = Vec::from_iter(goal.tasks.iter().map(|task| (task.of(), task.end)));
        wanted.retain(|(id, end)| *end > before.get(id).map_or(0, |marks| marks.end));
        let backup_ms = last.time_ms;
        place.announce(&Bulletin { backup_ms, wanted })?;
        Ok(Pending {
            goal,
            seen: (0, 0),
            idle: Duration::ZERO,
        })
    }

    /// Leaves out the topics for which waiting is of no use.
    fn must_wait(&mut self, view: &View, place: &Place, last: &Manifest) -> Outcome<bool> {
        let missing = self.goal.unreached(&place.catalog)?;
        let seen = (missing.len(), objects_towards(&missing, place, last)?);
        self.idle = match std::mem::replace(&mut self.seen, seen) == seen {
            true => self.idle + view.beat(),
            false => Duration::ZERO,
        };
        let copiers = view.partitions.iter().map(|one| (one.id(), one.copier()));
        let (copiers, mut must_wait) = (BTreeMap::from_iter(copiers), false);
        for task in missing {
            let partition = task.partition;
            let why = match copiers.get(&task.of()) {
                None => "it was deleted or excluded before it was copied".to_owned(),
                Some(None) => format!("partition {partition} has no leader"),
                Some(Some(broker)) if self.idle >= view.interval.max(PATIENCE_MIN) => {
                    format!("broker {broker} has not copied partition {partition}")
                }
                Some(Some(_)) => {
                    must_wait = true;
                    continue;
                }
            };
            self.goal.leave_out(task.topic_id, &why);
        }
        Ok(must_wait)
    }
}

/// How many objects lie between the last backup and the ends of the tasks.
fn objects_towards(tasks: &[Task], place: &Place, last: &Manifest) -> Outcome<usize> {
    let before = BTreeMap::from_iter(last.marks());
    let counts = in_parallel(tasks, |task| {
        let beyond = before.get(&task.of()).map(|it| (it.generation, it.end));
        let names = place.catalog.names(task.of(), beyond)?;
        Ok(names
            .iter()
            .filter(|it| it.offsets.start < task.end)
            .count())
    })?;
    Ok(counts.into_iter().sum())
}

fn verdict(lacks: &[String]) -> Outcome {
    if lacks.is_empty() {
        return Ok(());
    }
    let what = format!("the backup lacks {} of the topics", lacks.len());
    let first = &lacks[..lacks.len().min(NAMED_IN_LOG)];
    Err(Error::new(Reason::TopicsNotArchived, ErrorKind::Incomplete, what).why(first.join("; ")))
}
