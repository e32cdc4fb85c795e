//! Appends the corrections of a copy to its source, which may be Apache Kafka.
//!
//! Kafka has no conditional append. Before each small batch, the undo therefore reads the source's
//! log from where the copy ends, and skips the keys that it finds. That includes the corrections of
//! an earlier run that the copy lacks, so none is applied twice. It reads again after the batch,
//! and a record that has come between the two is a race.

mod keys;
mod log;

use std::collections::{BTreeMap, VecDeque};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, Outcome};
use ottla_client::plain::PlainWriter;
use ottla_client::record::Record;
use ottla_client::retry::Backoff;
use ottla_protocol::batch::Compression;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;
use ottla_state::{Brokers, StateError};

use super::Context;
use super::live_keys::mark_returned;
use super::passes::{Pass, Passes};
use super::plan::KeyPlan;
use super::replay::Action;
use keys::Keys;
use log::SourceLog;

/// The limits of a batch. A race can concern only the keys of one batch at a time.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The writer of an undo to the source of its topics.
pub struct AtSource {
    source: Cluster,
    compression: Compression,
    writer: Option<PlainWriter>,
    /// The ids that the topics must have at the source.
    ids: BTreeMap<String, TopicId>,
    /// The number of keys whose corrections are known to be in the source's log.
    corrected: u64,
    has_sent: bool,
}

impl AtSource {
    pub fn new(
        source: Cluster,
        ids: BTreeMap<String, TopicId>,
        compression: Compression,
    ) -> AtSource {
        AtSource {
            compression,
            writer: None,
            source,
            ids,
            corrected: 0,
            has_sent: false,
        }
    }

    /// Whether the source is known to keep the timestamps that producers set. The copy's setting
    /// may differ.
    pub(super) fn has_create_time(&mut self, topic: &str) -> bool {
        let kind = self.source.topic_config(topic, "message.timestamp.type");
        kind.as_deref() == Some("CreateTime")
    }

    pub(super) fn left_behind(&self) -> Option<String> {
        self.has_sent.then(|| {
            format!(
                "the corrections that were appended at the source stay ({} confirmed); the same \
                 undo again corrects the other keys",
                self.corrected
            )
        })
    }

    /// Corrects the keys of a pass. It calls `add` for those that are done, also after an error.
    pub(super) fn correct<E: From<Error>>(
        &mut self,
        Context { brokers, codec, .. }: &mut Context<'_>,
        passes: &Passes<'_>,
        pass: Pass,
        add: &mut impl FnMut(&KeyPlan, bool) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut keys = Keys::default();
        for (key, slot) in pass.slots {
            let mut plan = passes.plan(&key, &slot, *codec);
            if std::mem::take(&mut plan.has_undecided) {
                plan.leave(Action::InTransaction);
            }
            keys.add(plan);
        }
        let topic = passes.topic();
        let id = self.ids.get(topic).copied().unwrap_or_default();
        let mut log = SourceLog::new(topic, id, passes.records.latest.cut.offsets().0);
        let outcome = self.append_all(*brokers, topic, &mut log, &mut keys);
        for (mut plan, newest) in keys.into_done() {
            self.corrected += u64::from(plan.record().is_some());
            let is_written_again = newest.is_some();
            if let Some(Ok(newest)) = newest.map(|entry| passes.version(*entry, *codec)) {
                mark_returned(&mut plan, &newest.json, |it| passes.undo.rules.covers(it));
            }
            add(&plan, is_written_again)?;
        }
        Ok(outcome?)
    }

    fn append_all(
        &mut self,
        brokers: &mut dyn Brokers,
        topic: &str,
        log: &mut SourceLog<'_>,
        keys: &mut Keys,
    ) -> Outcome {
        let mut queue = VecDeque::from(keys.planned());
        let total = queue.len() as u64;
        // This many keys are sent one by one, because the source has rejected them together.
        let mut suspects = 0_usize;
        while !queue.is_empty() {
            if !brokers.progress(total - queue.len() as u64, total) {
                return Err(StateError::GivenUp.into());
            }
            let mut writer = self.take_writer(topic)?;
            log.read(&mut self.source, keys)?;
            let keys_max = if suspects > 0 { 1 } else { BATCH_KEYS_MAX };
            suspects = suspects.saturating_sub(1);
            let mut batch = Vec::new();
            let mut records = BTreeMap::<At, Vec<Record>>::new();
            let mut size_bytes = 0;
            while batch.len() < keys_max
                && size_bytes < BATCH_BYTES_MAX
                && let Some(key) = queue.pop_front()
            {
                let own = keys.send(&key);
                batch.extend((!own.is_empty()).then_some(key));
                for record in own {
                    size_bytes += record.size_bytes();
                    let at = (topic.to_owned(), record.partition);
                    records.entry(at).or_default().push(record);
                }
            }
            self.has_sent |= !batch.is_empty();
            let slices = records.iter().map(|(at, all)| (at.clone(), &all[..]));
            let Err(error) = writer.append(&mut self.source, &slices.collect()) else {
                self.writer = Some(writer);
                self.read_back(log, keys, &batch)?;
                continue;
            };
            // Some of the records may be in the log all the same.
            log.read(&mut self.source, keys)?;
            let codes = [ErrorCode::MESSAGE_TOO_LARGE, ErrorCode::INVALID_RECORD];
            if !error.code.is_some_and(|code| codes.contains(&code)) {
                return Err(error);
            }
            let is_alone = batch.len() == 1;
            for key in batch.into_iter().rev() {
                if is_alone {
                    keys.reject(&key, error.summary());
                } else if keys.take_back(&key) {
                    queue.push_front(key);
                    suspects += 1;
                }
            }
        }
        Ok(())
    }

    /// Returns the writer. It is not put back after an error, because its sequence is unknown then.
    fn take_writer(&mut self, topic: &str) -> Outcome<PlainWriter> {
        let start = || PlainWriter::start(&mut self.source);
        let mut writer = self.writer.take().map_or_else(start, Ok)?;
        writer.compressions.insert(topic.into(), self.compression);
        Ok(writer)
    }

    /// Reads the log up to an acknowledged batch. A new leader may not show that at once.
    fn read_back(
        &mut self,
        log: &mut SourceLog<'_>,
        keys: &mut Keys,
        batch: &[Vec<u8>],
    ) -> Outcome {
        let mut backoff = Backoff::within(self.source.timeout());
        loop {
            log.read(&mut self.source, keys)?;
            if !batch.iter().any(|key| keys.is_in_flight(key)) {
                return Ok(());
            }
            if !backoff.wait() {
                return Err(log.differs("it lacks corrections that it has acknowledged"));
            }
        }
    }
}
