//! Buffers records and produces them to a topic a few megabytes at a time. The first record that
//! fails aborts the write.

use std::borrow::Cow;

use ottla_client::error::{Error, Outcome};
use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_client::record::brief::quoted;
use ottla_protocol::error::ErrorCode;
use ottla_state::topic::RecordPosition;

const PORTION_BYTES: usize = 4 << 20;

pub struct Writer<'a> {
    pub producer: Producer,
    topic: Cow<'a, str>,
    waiting: Vec<Record>,
    waiting_bytes: usize,
    /// The positions of the written records. The list grows until the caller clears it.
    pub stored: Vec<RecordPosition>,
    /// The number of records that are in the log, or may be.
    pub(crate) appended: u64,
}

impl<'a> Writer<'a> {
    pub fn new(producer: Producer, topic: &'a str) -> Self {
        Writer {
            producer,
            topic: topic.into(),
            waiting: Vec::new(),
            waiting_bytes: 0,
            stored: Vec::new(),
            appended: 0,
        }
    }

    pub(crate) fn switch_to(&mut self, topic: &str) -> Outcome {
        if self.topic != topic {
            self.flush()?;
            self.topic = topic.to_owned().into();
        }
        Ok(())
    }

    pub fn add(&mut self, record: Record) -> Outcome {
        self.waiting_bytes += record.size_bytes();
        self.waiting.push(record);
        if self.waiting_bytes >= PORTION_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    pub fn flush(&mut self) -> Outcome {
        if std::mem::take(&mut self.waiting_bytes) == 0 {
            return Ok(());
        }
        let delivery_results = self.producer.send(&self.topic, &self.waiting)?;
        let is_refused = |it: &&DeliveryResult| matches!(it, DeliveryResult::Refused(_));
        self.appended += delivery_results.iter().filter(|it| !is_refused(it)).count() as u64;
        for (record, delivery_result) in self.waiting.drain(..).zip(delivery_results) {
            match delivery_result {
                DeliveryResult::Stored { partition, offset } => {
                    self.stored.push(RecordPosition { partition, offset })
                }
                DeliveryResult::Refused(fault) | DeliveryResult::Unknown(fault) => {
                    return Err(about(&record, &fault));
                }
            }
        }
        Ok(())
    }
}

pub(crate) fn about(record: &Record, error: &Error) -> Error {
    let mut fault = error.clone();
    if let Some(key) = &record.key {
        fault.what = format!("key {}: {}", quoted(key), fault.what);
    }
    match fault.code {
        Some(ErrorCode::MESSAGE_TOO_LARGE) => fault
            .hint("compress it with --compression gzip, or raise the topic's max.message.bytes"),
        _ => fault,
    }
}
