//! Transactional offset commits. They are written immediately and become visible when the
//! transaction commits.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::ProducerId;

use super::GroupCoordinator;
use crate::command::CommitOffsets;
use crate::context::CommandContext;
use crate::records::GroupRecord;
use crate::transactions::Producer;

impl GroupCoordinator {
    /// Commits offsets within a transaction. Returns one error code per offset, in request order,
    /// or one error for the whole request.
    pub fn commit_in_transaction(
        &mut self,
        context: &mut CommandContext<'_>,
        producer: Producer,
        request: CommitOffsets,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        self.check_may_have_offsets(&request.group)?;
        // Some clients send only the group id. Their transaction is what entitles them to commit.
        let allowed = if request.member.is_anonymous() && !request.group.is_empty() {
            vec![ErrorCode::NONE; request.offsets.len()]
        } else {
            match self.check_commit(context, &request) {
                // Records consumed before the rebalance are part of the transaction, so the commit
                // is accepted.
                Err(ErrorCode::REBALANCE_IN_PROGRESS) => {
                    vec![ErrorCode::NONE; request.offsets.len()]
                }
                checked => checked?,
            }
        };
        self.write_allowed(context, request, &allowed, |machine, context, records| {
            if records.is_empty() {
                return Ok(());
            }
            context.writer.append_in(producer, records)?;
            for record in records {
                machine.replay_in(producer.id, record);
            }
            Ok(())
        })
    }

    /// Applies one record of a transaction that is open at this position in the log.
    pub fn replay_in(&mut self, producer: ProducerId, record: &GroupRecord) {
        if let GroupRecord::Offset {
            group,
            topic,
            partition,
            value: Some(value),
        } = record
        {
            self.pending
                .put(producer, group, topic, *partition, value.clone());
        }
    }

    /// Applies a transaction marker from the log, which ends the producer's transaction.
    pub fn replay_end(&mut self, producer: ProducerId, committed: bool) {
        let taken = self.pending.take(producer, committed).into_iter();
        for (group, (topic, partition), value) in taken.filter(|_| committed) {
            self.offsets.apply(&group, &topic, partition, Some(&value));
        }
    }

    pub(super) fn is_pending(&self, record: &GroupRecord) -> bool {
        match record {
            GroupRecord::Offset {
                group,
                topic,
                partition,
                ..
            } => self.pending.has(group, topic, *partition),
            _ => false,
        }
    }

    pub(super) fn has_offsets(&self, group: &str) -> bool {
        self.offsets.has_any(group) || self.pending.has_any(group)
    }
}
