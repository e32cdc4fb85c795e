//! Benchmarks compaction of a log with many superseded records: its speed, its cost, and its effect
//! on a producer of another topic.
//!
//! The log is written while a minimum compaction lag prevents compaction, and then the lag is
//! removed. Compaction is complete when the partition appears in `cleaner-offset-checkpoint`, which
//! both brokers write.

use anyhow::{Context as _, Result, ensure};
use ottla_client::{blocking::Access, values::epoch_ms};
use ottla_protocol::batch::BatchBuilder;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::HashMap;
use std::fs;
use std::io::Write as _;
use std::time::{Duration, Instant, SystemTime};

use crate::report::Report;
use crate::target::Target;
use crate::wire::owned;
use crate::{paced, replay, stored};

const RECORD_BYTES: usize = 1000;
const BATCH_RECORDS: u64 = 16;
const IN_FLIGHT: usize = 5;
const SEGMENT_BYTES: u64 = 64 << 20;
pub(crate) const SETTINGS: [&str; 2] = [
    "log.cleaner.backoff.ms=20",
    "replica.high.watermark.checkpoint.interval.ms=100",
];
const LIMIT: Duration = Duration::from_secs(180);

/// Returns the topic, and for each key the number of its last record. A record's value starts with
/// its number.
pub(crate) fn measure(
    target: &Target,
    bytes: u64,
    versions: u64,
    alone: Duration,
    report: &mut Report,
) -> Result<(String, HashMap<u64, u64>)> {
    // The active segment is never compacted, so a small log needs small segments.
    let segment_bytes = (bytes / 8).clamp(1 << 20, SEGMENT_BYTES);
    let settings = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", &segment_bytes.to_string()),
        ("min.compaction.lag.ms", "86400000"),
    ];
    let topic = &target.topic(1, &settings)?;
    let records =
        (bytes.max(2 * segment_bytes) / RECORD_BYTES as u64).next_multiple_of(BATCH_RECORDS);
    let last = fill(target, topic, records, (records / versions.max(1)).max(1))?;
    stored::check(&target.bootstrap, topic, records)?;
    let before = log_bytes(target, topic)?;
    let now = owned(&[
        ("min.compaction.lag.ms", "0"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ]);
    let work = || {
        let began = Instant::now();
        target.client()?.set_topic(topic, &now)?;
        wait_until_compacted(target, topic)?;
        Ok(began.elapsed())
    };
    let (took, cpu, of_producer) = target.writing(bytes / 4, || {
        paced::beside(target, 5e6, alone, "during the compaction", report, work)
    })?;
    // Report no figure if the log is so small that the producer's cost masks the compaction's.
    let cpu = if cpu > of_producer {
        cpu - of_producer
    } else {
        f64::NAN
    };
    let gigabytes = before as f64 / 1e9;
    let mut add = |figure: &str, value: f64| report.add(figure, value);
    add(
        "compaction, MB/s of input",
        gigabytes * 1000.0 / took.as_secs_f64(),
    );
    add(
        "compaction: broker CPU-s/GB, less what the producer takes",
        cpu / gigabytes,
    );
    add(
        "compaction: what is left, %",
        log_bytes(target, topic)? as f64 / before as f64 * 100.0,
    );
    Ok((topic.clone(), last))
}

/// Writes random keys, so that most records are superseded by a later one.
fn fill(target: &Target, topic: &str, records: u64, keys: u64) -> Result<HashMap<u64, u64>> {
    let mut last = HashMap::new();
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    let mut value = vec![0; RECORD_BYTES];
    let mut stream = replay::connect(&target.bootstrap, &Access::default())?;
    let (mut answer, mut on_the_way) = (Vec::new(), 0);
    for first in (0..records).step_by(BATCH_RECORDS as usize) {
        let now_ms = epoch_ms(SystemTime::now());
        let mut builder = BatchBuilder::new();
        for number in first..first + BATCH_RECORDS {
            let key = rng.random_range(0..keys);
            last.insert(key, number);
            value[..8].copy_from_slice(&number.to_be_bytes());
            builder.append(now_ms, Some(&key.to_be_bytes()), Some(&value), &[]);
        }
        let batch = builder.build()?.freeze();
        if on_the_way == IN_FLIGHT {
            replay::receive(&mut stream, topic, &mut answer)?;
            on_the_way -= 1;
        }
        stream.write_all(&replay::frame(topic, 0, 1, &batch)?)?;
        on_the_way += 1;
    }
    for _ in 0..on_the_way {
        replay::receive(&mut stream, topic, &mut answer)?;
    }
    Ok(last)
}

fn wait_until_compacted(target: &Target, topic: &str) -> Result<()> {
    let file = target.log_dir()?.join("cleaner-offset-checkpoint");
    let began = Instant::now();
    loop {
        let text = fs::read_to_string(&file).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(topic));
        let offset = line.and_then(|rest| rest.split(' ').nth(2)?.parse::<i64>().ok());
        // Ottla lists a log, with offset 1, as soon as its first segments are rewritten.
        if offset.is_some_and(|offset| offset > 1) {
            return Ok(());
        }
        ensure!(began.elapsed() < LIMIT, "{topic} is not compacted: {text}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns the total size of the log's live segments.
fn log_bytes(target: &Target, topic: &str) -> Result<u64> {
    let folder = target.log_dir()?.join(format!("{topic}-0"));
    let mut sum = 0;
    for entry in fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|end| end == "log") {
            sum += entry.metadata()?.len();
        }
    }
    Ok(sum)
}
