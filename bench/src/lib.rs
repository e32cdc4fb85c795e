//! Load generators and the benchmarks made of them.
//!
//! Everything here speaks TCP and reads `/proc`, and does not know whom it measures, so each figure
//! can be taken from another broker with the same program. The generators are as cheap as they can
//! be: [`replay`] sends one batch that was encoded once, again and again, and [`drain`] lets the
//! kernel throw away what it fetches; two cores are enough to load a broker to its limit.
//! [`commits`] and [`groups`] are the load of consumer groups, [`spread`] that of many partitions,
//! [`paced`] that of a producer with a schedule. The others are rows of the comparison with Apache
//! Kafka: they start brokers from nothing and end those that they started. `scenarios` runs them
//! from one table and writes their page; `defaults` compares both brokers as they come.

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
pub mod fsync;
pub mod gauge;
pub mod groups;
pub mod http;
pub mod instructions;
pub mod member;
pub mod options;
pub mod paced;
mod pages;
pub mod peer;
pub mod process;
#[cfg(feature = "librdkafka")]
pub mod real_client;
pub mod recovery;
pub mod replay;
pub mod replicas;
pub mod report;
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
pub mod target;
pub mod tls;
#[cfg(feature = "librdkafka")]
pub mod traffic;
pub mod transactions;
pub mod views;
pub mod wire;

/// What a thread has returned.
fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Doing nothing, as work to be measured.
fn nap(span: std::time::Duration) -> anyhow::Result<()> {
    std::thread::sleep(span);
    Ok(())
}
