//! Promotes a link, which makes its topics writable: catch up, stop copying, record what is
//! missing, and release the topics.
//!
//! The record of what is missing is stored before the first topic is released, so a repeated
//! command reports the same result.

mod fenced;

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, LATEST, Leaders};
use ottla_client::configuration::{self, Changed};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::MIRROR_OF;
use ottla_client::retry::Backoff;
use ottla_platform::{elapsed, now, sleep, wall_ms};
use ottla_protocol::link::RETURNED;

pub(super) use fenced::withdraw;
pub use fenced::{FencePlan, plan_fence, promote_fenced};

use super::quiet::WaitNotice;
use super::status::{POLL_INTERVAL, Status, fresh_round, halt, status, wait};
use super::{Selection, differences, require_moves, state, stored};
use crate::definition::{Keys, LACKS_PREFIX, Link, SWITCHING, State};
use crate::differences::{Kind, Verdict};
use crate::moved::{Key, Promoted};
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
    promote_some(here, name, &Selection::default(), at_once)
}

/// Like [`promote`]. Unless all topics are selected, the link goes on with the others.
pub fn promote_some(
    here: &mut Cluster,
    name: &str,
    selection: &Selection,
    at_once: bool,
) -> Outcome<Lacking> {
    let copies = releasable(here, name, selection)?;
    let link = match stored::existing(here, name) {
        // The copies belong to a deleted link, so nothing is known about their source.
        Err(error) if error.kind == ErrorKind::NotFound && at_once && !copies.is_empty() => {
            let gaps = stored::gaps(here, name)?;
            release(here, name, selection)?;
            let unfenced = name.ends_with(RETURNED).then(|| {
                "the return may have lifted the fence, so the source may take writes too; health \
                 reports them, and the records that the return has appended"
                    .to_owned()
            });
            return Ok(Lacking {
                partitions: copies.into_keys().map(Progress::unknown).collect(),
                notes: gaps
                    .iter()
                    .map(ToString::to_string)
                    .chain(unfenced)
                    .collect(),
            });
        }
        link => link?,
    };
    refuse_returned(here, &link, selection)?;
    if !link.lacks.is_empty() {
        return finish(here, name);
    }
    let all = Selection::default();
    let selection = if link.state.has_ended() {
        &all
    } else {
        selection
    };
    if !selection.is_all() {
        require_moves(here, "--topics")?;
        selected(here, &link, selection)?;
    }
    let has_caught_up = match resume_switch(here, name)? {
        State::Following if !at_once => catch_up(here, name, selection)?,
        State::Paused if !at_once => return Err(behind(name, "the link is paused")),
        _ => false,
    };
    let differences = match has_caught_up {
        true => lasting_differences(here, None, name, selection)?,
        false => Vec::new(),
    };
    let last = match selection.is_all() {
        true => halt(here, name, State::Promoting)?,
        false => halt_to_switch(here, name)?,
    };
    conclude(here, name, selection, last, has_caught_up, differences)
}

/// Fails if a selected topic is read-only after a return, unless there are still copies to promote.
fn refuse_returned(here: &mut Cluster, link: &Link, selection: &Selection) -> Outcome {
    let name = &link.name;
    let mut first_of = |link: &str| {
        let mut topics = stored::copies(here, link)?.into_keys();
        Ok::<_, Error>(topics.find(|topic| selection.has(topic)))
    };
    if link.promoted.is_empty() || first_of(name)?.is_some() {
        return Ok(());
    }
    let Some(topic) = first_of(&format!("{name}{RETURNED}"))? else {
        return Ok(());
    };
    let what = format!("topic \"{topic}\" is read-only for its return to the source");
    let hint = format!(
        "to move again, delete the link and its topics, and create it again; `ottla link promote \
         {name}{RETURNED} --now` makes them writable without the source's newer records"
    );
    Err(Error::new(Reason::LinkNotFollowing, ErrorKind::Conflict, what).hint(hint))
}

/// Returns what differs between the clusters, apart from what the promotion itself settles.
fn lasting_differences(
    here: &mut Cluster,
    source: Option<&mut Cluster>,
    name: &str,
    selection: &Selection,
) -> Outcome<Vec<String>> {
    let is_fenced = source.is_some();
    let mut found = differences(here, name, source)?;
    found.retain(|one| {
        let is_settled = match one.kind {
            Kind::Records | Kind::Transaction | Kind::Fence => true,
            Kind::Writer => is_fenced,
            Kind::Group => is_fenced && one.topic.is_some(),
            _ => false,
        };
        let is_selected = one.topic.as_ref().is_none_or(|topic| selection.has(topic));
        is_selected && !(is_settled && one.verdict == Verdict::Differs)
    });
    Ok(found.iter().map(ToString::to_string).collect())
}

/// Records what the copies of a halted link have, and releases them.
fn conclude(
    here: &mut Cluster,
    name: &str,
    selection: &Selection,
    mut last: Status,
    has_caught_up: bool,
    differences: Vec<String>,
) -> Outcome<Lacking> {
    last.partitions.retain(|one| selection.has(&one.at.0));
    note_open_transactions(here, &mut last);
    let records = records(here, name, &last.partitions)?;
    stored::change_many(here, name, records.into_iter())?;
    if has_caught_up {
        last.partitions
            .retain(|one| !one.is_whole() || one.aborted_from.is_some());
    } else {
        last.notes
            .extend(last.round.and_then(|round| round.last_error));
        last.notes
            .push("the source may have topics and group offsets that were not copied".into());
    }
    for difference in differences {
        if !last.notes.contains(&difference) {
            last.notes.push(difference);
        }
    }
    for topic in stored::copies(here, &format!("{name}{RETURNED}"))?.into_keys() {
        let note = format!("topic \"{topic}\" was returned to the source, and stays read-only");
        last.notes.extend(selection.has(&topic).then_some(note));
    }
    let (partitions, notes) = (last.partitions, last.notes);
    if !selection.is_all() {
        release(here, name, selection)?;
        let copies = stored::copies(here, name)?;
        let has_others = copies.keys().any(|it| last.link.fences.contains_key(it));
        let ended = (!has_others).then(|| (SWITCHING.to_owned(), None));
        let resumed = state(last.link.switching.unwrap_or(State::Following));
        stored::change(here, name, ended.into_iter().chain([resumed]))?;
        return Ok(Lacking { partitions, notes });
    }
    let partitions = partitions.into_iter().map(Box::new).map(Line::Partition);
    let lines = partitions.chain(notes.into_iter().map(Line::Note));
    let ending = [state(State::Promoting), (SWITCHING.to_owned(), None)];
    stored::change(here, name, lists(lines).into_iter().chain(ending))?;
    finish(here, name)
}

fn finish(here: &mut Cluster, name: &str) -> Outcome<Lacking> {
    release(here, name, &Selection::default())?;
    stored::change(here, name, [state(State::Promoted)])?;
    status(here, name).map(|status| Lacking {
        partitions: status.partitions,
        notes: status.notes,
    })
}

fn note_open_transactions(here: &mut Cluster, last: &mut Status) {
    let stable = last_stable_offsets(here, &last.partitions);
    for one in &mut last.partitions {
        match stable.get(&one.at).copied() {
            Some(from) if Some(from) < one.end => {
                one.aborted_from = Some(from);
                last.notes.push(format!(
                    "{}-{} had open transactions from offset {from} on, which are aborted here \
                     even if the source commits them",
                    one.at.0, one.at.1
                ));
            }
            Some(_) => {}
            // Any transaction may be open, so the first missing offset is unknown.
            None => one.end = None,
        }
    }
}

/// Returns the keys that record the topics as promoted. `partitions` are in order.
fn records(here: &mut Cluster, link: &str, partitions: &[Progress]) -> Outcome<Vec<Key>> {
    let topics = Vec::from_iter(partitions.chunk_by(|one, next| one.at.0 == next.at.0));
    let names = Vec::from_iter(topics.iter().map(|topic| topic[0].at.0.clone()));
    let marks = stored::marks(here, &names)?;
    let ids = stored::copies(here, link)?;
    let keys = names.iter().zip(topics).map(|(name, topic)| {
        let source_id = marks.get(name).and_then(|mark| mark.rsplit(':').next());
        let promoted = Promoted {
            at_ms: wall_ms(),
            id: ids.get(name).cloned().unwrap_or_default(),
            source_id: source_id.unwrap_or_default().to_owned(),
            ends: topic.iter().map(|one| one.end).collect(),
            has_aborts: topic.iter().any(|one| one.aborted_from.is_some()),
            ..Promoted::default()
        };
        Promoted::key(name, Some(&promoted))
    });
    Ok(keys.collect())
}

/// Pauses the link for a promotion that may let it go on, and waits for its last writes.
fn halt_to_switch(here: &mut Cluster, name: &str) -> Outcome<Status> {
    let link = stored::existing(here, name)?;
    let before = link.switching.unwrap_or(link.state).name().to_owned();
    let switching = (SWITCHING.to_owned(), Some(before));
    stored::change(here, name, [state(State::Paused), switching])?;
    wait(here, name, |status| status.is_settled)
}

/// Undoes [`halt_to_switch`], and the records of topics that were not released after it. Returns
/// the link's state.
fn resume_switch(here: &mut Cluster, name: &str) -> Outcome<State> {
    let link = stored::existing(here, name)?;
    let Some(before) = link.switching.filter(|_| link.state == State::Paused) else {
        return Ok(link.state);
    };
    let mut copies = stored::copies(here, name)?;
    copies.retain(|topic, _| link.promoted.contains_key(topic));
    let keys = copies.keys().map(|topic| Promoted::key(topic, None));
    stored::change_many(here, name, keys.chain([state(before)]))?;
    Ok(before)
}

/// Returns the ids of the selected topics that are still copies, by name.
fn selected(here: &mut Cluster, link: &Link, selection: &Selection) -> Outcome<Keys> {
    let mut copies = stored::copies(here, &link.name)?;
    selection.require_any(&link.name, copies.keys().chain(link.promoted.keys()))?;
    copies.retain(|topic, _| selection.has(topic));
    Ok(copies)
}

/// Returns the selected partitions. A user who is not allowed to release all of their topics fails
/// here, before anything is changed.
fn releasable(here: &mut Cluster, name: &str, selection: &Selection) -> Outcome<Leaders> {
    let mut topics = Vec::from_iter(stored::copies(here, name)?.into_keys());
    topics.retain(|topic| selection.has(topic));
    let unmarked = Changed::from([(MIRROR_OF.to_owned(), None)]);
    let changes = Vec::from_iter(topics.iter().map(|it| (it.as_str(), unmarked.clone())));
    configuration::change_topics(&changes, true, here)?;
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

fn release(here: &mut Cluster, name: &str, selection: &Selection) -> Outcome {
    let copies = stored::copies(here, name)?.into_keys();
    here.release_all(&copies.filter(|topic| selection.has(topic)).collect())
}

/// Waits until the copies have caught up. Returns false if the source is gone.
fn catch_up(here: &mut Cluster, name: &str, selection: &Selection) -> Outcome<bool> {
    // Group offsets are clamped to the copied records, so a second metadata sync copies them again
    // after the records have arrived.
    for _ in 0..2 {
        let round = fresh_round(here, name)?;
        match round.last_error {
            None => reach_ends(here, name, selection, round.number)?,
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
fn reach_ends(here: &mut Cluster, name: &str, selection: &Selection, round: i64) -> Outcome {
    let mut goals = BTreeMap::new();
    let mut before = Vec::new();
    let mut moved_at = now();
    let mut notice = WaitNotice::new();
    loop {
        let status = status(here, name)?;
        let mut short = Vec::new();
        for one in status
            .partitions
            .iter()
            .filter(|one| one.health != Health::Stopped && selection.has(&one.at.0))
        {
            if !one.has_reached(round, goals.entry(one.at.clone()).or_default()) {
                short.push((one.at.clone(), one.end));
            }
        }
        let Some(((topic, partition), _)) = short.first() else {
            return Ok(());
        };
        let is_behind = |cause: &str| format!("{topic}-{partition} is behind: {cause}");
        let error = status.last_error();
        notice.log(here, &is_behind(error.unwrap_or("the link is copying it")));
        if short != before {
            before = short.clone();
            moved_at = now();
        } else if elapsed(moved_at) >= here.timeout() {
            let cause = error.unwrap_or("no records were copied within --timeout");
            return Err(behind(name, &is_behind(cause)));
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
