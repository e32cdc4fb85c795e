//! Making the topics of a link writable: catch up, stop, note what is lacking, release.
//!
//! What is lacking is stored before the first topic is released, so a repetition tells the same.

use std::collections::BTreeMap;
use std::time::Instant;

use ottla_cluster_client::cluster::Cluster;
use ottla_cluster_client::configuration::{self, Resource};
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_cluster_client::mirror::MIRROR_OF;

use super::status::{LOOK_EVERY, fresh_round, halt, status};
use super::{state, stored};
use crate::definition::{LACKS_PREFIX, State};
use crate::report::{Health, Progress};

/// A value in the metadata has at most 32 kB, and a partition takes less than 4 kB.
const LIST_BYTES: usize = 28_000;

/// The partitions that lack records of the source, or may. `at_once` does not ask the source.
pub fn promote(here: &mut Cluster, name: &str, at_once: bool) -> Outcome<Vec<Progress>> {
    let link = match stored::existing(here, name) {
        Err(fault) if fault.exit == Exit::NotFound && at_once => {
            return release_orphans(here, name)?.ok_or(fault);
        }
        link => link?,
    };
    if link.lacks.is_empty() {
        // Before the link is stopped for good: a user who may not release its topics fails here.
        for topic in status(here, name)?.topics() {
            let unmarked = [(MIRROR_OF.to_owned(), None)].into();
            configuration::change(&Resource::Topic(topic), &unmarked, true, here)?;
        }
        let has_caught_up = match link.state {
            State::Following if !at_once => catch_up(here, name)?,
            State::Paused if !at_once => return Err(behind(name, "it is paused")),
            _ => false,
        };
        for note in status(here, name)?.notes {
            here.say(&note);
        }
        let mut last = halt(here, name, State::Promoting)?;
        last.partitions
            .retain(|one| !(has_caught_up && one.is_whole()));
        stored::change(here, name, lists(&last.partitions))?;
    }
    for topic in stored::copies(here, name)?.topics.keys() {
        here.release(topic)?;
    }
    stored::change(here, name, [state(State::Promoted)])?;
    Ok(status(here, name)?.partitions)
}

/// The topics that a deleted link has left, if there are any. Nothing is known of their source.
fn release_orphans(here: &mut Cluster, name: &str) -> Outcome<Option<Vec<Progress>>> {
    let (copies, mut all) = (stored::copies(here, name)?, Vec::new());
    for topic in copies.topics.keys() {
        here.release(topic)?;
        all.extend(copies.leaders(topic).into_keys().map(Progress::unknown));
    }
    Ok(Some(all).filter(|all| !all.is_empty()))
}

/// False if the source is gone.
fn catch_up(here: &mut Cluster, name: &str) -> Outcome<bool> {
    // Positions are cut to what is copied, so they are taken again when the records are here.
    for _ in 0..2 {
        let round = fresh_round(here, name)?;
        match round.trouble {
            None => reach_ends(here, name, round.number)?,
            Some(cause) if round.is_source_gone => {
                here.say(&format!("the source is gone: {cause}"));
                return Ok(false);
            }
            Some(cause) => return Err(behind(name, &cause)),
        }
    }
    Ok(true)
}

/// Waits for the ends that the source has in this round, as long as they come nearer. Producers
/// that go on writing there do not keep it waiting.
fn reach_ends(here: &mut Cluster, name: &str, round: i64) -> Outcome {
    let mut goals = BTreeMap::new();
    let (mut before, mut moved_at) = (Vec::new(), Instant::now());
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
            (before, moved_at) = (short, Instant::now());
        } else if moved_at.elapsed() >= here.timeout() {
            let cause = status
                .trouble()
                .unwrap_or("nothing has come within --timeout");
            return Err(behind(
                name,
                &format!("{topic}-{partition} is behind: {cause}"),
            ));
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn behind(name: &str, why: &str) -> Fault {
    let what = format!("link \"{name}\" cannot catch up, and is not promoted");
    let hint = format!("`ottla link promote {name} --now` takes the topics as they are");
    Fault::new("E2017", Exit::Conflict, what)
        .why(why)
        .hint(hint)
}

/// At least one key, also where nothing is lacking.
fn lists(partitions: &[Progress]) -> Vec<(String, Option<String>)> {
    let (mut lists, mut list) = (Vec::new(), String::new());
    for row in partitions.iter().flat_map(serde_json::to_string) {
        if list.len() > LIST_BYTES {
            lists.push(std::mem::take(&mut list));
        }
        list.extend([if list.is_empty() { "" } else { "," }, &row]);
    }
    let all = lists.into_iter().chain([list]).enumerate();
    all.map(|(n, list)| (format!("{LACKS_PREFIX}{n:03}"), Some(format!("[{list}]"))))
        .collect()
}
