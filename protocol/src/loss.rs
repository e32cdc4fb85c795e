//! The records that a copy of a log lacks and can no longer get. Backups, links, tables and tiers
//! all describe them with [`Loss`].

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::types::TopicId;

/// Offsets of one partition at which a copy lacks records, or may lack them.
///
/// It is serialized as the manifests of backups list it. Links and tables have stored forms of
/// their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub topic: String,
    /// The id in the cluster that reports the loss. For a link, that is the id of the copy.
    pub topic_id: TopicId,
    pub partition: i32,
    pub offsets: Range<i64>,
    pub cause: LossCause,
    /// When the loss was found. No later time needs the records. Tables and tiers leave it at 0.
    #[serde(rename = "time_ms")]
    pub found_ms: i64,
    /// Whether the copy is known to have some of these records: those between several losses, or
    /// those from the start of a transaction that was open at the loss. Only links store it.
    #[serde(skip)]
    pub is_merged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossCause {
    /// The copy has records at these offsets, but a truncation may have given the log others there.
    Truncated,
    /// The records were gone before they were copied. Tables and tiers store no other cause.
    #[default]
    Removed,
    /// The copy has what compaction had left, so it may also lack tombstones.
    Compacted,
    /// The copy has these records, but a loss may have taken the markers of their transactions.
    Undecided,
    /// The log is or was a link's copy, and that link has a loss there.
    Link,
}

impl Loss {
    /// Returns the loss of a copy that stores only the offsets.
    pub fn new(topic: &str, topic_id: TopicId, partition: i32, offsets: Range<i64>) -> Loss {
        Loss {
            topic: topic.to_owned(),
            topic_id,
            partition,
            offsets,
            ..Loss::default()
        }
    }

    pub fn is_of_same_partition(&self, other: &Loss) -> bool {
        self.topic_id == other.topic_id && self.partition == other.partition
    }

    /// Whether these offsets include those of `other`.
    pub fn covers(&self, other: &Loss) -> bool {
        self.offsets.start <= other.offsets.start && other.offsets.end <= self.offsets.end
    }

    /// Extends the loss over `other` and the offsets between them.
    pub fn join(&mut self, other: &Loss) {
        self.offsets.start = self.offsets.start.min(other.offsets.start);
        self.offsets.end = self.offsets.end.max(other.offsets.end);
        self.found_ms = self.found_ms.max(other.found_ms);
    }
}

/// Whether this is the name of a repartition topic. Kafka Streams deletes the records of such a
/// topic once it has processed them, so no copy can be expected to have them all.
pub fn is_repartition(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

/// The form in which a leader tells the readers of one partition what its links have lost. It has
/// only the offsets and the time, so a decoded loss names no topic or partition.
pub mod of_links {
    use serde::{Deserializer, Serializer};

    use super::{Deserialize, Loss, LossCause, Range, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Sent {
        offsets: Range<i64>,
        found_ms: i64,
    }

    pub fn serialize<S: Serializer>(losses: &[Loss], out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(losses.iter().map(|loss| Sent {
            offsets: loss.offsets.clone(),
            found_ms: loss.found_ms,
        }))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Loss>, D::Error> {
        let sent = Vec::<Sent>::deserialize(input)?.into_iter();
        Ok(Vec::from_iter(sent.map(|sent| Loss {
            offsets: sent.offsets,
            cause: LossCause::Link,
            found_ms: sent.found_ms,
            ..Loss::default()
        })))
    }
}
