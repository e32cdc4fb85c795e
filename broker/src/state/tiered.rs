//! How a state query waits for the remote tier, which has the records and the append times below
//! the local log start.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use ottla_replica::partition::{PartitionRead, ReadFrom};
use ottla_state::Refusal;
use ottla_tier::TierError;

use super::not_now;
use super::replica::{Hosted, refusal};

const NOT_LOADED: &str = "the records have not arrived from the remote tier yet";

/// What a query does if it needs something that the tier has not downloaded yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TierWait {
    Allowed,
    /// The download continues, but the query is refused; see [`needs_waiting`]. This is for the
    /// threads that other partitions need for short work.
    Refused,
}

/// Whether a query was refused only because it did not wait for the tier.
pub(crate) fn needs_waiting<T>(answer: &Result<T, Refusal>) -> bool {
    matches!(answer, Err(Refusal::NotNow(why)) if why == NOT_LOADED)
}

impl Hosted<'_> {
    pub(super) fn read_tier(&self, from: &ReadFrom) -> Result<PartitionRead, Refusal> {
        let tier = &self.states.tier;
        let partition = self.partition;
        let read_local = || partition.read(from);
        let read = self.waiting(|waits| tier.read_blocking(partition, from, read_local, waits))?;
        read.map(ottla_tier::detached).map_err(refusal)
    }

    pub(super) fn wait_for<T>(
        &self,
        work: impl Future<Output = Result<T, TierError>>,
    ) -> Result<T, Refusal> {
        self.waiting(|waits| self.states.tier.wait_for(waits, work))
    }

    /// Runs `work` with the condition under which it may wait.
    fn waiting<T>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, TierError>,
    ) -> Result<T, Refusal> {
        let states = self.states;
        // A broker without threads for reads has none that could download in the meantime either.
        let may_wait = self.tier_wait == TierWait::Allowed && states.cold_reads.is_served();
        let has_given_up = Cell::new(false);
        let result = work(&|| {
            has_given_up.set(!may_wait);
            may_wait && (self.watch)(0) && !states.is_stopping.load(Ordering::Acquire)
        });
        result.map_err(|error| match error.unless_stale(self.partition) {
            _ if has_given_up.get() => not_now(NOT_LOADED),
            TierError::Store(why) => not_now(format!("the remote tier cannot be read: {why}")),
            TierError::Damaged(why) => {
                Refusal::Failed(format!("the remote tier is damaged: {why}"))
            }
            TierError::Log(why) => Refusal::Failed(why.to_string()),
            TierError::Superseded(why) => not_now(why),
        })
    }
}
