//! A buffer pool for one job. The allocator returns large freed blocks to the operating system, and
//! the page faults on fresh blocks cost more than reading and verifying an object.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Retains as many buffers as were in use at the same time, until the last clone of the pool and
/// the last pooled buffer are dropped.
#[derive(Clone, Default)]
pub struct BufferPool(Arc<Mutex<Vec<Vec<u8>>>>);

impl BufferPool {
    /// Returns an empty buffer. Pass it to [`BufferPool::freeze`] after filling it.
    pub fn take(&self, available_bytes: usize) -> Vec<u8> {
        let mut buffer = self.0.lock().pop().unwrap_or_default();
        buffer.clear();
        buffer.reserve_exact(available_bytes);
        buffer
    }

    /// Converts the buffer to `Bytes`. The buffer returns to the pool when the last slice of it is
    /// dropped.
    pub fn freeze(&self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(PooledBuffer(buffer, self.clone()))
    }
}

struct PooledBuffer(Vec<u8>, BufferPool);

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let PooledBuffer(buffer, home) = self;
        home.0.lock().push(std::mem::take(buffer));
    }
}
