//! RocksDB's C functions for the crate `rocksdb`, and the library behind them.
//!
//! `build/main.rs` compiles the sources that the original crate of this name bundles. This one
//! exists because the original compiles them one by one (docs/contributing/adr/0008-*).

// RocksDB's archive refers to the LZ4 functions.
extern crate lz4_sys;

#[rustfmt::skip]
mod bindings;

pub use bindings::*;
