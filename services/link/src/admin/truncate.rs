//! The requests with which a failback truncates partitions, and moves their groups back.

use std::collections::BTreeMap;

use ottla_client::cluster::committed::NON_MEMBER;
use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{Cluster, Connection, accepted};
use ottla_client::error::{ErrorKind, Outcome};
use ottla_client::group::offsets::OffsetKind;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::link::TRUNCATE_PREFIX;
use ottla_protocol::types::TopicId;

use super::stored;

/// The level of `ottla.version` from which the controller truncates partitions.
const LEVEL: i16 = 2;
const KEYS_PER_REQUEST: usize = 500;

pub(super) fn is_supported(here: &mut Cluster) -> Outcome<bool> {
    let response = here.any(Connection::versions_request)?;
    let mut finalized = response.finalized_features.iter();
    Ok(finalized.any(|one| one.name.as_str() == "ottla.version" && one.max_version_level >= LEVEL))
}

/// Asks the controller to truncate partitions of a topic at `ends`.
pub(super) fn request(
    here: &mut Cluster,
    link: &str,
    topic: TopicId,
    ends: &BTreeMap<At, i64>,
) -> Outcome {
    let keys = Vec::from_iter(ends.iter().map(|((_, index), end)| {
        let key = format!("{TRUNCATE_PREFIX}{topic}.{index}");
        (key, Some(end.to_string()))
    }));
    let mut requests = keys.chunks(KEYS_PER_REQUEST);
    requests.try_for_each(|some| stored::change(here, link, some.to_vec()))
}

/// Moves the groups that are beyond `ends` back to them. They would otherwise skip the source's
/// records at those offsets. A group that cannot be changed is named.
pub(super) fn rewind_groups(here: &mut Cluster, ends: &BTreeMap<At, i64>) -> Outcome {
    for listed in here.list_groups(&[], &[])? {
        let group = &listed.group;
        let kind = OffsetKind::of_type(listed.kind.as_deref());
        let why = match rewind(here, group, kind, ends) {
            Ok(true) => continue,
            Ok(false) => "it has members",
            Err(error) if error.kind == ErrorKind::AccessDenied => "this user may not change it",
            Err(error) => return Err(error),
        };
        here.log_notice(&format!(
            "group \"{group}\" is not moved back to where the logs diverge, because {why}; it may \
             skip the source's records there"
        ));
    }
    Ok(())
}

/// Returns false if the group must be moved, but has members.
fn rewind(
    here: &mut Cluster,
    group: &str,
    kind: OffsetKind,
    ends: &BTreeMap<At, i64>,
) -> Outcome<bool> {
    let offsets = kind.read(here, group)?;
    let mut moved = ends.clone();
    moved.retain(|at, end| offsets.get(at).is_some_and(|offset| *offset > *end));
    if moved.is_empty() {
        return Ok(true);
    }
    let code = match kind {
        OffsetKind::Committed => {
            let positions = moved
                .into_iter()
                .map(|(at, end)| (at, (end, String::new())));
            here.commit_with_metadata(group, NON_MEMBER, &positions.collect())?
        }
        OffsetKind::ShareStart => here.alter_share_offsets(group, &moved)?,
    };
    match ErrorCode(code) {
        ErrorCode::UNKNOWN_MEMBER_ID
        | ErrorCode::REBALANCE_IN_PROGRESS
        | ErrorCode::NON_EMPTY_GROUP => Ok(false),
        _ => accepted(&format!("moving group \"{group}\" back"), code, None).map(|()| true),
    }
}
