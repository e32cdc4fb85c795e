//! `ottla-bench`: the benchmarks from the command line.

use clap::Parser as _;

fn main() -> anyhow::Result<()> {
    ottla_bench::runner::run(&ottla_bench::options::Options::parse())
}
