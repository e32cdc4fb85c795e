//! Load generators and the benchmarks built from them.
//!
//! All code here uses TCP and `/proc` and is independent of the broker under test, so the same
//! program can measure another broker. The generators are as cheap as possible: [`replay`] resends
//! one pre-encoded batch, and [`drain`] lets the kernel discard the fetched records. Two cores are
//! enough to saturate a broker. [`commits`] and [`groups`] generate consumer group load, [`spread`]
//! writes to many partitions, and [`paced`] is a producer with a fixed schedule. The other modules
//! are rows of the comparison with Apache Kafka; they start fresh brokers and stop them afterwards.
//! `scenarios` runs them from one table and writes their page; `defaults` compares both brokers
//! with default settings. [`fleet`] measures the operation of a cluster, and only on Ottla.

pub mod backup;
pub mod ballast;
pub mod cold;
pub mod commits;
pub mod compaction;
pub mod control;
#[cfg(feature = "librdkafka")]
pub mod defaults;
pub mod density;
pub mod drain;
pub mod fleet;
pub mod fsync;
pub mod groups;
pub mod http;
pub mod instructions;
pub mod member;
pub mod options;
pub mod paced;
mod pages;
pub mod peer;
pub mod process;
pub mod queue;
#[cfg(feature = "librdkafka")]
pub mod real_client;
pub mod recovery;
pub mod replay;
pub mod replicas;
pub mod report;
pub mod requests;
pub mod restore;
pub mod scale;
pub mod scaling;
#[cfg(feature = "librdkafka")]
pub mod scenarios;
pub mod schemas;
pub mod side_by_side;
pub mod single;
pub mod spread;
#[cfg(feature = "librdkafka")]
pub mod state;
pub mod stored;
pub mod sync;
pub mod tables;
pub mod target;
pub mod tier;
pub mod tls;
#[cfg(feature = "librdkafka")]
pub mod traffic;
pub mod transactions;
pub mod views;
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
