//! A workload of the numbers 0, 1, 2, ... as records. Under any broker fault, each acknowledged
//! record must be at its acknowledged offset, without duplicates and in order.

use crate::rust_client::{self as client, Delivery, Producer};
use anyhow::{Context as _, Result, ensure};
use ottla_testkit::wait::{pace, until_true};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

pub const PARTITIONS: i32 = 3;
pub const TOPIC: &str = "survivor";

/// Sends the numbers 0, 1, 2, ... round robin over the partitions until it is told to stop.
pub fn send(producer: &Producer, next: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let partition = (number % PARTITIONS as u64) as i32;
        producer.send_value(TOPIC, partition, number.to_string().as_bytes())?;
        if number % 50 == 49 {
            pace(Duration::from_millis(1));
        }
    }
    Ok(())
}

/// Waits until the producer has delivered `count` more records.
pub fn wait_for_more(producer: &Producer, count: usize) -> Result<()> {
    let wanted = producer.deliveries.len() + count;
    until_true("more records are delivered", || {
        Ok(producer.deliveries.len() >= wanted)
    })
}

/// Reads all partitions, and checks that each is in order and has no gaps or duplicates.
pub fn read(bootstrap: &str) -> Result<Vec<Vec<u64>>> {
    let mut partitions = Vec::new();
    for partition in 0..PARTITIONS {
        let mut numbers: Vec<u64> = Vec::new();
        for (expected, record) in (0..).zip(client::read_all(bootstrap, TOPIC, partition)?) {
            ensure!(
                record.offset == expected,
                "offset {} follows {expected}",
                record.offset
            );
            let value = String::from_utf8(record.value.context("a value")?)?;
            numbers.push(value.parse()?);
        }
        for pair in numbers.windows(2) {
            let step = PARTITIONS as u64;
            ensure!(
                pair[1] == pair[0] + step,
                "partition {partition}: {} after {}",
                pair[1],
                pair[0]
            );
        }
        partitions.push(numbers);
    }
    Ok(partitions)
}

/// Checks that every acknowledged number is at its acknowledged offset.
pub fn check(deliveries: &[Delivery], partitions: &[Vec<u64>]) -> Result<usize> {
    for delivery in deliveries {
        let number: u64 = std::str::from_utf8(&delivery.value)?.parse()?;
        let offset = match delivery.offset {
            // librdkafka reports no offset for a retry that the broker recognised as a duplicate.
            Ok(offset) if offset < 0 => (number / PARTITIONS as u64) as i64,
            Ok(offset) => offset,
            Err(code) => anyhow::bail!("{number} was given up: {code}"),
        };
        let partition = &partitions[delivery.partition as usize];
        let found = partition.get(offset as usize);
        ensure!(
            found == Some(&number),
            "{number} at {offset} was acknowledged, found {found:?}"
        );
    }
    Ok(deliveries.len())
}
