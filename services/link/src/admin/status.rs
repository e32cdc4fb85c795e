//! Merges the reports of all brokers into a link's status, and waits for a given status.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::LATEST;
use ottla_client::error::Outcome;
use ottla_platform::{now, sleep};

use super::stored;
use crate::definition::{Link, ROUND, State};
use crate::gaps::Gap;
use crate::layout::Layout;
use crate::report::{Health, Line, Progress, Round};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time to wait. A broker needs several of its own timeouts to conclude that an
/// unresponsive source is gone.
const WAIT_TIMEOUT_MIN: Duration = Duration::from_secs(60);

pub struct Status {
    pub link: Link,
    /// The progress of each partition. For a promoted link, only the partitions that lacked
    /// records, or may have.
    pub partitions: Vec<Progress>,
    pub round: Option<Round>,
    /// The offsets that the topics have missed, even if retention would have removed them since.
    pub gaps: Vec<Gap>,
    /// Sentences about everything that is not copied, including the gaps.
    pub notes: Vec<String>,
    /// Whether all responding brokers know the link's current state, and none of them is writing.
    pub(super) is_settled: bool,
}

impl Status {
    pub fn topics(&self) -> Vec<&str> {
        let mut topics = Vec::from_iter(self.partitions.iter().map(|one| one.at.0.as_str()));
        topics.dedup();
        topics
    }

    pub fn last_error(&self) -> Option<&str> {
        let of_link = self
            .round
            .as_ref()
            .and_then(|round| round.last_error.as_deref());
        let mut ill = self
            .partitions
            .iter()
            .filter(|one| one.health != Health::Well);
        of_link.or_else(|| ill.find_map(|one| Some(one.last_error.as_ref()?.1.as_str())))
    }
}

pub fn status(here: &mut Cluster, name: &str) -> Outcome<Status> {
    let link = stored::existing(here, name)?;
    let mut partitions = Vec::new();
    let mut notes = Vec::new();
    let lists = link.lacks.values();
    for line in lists
        .flat_map(|list| serde_json::from_str::<Vec<Line>>(list))
        .flatten()
    {
        match line {
            Line::Partition(one) => partitions.push(*one),
            Line::Note(note) => notes.push(note),
            _ => {}
        }
    }
    let mut status = Status {
        link,
        partitions,
        round: None,
        gaps: Vec::new(),
        notes,
        is_settled: true,
    };
    if status.link.lacks.is_empty() {
        collect_reports(here, &mut status)?;
    } else {
        status.notes.extend(late_writes(here, &status.link)?);
    }
    status.gaps = stored::gaps(here, name)?;
    let is_noted = |gap: &String| status.notes.iter().any(|note| note.starts_with(gap));
    let gaps = status.gaps.iter().map(Gap::to_string);
    let further = Vec::from_iter(gaps.filter(|gap| !is_noted(gap)));
    status.notes.extend(further);
    Ok(status)
}

/// Returns sentences about the records that the source has gained since a promotion.
pub(super) fn late_writes(here: &mut Cluster, link: &Link) -> Outcome<Vec<String>> {
    let mut notes = Vec::new();
    if !link.promoted.is_empty() {
        for broker in here.broker_ids()? {
            let (_, lines) = stored::read(here, Some(broker), &link.name).unwrap_or_default();
            for line in lines {
                if let Line::Late(note) = line {
                    notes.push(note);
                }
            }
        }
    }
    Ok(notes)
}

fn collect_reports(here: &mut Cluster, status: &mut Status) -> Outcome {
    let name = &status.link.name;
    let mut reports = BTreeMap::new();
    for broker in here.broker_ids()? {
        match stored::read(here, Some(broker), name) {
            Ok(report) => drop(reports.insert(broker, report)),
            Err(error) => status
                .notes
                .push(format!("broker {broker}: {}", error.what)),
        }
    }
    // List the copies after reading the reports, so that the list includes the topics that a
    // reported metadata sync created.
    let copies = stored::copies(here, name)?;
    status.notes.extend(status.link.missed_of(&copies));
    let names = Vec::from_iter(copies.into_keys());
    let layout = Layout::from(here.metadata(Some(&names), false)?);
    let leaders = layout.leaders();
    let mut all = BTreeMap::from_iter(
        leaders
            .keys()
            .map(|at| (at.clone(), Progress::unknown(at.clone()))),
    );
    for (broker, (keys, lines)) in reports {
        status.is_settled &= Link::from_keys(name, &keys).state == status.link.state;
        for line in lines {
            match line {
                Line::Partition(one) if leaders.get(&one.at).is_none_or(|id| *id == broker) => {
                    all.insert(one.at.clone(), *one);
                }
                Line::Partition(_) | Line::Gap(_) | Line::Ready | Line::Copy { .. } => {}
                Line::Round(round) => drop(status.round.get_or_insert(round)),
                Line::Note(note) | Line::Late(note) => status.notes.push(note),
                Line::Writing => status.is_settled = false,
            }
        }
        // Only an active copier reports the end offset of its partition. Ask the leader for the
        // others.
        let idle = all.values().filter(|one| one.health != Health::Well);
        let idle = idle
            .map(|one| one.at.clone())
            .filter(|at| leaders.get(at) == Some(&broker));
        for (at, end) in here.list_offsets_at(&leaders, &idle.collect(), LATEST)? {
            all.entry(at).and_modify(|one| one.end = Some(end));
        }
    }
    status.partitions = all.into_values().collect();
    Ok(())
}

pub(super) fn wait(
    here: &mut Cluster,
    name: &str,
    until: impl Fn(&Status) -> bool,
) -> Outcome<Status> {
    let give_up_at = now() + here.timeout().max(WAIT_TIMEOUT_MIN);
    loop {
        let status = status(here, name)?;
        if until(&status) {
            return Ok(status);
        }
        if now() >= give_up_at {
            let what = format!("timed out waiting for the brokers to report on link \"{name}\"");
            return Err(stored::timed_out(what));
        }
        sleep(POLL_INTERVAL);
    }
}

/// Makes the brokers check the source now, and waits until the metadata sync has finished that
/// round.
pub(super) fn fresh_round(here: &mut Cluster, name: &str) -> Outcome<Round> {
    let mut attempts = 0;
    loop {
        let number = stored::existing(here, name)?.round.saturating_add(1);
        stored::change(here, name, [(ROUND.to_owned(), Some(number.to_string()))])?;
        let is_done = |status: &Status| status.round.iter().any(|one| one.number >= number);
        let round = wait(here, name, is_done)?.round.unwrap_or_default();
        attempts += 1;
        // Retry, because the failure may be due to a stale connection or to a topic that is just
        // being created.
        if round.last_error.is_none() || round.is_source_gone || attempts == 3 {
            return Ok(round);
        }
    }
}

/// Changes the link to a state in which nothing is written, and waits for the last writes to
/// finish.
pub(super) fn halt(here: &mut Cluster, name: &str, state: State) -> Outcome<Status> {
    stored::change(here, name, [super::state(state)])?;
    wait(here, name, |status| status.is_settled)
}
