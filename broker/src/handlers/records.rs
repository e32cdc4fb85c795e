//! Handlers that produce, fetch, look up and delete records, and that manage producer ids and
//! state.

pub mod delete_records;
pub mod describe_producers;
pub mod fetch;
pub(crate) mod hosted;
pub mod init_producer_id;
pub mod list_offsets;
pub mod offset_for_leader_epoch;
pub mod produce;
mod state_query;
