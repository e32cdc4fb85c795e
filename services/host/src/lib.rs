//! Runs the services that copy a log inside a broker: the archiver, links and tables.

pub mod archive;
pub mod links;
pub mod tables;
