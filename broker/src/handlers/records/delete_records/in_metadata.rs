//! Commits deletions to the metadata, so that a replica that has missed one does not serve the
//! records again when it leads. The log start offset of a tiered partition is part of the tier's
//! state, because the tier outlives every replica.

use std::sync::Arc;

use ottla_controller::command::RecordDeletion;
use ottla_controller::tier::TierChange;
use ottla_controller::version::Level;
use ottla_controller::{Command, CommandReply};
use ottla_replica::purgatory::Waiter;

use super::Deletion;
use crate::broker::Broker;

/// The maximum number of partitions in one controller command.
const PARTITIONS_MAX: usize = 1_000;

/// Submits the deletions that the metadata needs. `waiter` fires whenever the controller answers.
pub(super) fn submit(broker: &Broker, deletions: &[Arc<Deletion>], waiter: &Arc<Waiter>) {
    let is_recorded = Level::of(&broker.metadata.image()) >= Level::DELETED_RECORDS;
    let mut untiered = Vec::new();
    for deletion in deletions {
        let partition = &deletion.partition;
        if let Some(change) = tier_change(deletion) {
            let is_accepted = |reply| vec![matches!(reply, CommandReply::TierAltered(Ok(_)))];
            let command = Command::AlterTier(change);
            send(
                broker,
                command,
                &[Arc::clone(deletion)],
                waiter,
                is_accepted,
            );
        } else if is_recorded
            && partition.is_replicated()
            && !partition.is_deletion_recorded(deletion.deleted.before)
        {
            untiered.push(Arc::clone(deletion));
        } else {
            deletion.set_committed(true);
        }
    }
    for some in untiered.chunks(PARTITIONS_MAX) {
        let partitions = some.iter().map(|deletion| RecordDeletion {
            topic_id: deletion.partition.topic_id,
            partition: deletion.partition.index,
            deleted: deletion.deleted,
        });
        let partitions = partitions.collect();
        let are_accepted = |reply| match reply {
            CommandReply::PartitionsAltered(results) => results.iter().map(Result::is_ok).collect(),
            _ => Vec::new(),
        };
        let command = Command::DeleteRecords { partitions };
        send(broker, command, some, waiter, are_accepted);
    }
}

/// Returns the change of the partition's tier, if it has one that starts below the log.
fn tier_change(deletion: &Deletion) -> Option<TierChange> {
    let view = deletion.partition.tier_view()?;
    let state = view.state.unwrap_or_default();
    let has_tier = view.config.tiering.is_enabled || state.has_records();
    (has_tier && deletion.log_start_offset > state.start).then(|| TierChange {
        topic_id: deletion.partition.topic_id,
        partition: deletion.partition.index,
        leader_epoch: deletion.deleted.leader_epoch,
        start: deletion.log_start_offset,
        index: None,
    })
}

/// `accepted` takes from the reply whether the controller has accepted each of `deletions`.
fn send(
    broker: &Broker,
    command: Command,
    deletions: &[Arc<Deletion>],
    waiter: &Arc<Waiter>,
    accepted: impl FnOnce(CommandReply) -> Vec<bool> + Send + 'static,
) {
    let deletions = deletions.to_vec();
    let waiter = Arc::clone(waiter);
    let done = move |reply| {
        let mut accepted = accepted(reply).into_iter();
        for deletion in deletions {
            deletion.set_committed(accepted.next().unwrap_or(false));
        }
        waiter.fire();
    };
    broker.controller.submit(command, Box::new(done));
}
