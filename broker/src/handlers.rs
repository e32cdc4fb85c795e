//! One file per API, in folders by subject: translate the wire's words into ours, call, translate
//! back. No state lives here, and differences between versions are handled here and nowhere below.

pub mod cluster;
pub mod configs;
pub mod groups;
pub mod records;
pub mod security;
pub mod topics;
pub mod transactions;
pub mod wire;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
