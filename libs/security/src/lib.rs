//! Who somebody is and what they may do: TLS, SASL, access control lists and quotas, without
//! sockets or clocks.

pub mod acl;
pub mod credential;
mod ecdsa;
pub mod filter;
mod identity;
pub mod jaas;
pub mod quota;
pub mod sasl;
pub mod tls;

pub use identity::{Identity, Principal, Secret};
