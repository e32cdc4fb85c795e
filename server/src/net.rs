//! The tokio network layer, which does socket I/O and has no protocol logic. The state machine in
//! `connection.rs` implements the protocol. This layer reads its input, sends its output (`sendmsg`
//! for memory, `sendfile` for file ranges) and runs its timers. Connection limits are enforced here
//! too, because they count sockets.

mod admission;
pub(crate) mod handover;
mod listener;
mod outbox;
mod resumable;
mod session;
pub(crate) mod tls;

pub use admission::{Admission, Limits};
pub(crate) use listener::accept_handovers;
pub use listener::{BindError, Bound, accept, bind};
pub(crate) use ottla_broker::security::certificates::Certificates;
