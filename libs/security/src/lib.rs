//! Authentication and authorization: TLS, SASL, access control lists and quotas. This crate has no
//! sockets or clocks. Those of Kerberos are in `ottla_gssapi`.

pub mod acl;
pub mod credential;
mod ecdsa;
pub mod filter;
mod identity;
pub mod jaas;
mod java_regex;
pub mod quota;
pub mod sasl;
pub mod tls;

pub use identity::{Identity, Principal, Secret};
