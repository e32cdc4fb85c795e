//! Memory that one job uses again. The allocator gives freed megabytes back to the system, and the
//! page faults of fresh ones cost more than reading and checking an object.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Holds as many buffers as were in use at once, until the last clone and the last loan are gone.
#[derive(Clone, Default)]
pub(crate) struct Buffers(Arc<Mutex<Vec<Vec<u8>>>>);

impl Buffers {
    /// An empty one, for [`Buffers::lend`] when it is filled.
    pub(crate) fn take(&self, room_bytes: usize) -> Vec<u8> {
        let mut buffer = self.0.lock().pop().unwrap_or_default();
        buffer.clear();
        buffer.reserve_exact(room_bytes);
        buffer
    }

    /// The buffer comes back when the last slice of it is dropped.
    pub(crate) fn lend(&self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(Loan(buffer, self.clone()))
    }
}

struct Loan(Vec<u8>, Buffers);

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let Loan(buffer, home) = self;
        home.0.lock().push(std::mem::take(buffer));
    }
}
