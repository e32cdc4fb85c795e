//! Locks and atomics (from parking_lot and std) for code in which threads synchronize on more than
//! one lock.
//!
//! In unit tests they are wrapped (`storage/explored`), so that shuttle can run that code under
//! thousands of schedules. A lock that only guards one value, within one short function at a time,
//! uses parking_lot directly.

#[cfg(test)]
pub(crate) use ottla_explored as explored;

#[cfg(test)]
pub(crate) use explored::{AtomicBool, AtomicU64, AtomicUsize, Mutex};
#[cfg(not(test))]
pub(crate) use {
    parking_lot::Mutex,
    std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize},
};
