//! A limit on the number of concurrent users of a resource, such as blocking threads.

use std::ops::Deref;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::problem::{Answer, Problem};

/// A shared semaphore with `MAX` permits.
pub(crate) struct Permits<const MAX: usize>(Arc<Semaphore>);

impl<const MAX: usize> Default for Permits<MAX> {
    fn default() -> Self {
        Permits(Arc::new(Semaphore::new(MAX)))
    }
}

impl<const MAX: usize> Deref for Permits<MAX> {
    type Target = Arc<Semaphore>;

    fn deref(&self) -> &Arc<Semaphore> {
        &self.0
    }
}

impl<const MAX: usize> Permits<MAX> {
    /// Takes a permit without waiting. If none is free, fails with status 429 and `detail`.
    pub(crate) fn try_take(&self, detail: impl FnOnce() -> String) -> Answer<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.0).try_acquire_owned();
        permit.map_err(|_| Problem::busy(detail()))
    }

    pub(crate) fn are_all_free(&self) -> bool {
        self.0.available_permits() == MAX
    }
}
