//! Gives the source's groups the positions that they have here.

use std::collections::BTreeSet;

use ottla_client::cluster::{Cluster, ListedGroup, accepted};
use ottla_client::error::{Error, ErrorKind, Outcome};
use ottla_client::group::offsets::{OffsetKind, Positions};

use super::refused;

struct Group {
    name: String,
    kind: OffsetKind,
    /// The positions here that differ from the source's.
    changed: Positions,
    /// Those of them that are further ahead here.
    ahead: Positions,
    has_members_there: bool,
}

/// Returns the groups with positions in the topics.
fn differing(
    here: &mut Cluster,
    source: &mut Cluster,
    topics: &BTreeSet<String>,
) -> Outcome<Vec<Group>> {
    let mut groups = Vec::new();
    if topics.is_empty() {
        return Ok(groups);
    }
    let mut active = source.list_groups(&[], &[])?;
    active.retain(ListedGroup::has_members);
    for listed in here.list_groups(&[], &[])? {
        let kind = OffsetKind::of_type(listed.kind.as_deref());
        let mut changed = kind.read_with_metadata(here, &listed.group)?;
        changed.retain(|at, _| topics.contains(&at.0));
        if changed.is_empty() {
            continue;
        }
        let theirs = kind.read_with_metadata(source, &listed.group)?;
        changed.retain(|at, ours| theirs.get(at) != Some(ours));
        let mut ahead = changed.clone();
        ahead.retain(|at, ours| theirs.get(at).is_none_or(|theirs| theirs.0 < ours.0));
        groups.push(Group {
            has_members_there: active.iter().any(|it| it.group == listed.group),
            name: listed.group,
            kind,
            changed,
            ahead,
        });
    }
    Ok(groups)
}

/// Fails if a group has gone on here, but cannot be set at the source. Returns the groups' names.
pub(super) fn check(
    here: &mut Cluster,
    source: &mut Cluster,
    topics: &BTreeSet<String>,
) -> Outcome<Vec<String>> {
    let groups = differing(here, source, topics)?;
    groups.iter().try_for_each(require_settable)?;
    Ok(groups.into_iter().map(|it| it.name).collect())
}

fn require_settable(group: &Group) -> Outcome {
    match group.has_members_there && !group.ahead.is_empty() {
        true => Err(has_members(&group.name)),
        false => Ok(()),
    }
}

fn has_members(group: &str) -> Error {
    refused(format!("group \"{group:.200}\" has members at the source"))
        .why("the group is further ahead here, and only a group without members can be set")
        .hint("stop its consumers at the source, and wait until their sessions have ended")
}

/// Sets the positions. A group whose members have stayed at the source keeps its own. Returns the
/// number of groups that were changed.
pub(super) fn set(
    here: &mut Cluster,
    source: &mut Cluster,
    topics: &BTreeSet<String>,
) -> Outcome<usize> {
    let groups = differing(here, source, topics)?;
    groups.iter().try_for_each(require_settable)?;
    write(source, &groups, |group| &group.changed)
}

/// Like [`set`], for topics that are in use at the source again: positions only move forward.
pub(super) fn advance(
    here: &mut Cluster,
    source: &mut Cluster,
    topics: &BTreeSet<String>,
) -> Outcome<usize> {
    let groups = differing(here, source, topics)?;
    write(source, &groups, |group| &group.ahead)
}

fn write(source: &mut Cluster, groups: &[Group], of: fn(&Group) -> &Positions) -> Outcome<usize> {
    let mut count = 0;
    for group in groups
        .iter()
        .filter(|it| !it.has_members_there && !of(it).is_empty())
    {
        let code = group
            .kind
            .write_with_metadata(source, &group.name, of(group))?;
        let doing = format!("setting group \"{:.200}\" at the source", group.name);
        accepted(&doing, code, None).map_err(|error| match error.kind {
            ErrorKind::AccessDenied => error.why("this needs READ on the group and on its topics"),
            _ => error,
        })?;
        count += 1;
    }
    Ok(count)
}

/// Returns a sentence if groups of these topics have members here.
pub(super) fn still_active(
    here: &mut Cluster,
    topics: &BTreeSet<String>,
) -> Outcome<Option<String>> {
    let mut names = Vec::new();
    for listed in here
        .list_groups(&[], &[])?
        .iter()
        .filter(|it| it.has_members())
    {
        let positions = OffsetKind::of_type(listed.kind.as_deref()).read(here, &listed.group)?;
        if positions.keys().any(|at| topics.contains(&at.0)) {
            names.push(listed.group.clone());
        }
    }
    Ok((!names.is_empty()).then(|| {
        format!(
            "these groups still have members here: {:.500}; what they commit after the return is \
             read again at the source, unless you stop them and repeat the command first",
            names.join(", ")
        )
    }))
}
