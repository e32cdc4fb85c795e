//! Plans the positions and keys of groups. A group in the cluster is changed only if it has no
//! members and stores the same kind of position.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::group::offsets::OffsetKind;

use super::{Plan, Stage, TopicPlan};
use crate::restore::RestoreRequest;
use crate::restore::target::{PROGRESS_GROUP_PREFIX, Target};
use crate::settings::{Configs, Groups, Position};

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The positions to set for one group.
#[derive(Debug)]
pub struct GroupPlan {
    pub kind: OffsetKind,
    /// The offsets with their metadata. A start offset has none.
    pub positions: BTreeMap<At, (i64, String)>,
}

impl Plan {
    /// Plans the groups. If the archive has both kinds of positions for one id, which happens when
    /// they are from different times, the first kind in `groups` is restored.
    pub(super) fn add_groups(
        &mut self,
        groups: [(OffsetKind, Groups); 2],
        configs: BTreeMap<String, Configs>,
        target: &Target,
        request: &RestoreRequest,
    ) {
        let unfilled = self.topics.iter().filter(|one| one.stage != Stage::Filled);
        let topics = BTreeMap::from_iter(unfilled.map(|topic| (&*topic.source.name, topic)));
        let mut skipped = target.active_groups.clone();
        for (kind, (group, positions)) in groups
            .into_iter()
            .flat_map(|(kind, all)| all.into_iter().map(move |one| (kind, one)))
        {
            let group = group + &request.group_suffix;
            let (positions, keeps_a_name) = clamped(positions, &topics);
            let is_planned = self.groups.contains_key(&group);
            if positions.is_empty() || is_planned || group.starts_with(PROGRESS_GROUP_PREFIX) {
                continue;
            }
            let Some(obstacle) = obstacle(&group, kind, target) else {
                self.groups.insert(group, GroupPlan { kind, positions });
                continue;
            };
            if keeps_a_name {
                // The group's members would start consuming the topic without their positions.
                self.obstacles.push(obstacle);
            } else {
                self.notes.push(format!(
                    "{}, so its offsets are not restored; see --group-suffix",
                    obstacle.what
                ));
            }
            skipped.insert(group);
        }
        self.add_group_configs(configs, &skipped, request);
    }

    fn add_group_configs(
        &mut self,
        configs: BTreeMap<String, Configs>,
        skipped: &BTreeSet<String>,
        request: &RestoreRequest,
    ) {
        for (group, mut keys) in configs {
            let group = group + &request.group_suffix;
            if let Some(name) = keys.get_mut(DEAD_LETTER_TOPIC)
                && let Some(topic) = self.topics.iter().find(|one| one.source.name == *name)
            {
                name.clone_from(&topic.name);
            }
            if !skipped.contains(&group) {
                self.group_configs.insert(group, keys);
            }
        }
    }
}

/// Returns the positions under the new names of their topics, within the restored offsets. Also
/// returns whether any of these topics keeps its name.
fn clamped(
    positions: Vec<Position>,
    topics: &BTreeMap<&str, &TopicPlan>,
) -> (BTreeMap<At, (i64, String)>, bool) {
    let mut keeps_a_name = false;
    let clamped = BTreeMap::from_iter(positions.into_iter().filter_map(|one| {
        let topic = topics.get(&*one.topic).filter(|_| one.offset >= 0)?;
        let partition = usize::try_from(one.partition).ok()?;
        let log = topic.source.logs.get(partition)?;
        keeps_a_name |= topic.name == one.topic;
        let offset = one.offset.clamp(log.offsets.start, log.offsets.end);
        Some(((topic.name.clone(), one.partition), (offset, one.metadata)))
    }));
    (clamped, keeps_a_name)
}

/// Returns the reason why the cluster's group of this name cannot take the positions, if any.
fn obstacle(group: &str, kind: OffsetKind, target: &Target) -> Option<Error> {
    let (reason, problem, remedy) = match target.group_kinds.get(group) {
        Some(its) if *its != kind => (
            Reason::GroupProtocolMismatch,
            "has another type in this cluster",
            "delete the group",
        ),
        _ if target.active_groups.contains(group) => (
            Reason::RestoreGroupActive,
            "has members",
            "stop the group's consumers",
        ),
        _ => return None,
    };
    let what = format!("group \"{group}\" {problem}");
    let hint = format!("{remedy}, or add --group-suffix or --no-groups");
    Some(Error::new(reason, ErrorKind::Conflict, what).hint(hint))
}
