//! The parts that a request needs between its connection and its handler: its context and id, its
//! memory, its reply, and what the broker remembers between the requests of a client.

pub mod context;
pub mod fetch_session;
pub mod known_clients;
pub mod memory_budget;
pub mod protocol_mismatch;
pub mod reply;
pub(crate) mod request_id;
pub(crate) mod result_slot;
pub mod validation_pool;
