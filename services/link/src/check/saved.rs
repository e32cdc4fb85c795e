//! The result of a check as the cluster metadata keeps it, so that a restart or a clean election
//! leaves no doubt.

use ottla_client::cluster::offsets::At;
use ottla_protocol::continuity::Position;
use ottla_protocol::types::{LeaderEpoch, Offset};

use crate::definition::{CHECKED_PREFIX, Link};
use crate::layout::LocalTopic;

/// Returns the part of a partition's metadata keys that follows their prefix.
pub(crate) fn key_of(at: &At, topic: &LocalTopic) -> String {
    format!("{}.{}", topic.id, at.1)
}

/// Returns what was stored for [`change`], or else the source's first epoch.
pub(super) fn saved_check(link: &Link, at: &At, topic: &LocalTopic) -> Option<Position> {
    let value = link.checked.get(&key_of(at, topic));
    let (epoch, rest) = value.map_or("0,0,-1", String::as_str).split_once(',')?;
    let (start, last) = rest.split_once(',')?;
    let last = LeaderEpoch(last.parse().ok()?);
    Some(Position {
        start: Offset(start.parse().ok()?),
        last_epoch: (last.0 >= 0).then_some(last),
        checked_in: Some(LeaderEpoch(epoch.parse().ok()?)),
        ..Position::default()
    })
}

/// Returns the key and the value to store, if the source has a new leader epoch, or the last copied
/// record has one. The log start offset moves too often for that, so it counts only when the source
/// has become empty and the copy keeps its records.
pub(crate) fn change(
    link: &Link,
    at: &At,
    topic: &LocalTopic,
    checked: &Position,
) -> Option<(String, Option<String>)> {
    let saved = saved_check(link, at, topic)?;
    let epoch = checked.checked_in?;
    let key = key_of(at, topic);
    // A copy that has only skipped offsets in the first epoch has no other reason.
    let is_first = checked.end.0 > 0 && !link.checked.contains_key(&key);
    let is_emptied = checked.start >= checked.end && saved.start < checked.start;
    let is_due = is_first
        || saved.checked_in != checked.checked_in
        || saved.last_epoch != checked.last_epoch
        || is_emptied && topic.has_own_retention(link);
    is_due.then(|| {
        let last = checked.last_epoch.map_or(-1, |epoch| epoch.0);
        let value = format!("{},{},{last}", epoch.0, checked.start.0);
        (format!("{CHECKED_PREFIX}{key}"), Some(value))
    })
}
