//! The transaction in which a correction appends its records.

use ottla_client::cluster::Cluster;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_client::producer::Producer;
use ottla_protocol::batch::Compression;

use crate::writer::Writer;

const TIMEOUT_MS: i32 = 900_000;

/// Returns the transactional id of a topic's corrections. There is one per topic, so that a new
/// correction fences and aborts one that was killed or is still running.
pub fn transactional_id(topic: &str) -> String {
    format!("ottla-state-revert-{topic}")
}

pub fn warning_if_uncompacted(cluster: &mut Cluster, topic: &str) -> Option<String> {
    let policy = cluster.topic_config(topic, "cleanup.policy")?;
    (!policy.contains("compact")).then(|| {
        format!(
            "\"{topic}\" is not compacted. If its records are events, consumers will treat the \
             appended records and tombstones as new events"
        )
    })
}

/// Aborts the transaction of a correction that was killed. It does nothing without the right to.
pub(super) fn abort_unfinished(cluster: &mut Cluster, topic: &str) {
    let id = transactional_id(topic);
    let open =
        ottla_client::transactions::list(cluster, &["Ongoing".to_owned()]).unwrap_or_default();
    if open.iter().any(|it| it.0 == id) {
        Transactions::start(cluster, &id, TIMEOUT_MS).ok();
    }
}

/// Replaces the usual hint for a fenced producer, because the user cannot choose the id.
pub(super) fn explained(error: Error) -> Error {
    match error.reason {
        Reason::ProducerFenced => error.hint("run one undo or revert of a topic at a time"),
        _ => error,
    }
}

/// It is aborted when it is dropped without a commit.
pub struct Transaction {
    id: String,
    writer: Writer<'static>,
    is_open: bool,
}

pub struct Committed {
    id: String,
}

impl Transaction {
    /// Call this before reading the latest state, because it aborts an unfinished correction.
    pub fn begin(cluster: Cluster, topic: &str, compression: Compression) -> Outcome<Transaction> {
        let id = transactional_id(topic);
        let mut producer = Producer::transactional(cluster, &id, TIMEOUT_MS)?;
        producer.config.compression = compression;
        producer.config.creates_topics = false;
        Ok(Transaction {
            id,
            writer: Writer::new(producer, ""),
            is_open: false,
        })
    }

    /// Returns the writer for a topic. The caller flushes it when it has added its last record.
    pub(super) fn writer(&mut self, topic: &str) -> Outcome<&mut Writer<'static>> {
        self.is_open = true;
        self.writer.switch_to(topic)?;
        Ok(&mut self.writer)
    }

    pub(super) fn producer(&mut self) -> &mut Producer {
        &mut self.writer.producer
    }

    /// Aborts the transaction if it is open, and returns what that has left in the log.
    pub(super) fn abort(&mut self) -> Option<String> {
        if !std::mem::take(&mut self.is_open) {
            return None;
        }
        let outcome = match self.producer().end_transaction(false) {
            Ok(()) => "the transaction was aborted",
            Err(_) => "the transaction is not committed; run the command again to end it",
        };
        Some(match self.writer.appended {
            0 => format!("{outcome}. It has no records, so the state is unchanged"),
            count => format!(
                "{outcome}. The state is unchanged for read_committed consumers, but the log \
                 keeps {count} of its records, which read_uncommitted consumers (Java's default) \
                 receive"
            ),
        })
    }

    /// After an error, the transaction may or may not be committed.
    pub fn commit(mut self) -> Outcome<Committed> {
        self.is_open = false;
        self.producer().end_transaction(true).map_err(explained)?;
        Ok(Committed {
            id: std::mem::take(&mut self.id),
        })
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let Some(notice) = self.abort() {
            self.producer().cluster.log_notice(&notice);
        }
    }
}

impl Committed {
    /// Waits until the next query sees the correction. InitProducerId succeeds only after all
    /// transaction markers are written.
    pub fn await_markers(&self, cluster: &mut Cluster) -> Outcome {
        Transactions::start(cluster, &self.id, TIMEOUT_MS).map(drop)
    }
}
