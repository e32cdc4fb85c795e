//! Consumes topics, standalone or as a group member.

mod assignor;
pub mod member;
pub mod place;
pub mod reader;
