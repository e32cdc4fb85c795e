//! The request handlers, one file per API, grouped into folders by subject. A handler converts the
//! request to internal types, calls the broker and converts the result to a response. Handlers hold
//! no state, and all differences between API versions are handled here rather than in lower layers.

pub mod cluster;
pub mod configs;
pub mod groups;
pub mod records;
pub mod security;
pub mod share;
pub mod topics;
pub mod transactions;
pub mod wire;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
