//! Tests over every message type. They are one binary so that the code of the 174 message types is
//! compiled once.
#![allow(clippy::unwrap_used)]

mod allocation;
mod any;
mod encode;
mod fetch;
mod golden;
mod guard;
mod produce;
mod records;
mod replay;
