//! Runs the replayer alone against a running broker, as load for profiling.

use anyhow::{Context as _, Result};
use ottla_protocol::batch::Compression;

use crate::paced::quantile_ms;
use crate::process::Meter;
use crate::{replay, wire};

#[derive(Clone, Debug, clap::Args)]
pub struct Produce {
    #[arg(long, default_value = "127.0.0.1:9092")]
    bootstrap: String,
    /// Created when it does not exist
    #[arg(long, default_value = "bench")]
    topic: String,
    #[arg(long, default_value_t = 1)]
    partitions: i32,
    #[arg(long, default_value_t = 1)]
    connections: usize,
    #[arg(long, default_value_t = 16_384)]
    batch_bytes: usize,
    #[arg(long, default_value_t = 1000)]
    record_bytes: usize,
    #[arg(long, default_value_t = 5)]
    in_flight: usize,
    #[arg(long, default_value_t = 1.0)]
    gigabytes: f64,
    /// 1, or -1 for all
    #[arg(long, default_value_t = 1, allow_negative_numbers = true)]
    acks: i16,
    /// gzip, snappy, lz4 or zstd: batches hold text, and bytes are counted before compression
    #[arg(long, default_value = "none")]
    codec: String,
    /// Client software that the connections report as NAME/VERSION, such as apache-kafka-java/4.4.0
    #[arg(long)]
    software: Option<String>,
    /// The broker's process, to count its CPU time
    #[arg(long)]
    pid: Option<u32>,
}

pub fn produce(arguments: &Produce) -> Result<()> {
    let mut client = wire::Client::connect(&arguments.bootstrap)?;
    if client.end_offset(&arguments.topic, 0).is_err() {
        client.create_topic(&arguments.topic, arguments.partitions, &[])?;
    }
    let software = arguments.software.as_deref();
    let software = software
        .map(|text| text.split_once('/').context("--software is NAME/VERSION"))
        .transpose()?;
    let broker = Meter::start(arguments.pid.as_slice())?;
    let own = Meter::start(&[std::process::id()])?;
    let outcome = replay::run(&replay::Load {
        bootstrap: arguments.bootstrap.clone(),
        topic: arguments.topic.clone(),
        connections: arguments.connections,
        partitions: arguments.partitions,
        record_bytes: arguments.record_bytes,
        batch_bytes: arguments.batch_bytes,
        in_flight: arguments.in_flight,
        total_bytes: (arguments.gigabytes * 1e9) as u64,
        time_max: None,
        acks: arguments.acks,
        codec: Compression::from_name(&arguments.codec).context("--codec: no such codec")?,
        software: software.map(|(name, version)| (name.to_owned(), version.to_owned())),
    })?;
    let (broker, own) = (broker.seconds()?, own.seconds()?);
    let (gigabytes, seconds) = (outcome.bytes as f64 / 1e9, outcome.elapsed.as_secs_f64());
    let rate = gigabytes * 1000.0 / seconds;
    println!("{gigabytes:.2} GB in {seconds:.2} s: {rate:.0} MB/s");
    println!("CPU-s/GB: client {:.2}", own / gigabytes);
    if !broker.is_nan() {
        println!("CPU-s/GB: broker {:.2}", broker / gigabytes);
    }
    for quantile in [0.5, 0.99, 0.999] {
        let ms = quantile_ms(&outcome.latency_us, quantile);
        println!("answer p{}: {ms:.2} ms", quantile * 100.0);
    }
    Ok(())
}
