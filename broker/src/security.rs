//! Security for the clients of a broker: certificates, logins, authorization, quotas and the audit
//! log. The mechanisms that clients need too are in `ottla_security`.

pub mod audit;
pub mod authorize;
pub mod certificates;
pub mod login;
pub(crate) mod proxy;
pub mod quotas;
