//! Kerberos, through the GSSAPI library of MIT Kerberos. The library is loaded at its first use, so
//! only a machine that is configured for Kerberos needs it.

mod acceptor;
mod error;
mod initiator;
mod library;

pub use acceptor::Acceptor;
pub use error::{Cause, Error};
pub use initiator::{Initiator, Service, TicketSource};
pub use library::Context;
