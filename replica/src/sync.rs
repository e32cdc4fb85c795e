//! The locks and atomics (parking_lot's and std's) for code in which threads synchronise on more
//! than one lock.
//!
//! In tests they are wrapped (`storage/explored`), so that shuttle can run that code
//! under many schedules. A lock that guards a single value and is held by one short function at a
//! time comes directly from parking_lot instead.

#[cfg(any(test, feature = "testing"))]
pub use ottla_explored as explored;

#[cfg(any(test, feature = "testing"))]
pub use explored::{
    AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Condvar, Mutex, MutexGuard,
};
#[cfg(not(any(test, feature = "testing")))]
pub use {
    parking_lot::{Condvar, Mutex, MutexGuard},
    std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, AtomicUsize},
};
