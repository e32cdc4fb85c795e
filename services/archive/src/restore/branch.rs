//! Chooses the branch whose backups are restored, and notes a whole restore.
//!
//! After a take-over, the lost cluster's last backup is meant until it has been restored and backed
//! up again. Whenever two branches could be meant, the user must name one.

use std::collections::BTreeSet;

use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use ottla_protocol::types::TopicId;
use ottla_state::time_text;
use ottla_storage::archive::TIER_FOLDER;
use ottla_store::owner::{Branch, Cause};

use super::RestoreRequest;
use super::choice::is_wanted;
use super::plan::Plan;
use super::target::Target;
use crate::catalog::{Catalog, Restored};
use crate::format::{Manifest, Topic};

/// A branch that has backups, and the last of them.
struct Line {
    catalog: Catalog,
    last: Manifest,
}

/// What the target cluster shows about the branch that is meant.
#[derive(Default)]
struct Traces {
    topics: BTreeSet<TopicId>,
    /// The archived topics of an interrupted restore, with its time.
    begun: BTreeSet<(TopicId, i64)>,
    /// The branch that the target has written.
    branch: Option<Branch>,
}

/// Returns the branch that a restore means if the user names none.
pub fn choose(
    catalog: &Catalog,
    cluster: &mut Cluster,
    request: &RestoreRequest,
) -> Outcome<Catalog> {
    let chosen = choose_by_claims(catalog, cluster, request)?;
    let has_moves = catalog.owner().is_some_and(|it| !it.moves.is_empty());
    // A cluster that has moved gets its own backups without a question.
    if has_moves && request.time_ms.is_none() && catalog.branch_of(cluster) != Some(chosen.branch())
    {
        chosen.check_no_recent_move()?;
    }
    Ok(chosen)
}

fn choose_by_claims(
    catalog: &Catalog,
    cluster: &mut Cluster,
    request: &RestoreRequest,
) -> Outcome<Catalog> {
    let mut all = catalog.branches()?;
    if all.len() > 1 || catalog.has_conflict() {
        all = catalog.branches_with_backups()?;
    }
    let had_conflict = catalog
        .claims()
        .iter()
        .any(|it| it.cause == Cause::Conflict);
    if all.is_empty() || all.len() == 1 && !had_conflict && !catalog.has_conflict() {
        return Ok(all.pop().unwrap_or_else(|| catalog.clone()));
    }
    let topics = cluster.metadata(None, false)?.topics;
    let marks = Target::of(cluster, false)?.marks;
    let traces = Traces {
        topics: topics.iter().map(|it| TopicId(it.topic_id)).collect(),
        begun: marks.values().map(|it| (it.topic_id, it.time_ms)).collect(),
        branch: catalog.branch_of(cluster),
    };
    choose_among(catalog, all, &traces, request)
}

fn choose_among(
    catalog: &Catalog,
    all: Vec<Catalog>,
    traces: &Traces,
    request: &RestoreRequest,
) -> Outcome<Catalog> {
    let mut lines = Vec::new();
    for catalog in all {
        let last = catalog.last_intact(i64::MAX)?;
        lines.push(Line { catalog, last });
    }
    let has_owner = catalog.owner().is_some() && !catalog.has_conflict();
    if has_owner && let Some(line) = follow_owner(catalog, &lines, traces, request)? {
        return Ok(line.catalog.clone());
    }
    let what = match catalog.has_conflict() {
        true => format!("two clusters have written to {}", catalog.url()),
        false => format!("{} has the backups of several clusters", catalog.url()),
    };
    let why = Vec::from_iter(lines.iter().map(|Line { catalog, last }| {
        let time = time_text(last.time_ms);
        let whose = match traces.branch == Some(catalog.branch()) {
            true => "; it is this cluster's",
            false => "",
        };
        format!("{}; its last backup is of {time}{whose}", catalog.origin())
    }));
    Err(
        Error::new(Reason::AmbiguousBranch, ErrorKind::Conflict, what)
            .why(why.join("\n"))
            .hint("choose one with --branch; --dry-run shows what it has"),
    )
}

/// Goes from branch 0 towards the owner's branch, as far as each has replaced the one before.
/// Returns `None` if it is in doubt.
fn follow_owner<'a>(
    catalog: &Catalog,
    lines: &'a [Line],
    traces: &Traces,
    request: &RestoreRequest,
) -> Outcome<Option<&'a Line>> {
    let line_of = |branch| lines.iter().find(|it| it.catalog.branch() == branch);
    let mut chosen = line_of(Branch::FIRST);
    let mut is_lost = false;
    let mut is_in_doubt = false;
    // The last backup before a conflict may be that of the other side.
    let mut is_disputed = false;
    for claim in catalog.ancestry() {
        if chosen.is_some_and(|line| line.is_named_by(traces, request)) {
            break;
        }
        if claim.cause == Cause::TakeOver {
            is_lost |= chosen.is_some();
            // The lost cluster may have been either side of a conflict.
            is_in_doubt |= catalog.claims().iter().any(|it| {
                (it.parent, it.cause) == (claim.parent, Cause::Conflict)
                    && line_of(it.branch).is_some()
            });
        }
        let Some(next) = line_of(claim.branch) else {
            is_disputed |= claim.cause == Cause::Conflict && !is_lost;
            continue;
        };
        let mut has_replaced = !is_lost && !is_in_doubt;
        let from = chosen.map(|line| line.catalog.branch());
        for line in lines.iter().filter(|it| Some(it.catalog.branch()) >= from) {
            has_replaced = has_replaced || line.catalog.was_restored(&line.last, &next.last)?;
        }
        let is_later = |time_ms: i64| lines_end(lines, claim.branch) < time_ms;
        let has_nothing = chosen.is_some_and(|line| line.wanted(request).next().is_none());
        if has_replaced {
            chosen = Some(next);
            (is_lost, is_in_doubt, is_disputed) = (false, false, false);
        } else if request.time_ms.is_some_and(is_later) || has_nothing && !request.is_whole() {
            (chosen, is_lost) = (Some(next), false);
        } else {
            is_in_doubt |= chosen.is_none_or(|lost| next.rivals(lost, traces, request));
        }
    }
    if let Some((line, time_ms)) = chosen.zip(request.time_ms)
        && time_ms > catalog.undisputed_until_ms(line.catalog.branch())
    {
        return Ok(None);
    }
    let is_named = chosen.is_some_and(|line| line.is_named_by(traces, request));
    Ok(chosen.filter(|_| is_named || !(is_in_doubt || is_disputed)))
}

/// Returns the time of the last backup of the branches before `branch`.
fn lines_end(lines: &[Line], branch: Branch) -> i64 {
    let earlier = lines.iter().filter(|it| it.catalog.branch() < branch);
    earlier.map(|it| it.last.time_ms).max().unwrap_or(0)
}

impl Line {
    fn wanted<'a>(&'a self, request: &'a RestoreRequest) -> impl Iterator<Item = &'a Topic> {
        let topics = self.last.topics.iter();
        topics.filter(move |topic| is_wanted(&topic.name, request))
    }

    /// Returns whether the backups reach the requested time, or that of an interrupted restore.
    fn is_named_by(&self, traces: &Traces, request: &RestoreRequest) -> bool {
        let is_begun = |topic: &Topic| {
            let times = (topic.id, 0)..=(topic.id, topic.until_ms.max(0));
            traces.begun.range(times).next().is_some()
        };
        match request.time_ms {
            Some(time_ms) => time_ms <= self.last.time_ms,
            None => self.wanted(request).any(is_begun),
        }
    }

    /// Returns whether this later branch has records that the user may mean instead of those of
    /// the lost cluster: under the same names, or of topics that the target does not have.
    fn rivals(&self, lost: &Line, traces: &Traces, request: &RestoreRequest) -> bool {
        let names = BTreeSet::from_iter(lost.wanted(request).map(|topic| &topic.name));
        self.wanted(request).any(|topic| {
            let is_absent =
                topic.until_ms == self.last.time_ms && !traces.topics.contains(&topic.id);
            topic.partitions.iter().any(|marks| marks.end > 0)
                && (is_absent || names.contains(&topic.name))
        })
    }
}

/// Leaves a note in the archive if the plan, which has been executed without a loss, has restored
/// all of the branch's last backup into a cluster that can own the archive.
pub fn note_restored(
    catalog: &Catalog,
    cluster: &mut Cluster,
    plan: &Plan,
    request: &RestoreRequest,
) -> Outcome {
    let Some(record) = catalog.owner() else {
        return Ok(());
    };
    if plan.kafka.is_some() {
        return Ok(());
    }
    if !request.is_whole() || request.no_groups || !request.group_suffix.is_empty() {
        return Ok(());
    }
    let last = catalog.newest()?;
    let sources = BTreeSet::from_iter(plan.topics.iter().map(|topic| topic.source.id));
    let is_restored = |topic: &Topic| {
        [OFFSETS_TOPIC, SHARE_STATE_TOPIC].contains(&topic.name.as_str())
            || sources.contains(&topic.id)
    };
    let is_last = plan.time_ms >= last.time_ms && last.lacks.is_empty();
    if !is_last || !last.current().all(is_restored) {
        return Ok(());
    }
    // The note allows a prune to delete the tiers that have no backups too.
    let tiered = catalog.store.list(TIER_FOLDER, None)?;
    let mut left_out = last.excluded.difference(&sources);
    if left_out.any(|id| tiered.contains(&id.0.to_string())) {
        return Ok(());
    }
    let metadata = cluster.metadata(None, false)?;
    if metadata.cluster_id.as_deref() != Some(catalog.cluster_id()) && record.take_overs == 0 {
        return Ok(());
    }
    let names = BTreeSet::from_iter(plan.topics.iter().map(|topic| topic.name.as_str()));
    let topics = metadata.topics.iter();
    let topics = topics.filter(|topic| names.contains(name_of(topic)));
    let topics = BTreeSet::from_iter(topics.map(|topic| TopicId(topic.topic_id)));
    if topics.len() < names.len() {
        return Ok(());
    }
    catalog.put_restored(&Restored {
        backup_ms: last.time_ms,
        finished_ms: ottla_platform::wall_ms(),
        topics,
    })
}

#[cfg(test)]
mod tests;
