//! Reading topics, alone or as a member of a group.

mod assignor;
pub mod member;
pub mod place;
pub mod reader;
