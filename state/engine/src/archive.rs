//! The interface through which a broker asks its archive for states.

use ottla_state::Refusal;
use ottla_state::query::{Answer, PartitionQuery};

use crate::partition::Limits;

/// The archive of a broker's own cluster.
pub trait Archive: Send + Sync {
    /// Of a question that [`ottla_state::question::Ask::is_for_archive`]. Waits for the store.
    /// `watch` hears which offset the work has reached; false ends it.
    fn answer(
        &self,
        topic: &str,
        question: &PartitionQuery,
        limits: Limits,
        watch: &dyn Fn(i64) -> bool,
    ) -> Result<Answer, Refusal>;

    /// Cancels all current and future waits for the object store.
    fn stop(&self);
}
