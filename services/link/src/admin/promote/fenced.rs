//! Promotes topics without losing a write: fence the source, wait until no more records arrive
//! there, drain, halt the link, compare the end offsets, and release.
//!
//! A fence is recorded in the link before it is set, so a repeated command finds it. Until the
//! topics are recorded as promoted, a failure lifts their fences. Afterwards it never does, because
//! a release whose answer was lost may still take effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::offsets::OffsetKind;
use ottla_client::plain::log_ends;
use ottla_client::retry::Backoff;
use ottla_platform::{elapsed, now};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use super::{Lacking, behind, catch_up, conclude, halt_to_switch, resume_switch, selected};
use crate::admin::fence::{self, Fences};
use crate::admin::quiet::{self, Ends, WaitNotice};
use crate::admin::status::{Status, fresh_round, status};
use crate::admin::{Selection, require_moves, state, stored};
use crate::definition::{Link, SWITCHING, State, mark};
use crate::moved::{Fence, Promoted};
use crate::report::{Health, Progress};

/// What a fenced promotion will change at the source.
pub struct FencePlan {
    pub fences: Fences,
    /// Sentences about the groups that also read topics which stay at the source.
    pub warnings: Vec<String>,
}

/// Changes nothing.
pub fn plan_fence(
    here: &mut Cluster,
    source: &mut Cluster,
    name: &str,
    selection: &Selection,
) -> Outcome<FencePlan> {
    require_moves(here, "--fence")?;
    let link = stored::existing(here, name)?;
    super::refuse_returned(here, &link, selection)?;
    if link.state.has_ended() {
        let fences = fence::recorded(&link, link.fences.keys());
        if fences.is_empty() {
            let what = format!("link \"{name}\" is {} without a fence", link.state.name());
            return Err(Error::new(
                Reason::LinkNotFollowing,
                ErrorKind::Conflict,
                what,
            ));
        }
        let warnings = Vec::new();
        return Ok(FencePlan { fences, warnings });
    }
    let topics = to_fence(here, source, &link, selection)?;
    Ok(FencePlan {
        fences: fence::choose(source, &link, &topics)?,
        warnings: split_groups(source, &link, &topics)?,
    })
}

/// Carries out [`plan_fence`]. `wait` limits the time for which the topics stay fenced while the
/// writes do not end.
pub fn promote_fenced(
    here: &mut Cluster,
    source: &mut Cluster,
    name: &str,
    selection: &Selection,
    wait: Duration,
) -> Outcome<Lacking> {
    if stored::existing(here, name)?.state.has_ended() {
        return super::promote(here, name, false);
    }
    resume_switch(here, name)?;
    let mut switch = Switch {
        here,
        source,
        name,
        selection,
    };
    match switch.stop_and_drain(wait) {
        Ok((last, differences)) => conclude(here, name, selection, last, true, differences),
        Err(error) => Err(switch.give_up(error)),
    }
}

/// Returns the selected copies whose topics the source still has.
fn to_fence(
    here: &mut Cluster,
    source: &mut Cluster,
    link: &Link,
    selection: &Selection,
) -> Outcome<BTreeSet<String>> {
    let layout = fence::layout_of(source, link)?;
    let copies = selected(here, link, selection)?;
    let mut topics = BTreeSet::new();
    for (topic, marked) in stored::marks(here, &Vec::from_iter(copies.keys().cloned()))? {
        let Some(theirs) = layout.topics.get(&topic) else {
            match source.existing_topics(std::slice::from_ref(&topic)) {
                Err(error) if error.code == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => continue,
                Err(error) => return Err(error),
                Ok(_) => {
                    return Err(stored::timed_out(
                        "the source's brokers disagree on its topics",
                    ));
                }
            }
        };
        let is_of = |id| marked == mark(&link.name, id);
        let stop = match link.stopped.get(&copies[&topic]) {
            Some(cause) => cause,
            None if is_of(theirs.id) || is_of(TopicId::ZERO) => {
                topics.insert(topic);
                continue;
            }
            None => "the source has another topic of that name",
        };
        let why = format!("the link has stopped copying topic \"{topic}\": {stop}");
        return Err(behind(&link.name, &why)
            .hint("delete that copy, so that the link copies it again, or choose other --topics"));
    }
    Ok(topics)
}

/// A consumer has one address, so such a group cannot read all of its topics after the promotion.
fn split_groups(
    source: &mut Cluster,
    link: &Link,
    topics: &BTreeSet<String>,
) -> Outcome<Vec<String>> {
    let mut warnings = Vec::new();
    for listed in source.list_groups(&[], &[])? {
        let group = &listed.group;
        let positions = match OffsetKind::of_type(listed.kind.as_deref()).read(source, group) {
            Err(error) if !error.is_retriable() => continue,
            positions => positions?,
        };
        let read = BTreeSet::from_iter(positions.into_keys().map(|at| at.0));
        let stays = |it: &&String| !topics.contains(*it) && Promoted::of(link, it).is_none();
        if let (Some(moves), Some(stays)) =
            (read.intersection(topics).next(), read.iter().find(stays))
        {
            warnings.push(format!(
                "group \"{group:.200}\" reads \"{moves}\", which moves, and \"{stays}\", which \
                 stays at the source"
            ));
        }
    }
    Ok(warnings)
}

struct Switch<'a> {
    here: &'a mut Cluster,
    source: &'a mut Cluster,
    name: &'a str,
    selection: &'a Selection,
}

impl Switch<'_> {
    /// Returns the status of the halted link once the copies end where the fenced topics do, and
    /// what else differs between the clusters.
    fn stop_and_drain(&mut self, wait: Duration) -> Outcome<(Status, Vec<String>)> {
        let name = self.name;
        super::releasable(self.here, name, self.selection)?;
        if stored::existing(self.here, name)?.state == State::Paused {
            return Err(behind(name, "the link is paused"));
        }
        self.require_working_copies()?;
        // The producers are stopped only for what arrives from now on.
        self.here.log_notice("the link catches up before the fence");
        if !catch_up(self.here, name, self.selection)? {
            return Err(behind(name, "the brokers cannot reach the source"));
        }
        self.require_working_copies()?;
        let differences =
            super::lasting_differences(self.here, Some(self.source), name, self.selection)?;
        let mut topics = self.fence()?;
        (self.here).log_notice("the fence is set, so the source refuses its producers");
        let began = now();
        loop {
            let ends = quiet::ends(self.source, &topics, wait.saturating_sub(elapsed(began)))?;
            self.drain(&topics, &ends)?;
            let mut last = halt_to_switch(self.here, name)?;
            // This also covers a topic that the link has begun to copy since.
            topics = self.fence()?;
            let theirs = log_ends(self.source, &topics)?.into_iter();
            let theirs = Ends::from_iter(theirs.map(|(at, end)| (at, end.log)));
            // The groups were copied for `ends`, so a later record needs another round even if the
            // copy has it.
            let Some(cause) = quiet::later_write(self.source, &ends, &theirs)? else {
                let ours = log_ends(self.here, &topics)?;
                for one in &mut last.partitions {
                    if let Some(end) = ours.get(&one.at) {
                        (one.end, one.source_end) = (Some(end.log), ends.get(&one.at).copied());
                        one.health = Health::Well;
                    }
                }
                return Ok((last, differences));
            };
            if elapsed(began) >= wait {
                let what = "the copies do not end where the source's topics do";
                return Err(
                    Error::new(Reason::WritesNotStopped, ErrorKind::Conflict, what).why(cause),
                );
            }
            stored::change(self.here, name, [state(State::Following)])?;
        }
    }

    /// A copy whose writes fail or time out would keep the producers stopped for a long time.
    fn require_working_copies(&mut self) -> Outcome {
        let mut backoff = Backoff::within(self.here.timeout());
        loop {
            let status = status(self.here, self.name)?;
            let is_failing =
                |it: &&Progress| it.health == Health::Retrying && self.selection.has(&it.at.0);
            let Some(failing) = status.partitions.iter().find(is_failing) else {
                return Ok(());
            };
            if !backoff.wait() {
                let cause = failing.last_error.as_ref().map_or("", |it| &it.1);
                let hint = "remove the cause, such as a slow disk that `ottla cluster health` \
                    names, and repeat the command";
                return Err(behind(self.name, cause).hint(hint));
            }
        }
    }

    /// Records and sets the fences that are missing. Returns the fenced topics.
    fn fence(&mut self) -> Outcome<BTreeSet<String>> {
        let link = stored::existing(self.here, self.name)?;
        let topics = to_fence(self.here, self.source, &link, self.selection)?;
        let mut fences = fence::choose(self.source, &link, &topics)?;
        // A halted link means that this run has set the recorded fences.
        if link.state == State::Paused {
            fences.retain(|topic, _| !link.fences.contains_key(topic));
        }
        if !fences.is_empty() {
            let keys = fences.iter().map(|(topic, it)| Fence::key(topic, Some(it)));
            let switching = (
                SWITCHING.to_owned(),
                Some(State::Following.name().to_owned()),
            );
            stored::change_many(self.here, self.name, [switching].into_iter().chain(keys))?;
            fence::set(self.source, &fences)?;
        }
        Ok(topics)
    }

    /// Waits until the copies have the records below `ends`, and then the groups' positions.
    fn drain(&mut self, topics: &BTreeSet<String>, ends: &Ends) -> Outcome {
        let patience = self.here.timeout() * 3;
        let mut backoff = Backoff::within(patience);
        let mut before = BTreeMap::new();
        let mut notice = WaitNotice::new();
        loop {
            let ours = log_ends(self.here, topics)?;
            let is_short =
                |(at, end): &(&At, &i64)| ours.get(*at).is_none_or(|it| it.stable < **end);
            let Some(((topic, partition), _)) = ends.iter().find(is_short) else {
                break;
            };
            if ours != before {
                before = ours;
                backoff = Backoff::within(patience);
            }
            let cause = format!("{topic}-{partition} is behind");
            notice.log(self.here, &cause);
            if !backoff.wait() {
                return Err(behind(self.name, &cause));
            }
        }
        match fresh_round(self.here, self.name)?.last_error {
            Some(cause) => Err(behind(self.name, &cause)),
            None => Ok(()),
        }
    }

    fn give_up(&mut self, error: Error) -> Error {
        let name = self.name;
        match withdraw(self.here, self.source, name, self.selection) {
            Ok(lifted) if lifted.is_empty() => error,
            Ok(_) => error.hint("the fence is lifted again, and the link is following"),
            Err(cause) => error.hint(format!(
                "the fence may still be set, because of this error: {}; repeat this command to \
                 continue, or `ottla link return {name}` to lift the fence",
                cause.summary()
            )),
        }
    }
}

/// Ends an unfinished promotion: lifts the fences of the selected topics that are still copies, and
/// lets the link follow. Returns these topics.
pub(in crate::admin) fn withdraw(
    here: &mut Cluster,
    source: &mut Cluster,
    name: &str,
    selection: &Selection,
) -> Outcome<Vec<String>> {
    resume_switch(here, name)?;
    let link = stored::existing(here, name)?;
    let mut fences = fence::recorded(&link, stored::copies(here, name)?.keys());
    let has_others = fences.keys().any(|topic| !selection.has(topic));
    fences.retain(|topic, _| selection.has(topic));
    fence::lift(source, &fences)?;
    let keys = fences.keys().map(|topic| Fence::key(topic, None));
    let ended = (link.switching.is_some() && !has_others).then(|| (SWITCHING.to_owned(), None));
    stored::change_many(here, name, keys.chain(ended))?;
    Ok(fences.into_keys().collect())
}
