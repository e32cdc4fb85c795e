//! The three ways to correct a topic by appending records: a [`revert`] to an earlier state, a
//! [`rewind`] of several topics and groups, and an [`undo`] of single writes.

mod concurrent_writes;
pub mod revert;
pub mod rewind;
mod transaction;
pub mod undo;

pub use transaction::{Committed, Transaction, transactional_id, warning_if_uncompacted};
