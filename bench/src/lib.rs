//! The benchmark: one runner, a table of parts, one file of results and the page made from it.
//!
//! [`runner`] runs the parts of `parts.rs` on each broker in turn. All code here uses TCP and
//! `/proc` and is independent of the broker under test, so the same program can measure another
//! broker. The load generators are as cheap as possible: [`replay`] resends one pre-encoded batch,
//! and `drain` lets the kernel discard the fetched records. Two cores are enough to saturate a
//! broker. `docs/contributing/benchmarks.md` has the method.

mod backup;
mod ballast;
mod cluster;
mod cold;
mod commits;
mod compaction;
mod control;
mod density;
mod disk;
mod drain;
mod fleet;
mod groups;
mod http;
pub mod instructions;
mod member;
mod moving;
pub mod options;
mod paced;
mod page;
mod parts;
pub mod peer;
mod process;
pub mod queue;
mod real_client;
mod recovery;
pub mod replay;
mod report;
mod requests;
mod restore;
mod results;
pub mod runner;
mod scale;
mod scaling;
mod schemas;
mod spread;
mod state;
pub mod stored;
mod tables;
pub mod target;
mod tier;
mod tls;
mod traffic;
mod transactions;
mod undo;
mod views;
mod volume;
pub mod wire;

/// Joins a thread and returns its result, propagating a panic.
fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Sleeps. Used as the work of an idle measurement.
fn nap(span: std::time::Duration) -> anyhow::Result<()> {
    std::thread::sleep(span);
    Ok(())
}
