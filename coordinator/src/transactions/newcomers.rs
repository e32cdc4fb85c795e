//! Transactional producers that keep running while this cluster takes the place of their own.
//!
//! Transactional ids are not copied, so the coordinator does not know such a producer. Older
//! clients answer INVALID_PRODUCER_ID_MAPPING by aborting and initializing again, but for newer
//! ones (KIP-890) it is fatal. They are told to abort instead, and the abort gives them a producer
//! id of this cluster. A commit stays fatal, because the other cluster may or may not have made it.

use ottla_protocol::error::ErrorCode;

use super::init::new_producer;
use super::{
    Generation, InitProducer, NAME_MAX_BYTES, Producer, State, TransactionContext,
    TransactionCoordinator,
};

impl TransactionCoordinator {
    /// Whether `producer` is a newer client from another cluster, and nobody has used `id` here.
    pub(super) fn is_newcomer(
        &self,
        context: &TransactionContext<'_>,
        id: &str,
        producer: Producer,
        generation: Generation,
    ) -> bool {
        generation == Generation::Implicit
            && !self.ids.contains_key(id)
            && (1..=NAME_MAX_BYTES).contains(&id.len())
            && producer.id.is_some()
            && (context.is_foreign)(producer.id)
    }

    /// Answers a newcomer's abort with its new producer id. Only InitProducerId carries a
    /// producer's transaction timeout, so it gets the longest.
    pub(super) fn admit_newcomer(
        &mut self,
        context: &mut TransactionContext<'_>,
        id: &str,
        had: Producer,
    ) -> Result<Producer, ErrorCode> {
        let request = InitProducer {
            transactional_id: id.to_owned(),
            timeout_ms: context.limits.max_timeout_ms,
            had: Some(had),
        };
        let first = new_producer(context)?;
        self.start_epoch(context, &request, first, had.id, Some(had.epoch))
    }

    /// If `had` was admitted and has missed the response, returns its new producer id.
    pub(super) fn admitted_as(&self, id: &str, had: Producer) -> Option<Producer> {
        let transaction = self.ids.get(id)?;
        let value = &transaction.value;
        let is_retry = value.previous_producer_id == had.id
            && value.producer.epoch == 0
            && transaction.last_epoch == Some(had.epoch)
            && value.state == State::Empty;
        is_retry.then_some(value.producer)
    }
}
