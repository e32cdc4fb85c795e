//! Measures the cost of READ_COMMITTED by reading the same partition repeatedly at both isolation
//! levels.

use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

use crate::stored::{Count, read};
use crate::target::Target;

/// Partition 0 of a topic, and how many records it has.
pub(super) struct Written {
    pub(super) topic: String,
    pub(super) records: u64,
    pub(super) committed: u64,
}

/// Returns the named figures for both isolation levels, and the ratio between the levels.
pub(super) fn measure(
    target: &Target,
    log: &Written,
    each: Duration,
) -> Result<Vec<(String, f64)>> {
    let mut client = target.client()?;
    let end = client.end_offset(&log.topic, 0)?;
    let levels = [
        ("READ_UNCOMMITTED", 0, log.records),
        ("READ_COMMITTED", 1, log.committed),
    ];
    let (mut rows, mut costs) = (Vec::new(), Vec::new());
    for (name, level, expected) in levels {
        let mut read_for = |duration: Duration| {
            let (began, mut bytes) = (Instant::now(), 0);
            while bytes == 0 || began.elapsed() < duration {
                let mut count = Count::default();
                read(&mut client, &log.topic, 0, level, 0..end, &mut count)?;
                let records = count.records;
                ensure!(records == expected, "{name}: {records} of {expected}");
                bytes += count.bytes;
            }
            Ok((bytes as f64, began.elapsed().as_secs_f64()))
        };
        // An unmeasured run warms up the JVM's JIT compiler.
        read_for(each)?;
        let ((bytes, seconds), cpu) = target.cpu_of(|| read_for(each))?;
        let cost = cpu * 1e9 / bytes;
        rows.push((format!("{name}: MB/s"), bytes / 1e6 / seconds));
        rows.push((format!("{name}: broker CPU-s/GB"), cost));
        costs.push(cost);
    }
    let price = "broker CPU, READ_COMMITTED to READ_UNCOMMITTED";
    rows.push((price.to_owned(), costs[1] / costs[0]));
    Ok(rows)
}
