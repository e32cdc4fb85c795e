//! The interface through which a broker asks its archive for states.

use ottla_state::Refusal;
use ottla_state::query::{Answer, PartitionQuery};

use crate::partition::Limits;

/// The archive of a broker's own cluster.
pub trait Archive: Send + Sync {
    /// Answers a query for which [`ottla_state::query::Query::is_for_archive`] is true. Blocks on
    /// the object store. `watch` is called with the offset that the work has reached, and cancels
    /// the work by returning false.
    fn answer(
        &self,
        topic: &str,
        query: &PartitionQuery,
        limits: Limits,
        watch: &dyn Fn(i64) -> bool,
    ) -> Result<Answer, Refusal>;

    /// Cancels all current and future waits for the object store.
    fn stop(&self);
}
