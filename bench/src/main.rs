//! `ottla-bench`: the benchmarks from the command line.

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use ottla_bench::options::Common;
use ottla_bench::{
    backup, compaction, fleet, fsync, groups, http, queue, replicas, restore, schemas,
    side_by_side, single, sync, tables, tier, tls, views,
};
use std::path::PathBuf;

/// Load generators, and comparisons of Ottla with Apache Kafka.
#[derive(Parser)]
#[command(name = "ottla-bench", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compare Ottla and Apache Kafka with their defaults, at equal load and at the peak, and write
    /// the main tables
    #[cfg(feature = "librdkafka")]
    Defaults(ottla_bench::defaults::Plan),
    /// Run scenarios S1 to S16, against Apache Kafka or another build, or on a running broker
    #[cfg(feature = "librdkafka")]
    Scenarios(ottla_bench::scenarios::Plan),
    /// Check the minimum performance required of every release; fails if a limit is missed
    #[cfg(feature = "librdkafka")]
    Floors(ottla_bench::scenarios::floors::Plan),
    /// Start both brokers fresh, alternately, and compare their resource usage
    SideBySide(side_by_side::Plan),
    /// Produce and fetch over TLS, compared with Apache Kafka and with plain text
    Tls(tls::Plan),
    /// Compare three fully replicating brokers with three of Apache Kafka
    Replicas(replicas::Plan),
    /// Measure throttled moves, a large balance plan, and restarts with many partitions
    Fleet(fleet::Plan),
    /// Many producers of small records, each synced before its acknowledgement
    Fsync(fsync::Plan),
    /// Measure the cost of a sync on this disk, for growing and for prewritten files
    Sync(Sync),
    /// Measure the cost of reading a cached file, mapped and copied
    Views(Views),
    /// Single records over HTTP, the console and scrapes; needs wrk and chromium
    Http(Http),
    /// Lookups in the schema registry on one core; needs wrk
    Schemas(Common),
    /// Measure scaling with cores and with load, and write its page; needs perf and valgrind
    Scale(Common),
    /// Compare backup, restore and a link with `cp`; needs space for twice the data
    Backup {
        #[command(flatten)]
        common: Common,
        #[arg(long, default_value_t = 10.0)]
        gigabytes: f64,
    },
    /// Rebuild the state of a large topic, compared with a consumer that fills a map
    #[cfg(feature = "librdkafka")]
    State {
        #[command(flatten)]
        common: Common,
        #[arg(long, default_value_t = 10_000_000)]
        #[arg(value_parser = clap::value_parser!(u64).range(1000..))]
        keys: u64,
        /// Records of 200 bytes for each key, on average
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
        versions: u64,
        /// Measure only reading from the log: no concurrent producer, snapshot or index
        #[arg(long)]
        log_only: bool,
    },
    /// Measure diffs and reverts with ten times the keys, and key lookups with many partitions
    StateScaling(Common),
    /// Compact a log while a producer writes to another
    Compaction(compaction::Plan),
    /// Measure the cost of many groups with one offset each
    Groups(groups::Plan),
    /// Compare a share group of 1 and of 100 workers on one partition with Apache Kafka's
    Queue(queue::Plan),
    /// Measure tiered storage with a slow S3 server; needs SeaweedFS and curl
    Tier(tier::Plan),
    /// Count and price the requests to a bucket under a trickle; needs SeaweedFS and curl
    Requests(ottla_bench::requests::Plan),
    /// Measure restores with --attach from a slow S3 server; needs SeaweedFS and curl
    Restore(restore::Plan),
    /// Measure the cost of keeping a topic as an Iceberg table; needs curl
    Tables(tables::Plan),
    /// Send pre-encoded batches to a running broker
    Produce(single::Produce),
}

#[derive(Args)]
struct Sync {
    /// A folder on the disk to measure
    #[arg(long, default_value = ".")]
    data: PathBuf,
    /// Appends to each file
    #[arg(long, default_value_t = 300)]
    rounds: u32,
}

#[derive(Args)]
struct Views {
    /// A folder on the disk to measure
    #[arg(long, default_value = ".")]
    data: PathBuf,
    /// Size of the file, MiB
    #[arg(long, default_value_t = 512)]
    mebibytes: u64,
}

#[derive(Args)]
struct Http {
    #[command(flatten)]
    common: Common,
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(5..))]
    scrapes: u32,
}

fn main() -> Result<()> {
    match Cli::parse().command {
        #[cfg(feature = "librdkafka")]
        Command::Defaults(plan) => ottla_bench::defaults::run(&plan),
        #[cfg(feature = "librdkafka")]
        Command::Scenarios(plan) => ottla_bench::scenarios::run(&plan),
        #[cfg(feature = "librdkafka")]
        Command::Floors(plan) => ottla_bench::scenarios::floors::run(plan),
        Command::SideBySide(plan) => side_by_side::run(&plan),
        Command::Tls(plan) => tls::run(&plan),
        Command::Replicas(plan) => replicas::run(&plan),
        Command::Fleet(plan) => fleet::run(&plan),
        Command::Fsync(plan) => fsync::run(&plan),
        Command::Sync(arguments) => sync::run(&arguments.data, arguments.rounds),
        Command::Views(arguments) => views::run(&arguments.data, arguments.mebibytes),
        #[cfg(feature = "librdkafka")]
        Command::State {
            common,
            keys,
            versions,
            log_only,
        } => common.print(|at| ottla_bench::state::run(at, keys, versions, log_only)),
        Command::Backup { common, gigabytes } => common.print(|at| backup::run(at, gigabytes)),
        Command::Http(Http { common, scrapes }) => common.print(|at| http::run(at, scrapes)),
        Command::StateScaling(common) => common.print(ottla_bench::scaling::run),
        Command::Schemas(common) => common.print(schemas::run),
        Command::Scale(common) => ottla_bench::scale::run(&common.places()?),
        Command::Compaction(plan) => compaction::run(&plan),
        Command::Groups(plan) => groups::run(&plan),
        Command::Queue(plan) => queue::run(&plan),
        Command::Tier(plan) => tier::run(&plan),
        Command::Requests(plan) => ottla_bench::requests::run(&plan),
        Command::Restore(plan) => restore::run(&plan),
        Command::Tables(plan) => tables::run(&plan),
        Command::Produce(arguments) => single::produce(&arguments),
    }
}
