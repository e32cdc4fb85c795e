//! Handlers for SASL authentication and for administering ACLs, users, delegation tokens and
//! quotas.

pub mod acls;
mod change;
pub mod client_quotas;
pub mod delegation_tokens;
pub mod sasl;
pub mod scram_credentials;
