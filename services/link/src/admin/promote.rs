//! Promotes a link, which makes its topics writable: catch up, stop copying, record what is
//! missing, and release the topics.
//!
//! The record of what is missing is stored before the first topic is released, so a repeated
//! command reports the same result.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, LATEST, Leaders};
use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::MIRROR_OF;
use ottla_client::retry::Backoff;
use ottla_platform::{elapsed, now, sleep};

use super::status::{POLL_INTERVAL, fresh_round, halt, status};
use super::{state, stored};
use crate::definition::{LACKS_PREFIX, State};
use crate::report::{Health, Line, Progress};

/// The size at which a list is split. A metadata value holds at most 32 kB, and one line takes less
/// than 4 kB.
const LIST_BYTES: usize = 28_000;

/// The data that the copies lack or may lack.
pub struct Lacking {
    /// The partitions that are behind, or that had open transactions.
    pub partitions: Vec<Progress>,
    /// Sentences about everything else, such as missed records and topics that were left out.
    pub notes: Vec<String>,
}

/// Promotes a link. With `at_once`, the source is not contacted.
pub fn promote(here: &mut Cluster, name: &str, at_once: bool) -> Outcome<Lacking> {
    let copies = releasable(here, name)?;
    let link = match stored::existing(here, name) {
        // The copies belong to a deleted link, so nothing is known about their source.
        Err(error) if error.kind == ErrorKind::NotFound && at_once && !copies.is_empty() => {
            let gaps = stored::gaps(here, name)?;
            release(here, name)?;
            return Ok(Lacking {
                partitions: copies.into_keys().map(Progress::unknown).collect(),
                notes: gaps.iter().map(ToString::to_string).collect(),
            });
        }
        link => link?,
    };
    if link.lacks.is_empty() {
        let has_caught_up = match link.state {
            State::Following if !at_once => catch_up(here, name)?,
            State::Paused if !at_once => return Err(behind(name, "the link is paused")),
            _ => false,
        };
        let mut last = halt(here, name, State::Promoting)?;
        let stable = last_stable_offsets(here, &last.partitions);
        for one in &mut last.partitions {
            match stable.get(&one.at).copied() {
                Some(from) if Some(from) < one.end => {
                    one.aborted_from = Some(from);
                    last.notes.push(format!(
                        "{}-{} had open transactions from offset {from} on, which are aborted \
                         here even if the source commits them",
                        one.at.0, one.at.1
                    ));
                }
                Some(_) => {}
                // Any transaction may be open, so the first missing offset is unknown.
                None => one.end = None,
            }
        }
        if has_caught_up {
            last.partitions
                .retain(|one| !one.is_whole() || one.aborted_from.is_some());
        } else {
            last.notes
                .extend(last.round.and_then(|round| round.last_error));
            last.notes
                .push("the source may have topics and group offsets that were not copied".into());
        }
        let partitions = last
            .partitions
            .into_iter()
            .map(Box::new)
            .map(Line::Partition);
        let lines = partitions.chain(last.notes.into_iter().map(Line::Note));
        stored::change(here, name, lists(lines))?;
    }
    release(here, name)?;
    stored::change(here, name, [state(State::Promoted)])?;
    status(here, name).map(|status| Lacking {
        partitions: status.partitions,
        notes: status.notes,
    })
}

/// Returns the link's partitions. A user who is not allowed to release all topics fails here,
/// before anything is changed.
fn releasable(here: &mut Cluster, name: &str) -> Outcome<Leaders> {
    let topics = Vec::from_iter(stored::copies(here, name)?.into_keys());
    let unmarked = [(MIRROR_OF.to_owned(), None)].into();
    for topic in &topics {
        configuration::change(&Resource::Topic(topic), &unmarked, true, here)?;
    }
    here.existing_topics(&topics)?;
    here.leaders(&topics.into_iter().collect())
}

/// Returns the copies' last stable offsets. A partition whose leader does not answer in time is
/// omitted, so that it does not prevent the promotion of the other topics.
fn last_stable_offsets(here: &mut Cluster, partitions: &[Progress]) -> BTreeMap<At, i64> {
    let mut left = BTreeSet::from_iter(partitions.iter().map(|one| one.at.clone()));
    let topics = BTreeSet::from_iter(left.iter().map(|at| at.0.clone()));
    let mut found = BTreeMap::new();
    let mut backoff = Backoff::within(here.timeout());
    here.end_at_open_transactions(true);
    loop {
        let leaders = here.leaders(&topics).unwrap_or_default();
        let offsets = here.list_offsets_at(&leaders, &left, LATEST);
        let offsets = offsets.unwrap_or_default();
        let mut answered = leaders;
        answered.retain(|at, _| offsets.contains_key(at));
        // A last stable offset does not show a transaction's records below the log start offset.
        // Only a user who may read the topic learns about those.
        let open = here.first_open_offsets(&answered).unwrap_or_default();
        for (at, stable) in offsets {
            let first = open.get(&at).copied().flatten();
            found.insert(at, first.map_or(stable, |first| first.min(stable)));
        }
        left.retain(|at| !found.contains_key(at));
        if left.is_empty() || !backoff.wait() {
            break;
        }
    }
    here.end_at_open_transactions(false);
    found
}

fn release(here: &mut Cluster, name: &str) -> Outcome {
    let copies = stored::copies(here, name)?;
    copies.keys().try_for_each(|topic| here.release(topic))
}

/// Waits until the copies have caught up. Returns false if the source is gone.
fn catch_up(here: &mut Cluster, name: &str) -> Outcome<bool> {
    // Group offsets are clamped to the copied records, so a second metadata sync copies them again
    // after the records have arrived.
    for _ in 0..2 {
        let round = fresh_round(here, name)?;
        match round.last_error {
            None => reach_ends(here, name, round.number)?,
            Some(_) if round.is_source_gone => {
                here.log_notice("the source is gone");
                return Ok(false);
            }
            Some(cause) => return Err(behind(name, &cause)),
        }
    }
    Ok(true)
}

/// Waits until the copies reach the end offsets that the source had in sync round `round`, for as
/// long as they make progress. Producers that keep writing to the source do not prolong the wait.
fn reach_ends(here: &mut Cluster, name: &str, round: i64) -> Outcome {
    let mut goals = BTreeMap::new();
    let mut before = Vec::new();
    let mut moved_at = now();
    loop {
        let status = status(here, name)?;
        let mut short = Vec::new();
        for one in status
            .partitions
            .iter()
            .filter(|one| one.health != Health::Stopped)
        {
            if one.round < round || one.end < *goals.entry(one.at.clone()).or_insert(one.source_end)
            {
                short.push((one.at.clone(), one.end));
            }
        }
        let Some(((topic, partition), _)) = short.first() else {
            return Ok(());
        };
        if short != before {
            before = short;
            moved_at = now();
        } else if elapsed(moved_at) >= here.timeout() {
            let cause = status
                .last_error()
                .unwrap_or("no records were copied within --timeout");
            return Err(behind(
                name,
                &format!("{topic}-{partition} is behind: {cause}"),
            ));
        }
        sleep(POLL_INTERVAL);
    }
}

fn behind(name: &str, why: &str) -> Error {
    let what = format!("link \"{name}\" cannot catch up, and is not promoted");
    let hint = format!("`ottla link promote {name} --now` promotes the topics without catching up");
    Error::new(Reason::LinkLagging, ErrorKind::Conflict, what)
        .why(why)
        .hint(hint)
}

/// Splits the lines into metadata values. Returns at least one key, even if nothing is missing.
fn lists(lines: impl Iterator<Item = Line>) -> Vec<(String, Option<String>)> {
    let mut lists = Vec::new();
    let mut list = String::new();
    for row in lines.flat_map(|line| serde_json::to_string(&line)) {
        if list.len() > LIST_BYTES {
            lists.push(std::mem::take(&mut list));
        }
        list.extend([if list.is_empty() { "" } else { "," }, &row]);
    }
    let all = lists.into_iter().chain([list]).enumerate();
    all.map(|(n, list)| (format!("{LACKS_PREFIX}{n:03}"), Some(format!("[{list}]"))))
        .collect()
}
