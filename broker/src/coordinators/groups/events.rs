//! Logs group events, such as rebalances and expired members, and counts them in the metrics.

use ottla_coordinator::context::GroupEvent;

use crate::coordinators::runtime::Resources;

pub(super) fn report(resources: &Resources, event: &GroupEvent) {
    resources
        .metrics
        .groups
        .note(event, resources.clock.wall_ms());
    match event {
        GroupEvent::RebalanceStarted {
            group,
            cause,
            reason,
        } => {
            let cause = cause.name();
            tracing::info!(
                group,
                cause,
                "group {group} is rebalancing because {reason}"
            );
        }
        GroupEvent::GenerationCompleted {
            group,
            generation,
            members,
        } => {
            tracing::info!(
                group,
                generation,
                members,
                "group {group} has completed a rebalance with all its members"
            );
        }
        GroupEvent::MemberExpired {
            group,
            member,
            cause,
            reason,
        } => {
            let cause = cause.name();
            tracing::info!(
                group,
                member,
                cause,
                "{member} was removed from group {group}: {reason}"
            );
        }
        GroupEvent::Converted { group, to } => {
            tracing::info!(
                group,
                to,
                "group {group} was converted to the {to} protocol"
            );
        }
        GroupEvent::OffsetsExpired { group, count } => {
            tracing::info!(
                group,
                count,
                "offsets of group {group} expired and were deleted"
            );
        }
    }
}
