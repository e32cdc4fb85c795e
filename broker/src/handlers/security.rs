//! Who may do what, and how much: logins, and the administration of ACLs, users, tokens and
//! quotas.

pub mod acls;
mod change;
pub mod client_quotas;
pub mod delegation_tokens;
pub mod sasl;
pub mod scram_credentials;
