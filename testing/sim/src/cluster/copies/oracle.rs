//! Decides whether the copies of a run have the right records. It shares no code with the product,
//! and reads record batches, manifests, health reports and Iceberg tables with parsers of its own.
//!
//! It knows what the producers were told (`oracle/ledger.rs`), and what the operator and the faults
//! have done (`oracle/events.rs`). Every [`Reading`] of a copy must show only records that may be
//! visible, and must lack none without a reason (`oracle/contents.rs`). The last possible reason is
//! a loss that the copy and health both report (`oracle/reports.rs`), and that the copy
//! could not avoid (`oracle/links.rs`).

mod backups;
mod batches;
mod contents;
mod events;
mod iceberg;
mod ledger;
mod links;
mod reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub(crate) use backups::{Archive, Backup};
pub(crate) use batches::{AbortedTransaction, committed_rows};
pub(crate) use events::{Events, Trim};
pub(crate) use iceberg::TableFolder;
pub(crate) use ledger::{Ledger, Origin, Outcome};
pub(crate) use links::{GapKind, LinkGap};
pub(crate) use reports::{Claim, CopyKind, Health, Loss, Problem};

/// One of the two clusters. The producers begin in the east, and the west has the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    East,
    West,
}

impl Side {
    pub(crate) fn other(self) -> Side {
        match self {
            Side::East => Side::West,
            Side::West => Side::East,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Side::East => "east",
            Side::West => "west",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableKind {
    Log,
    State,
}

/// A topic as the operator has configured it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Topic {
    pub(crate) name: &'static str,
    pub(crate) partitions: i32,
    /// The oracle's own copy has the shortest retention that the topic has ever had.
    pub(crate) retention_ms: Option<i64>,
    pub(crate) is_compacted: bool,
    /// The time after which compaction may remove a tombstone.
    pub(crate) tombstones_ms: Option<i64>,
    /// Whether the topic is tiered in the east. Its copy is then tiered too.
    pub(crate) is_tiered: bool,
    pub(crate) allows_unclean: bool,
    pub(crate) is_linked: bool,
    /// Whether the copy in the west has an unlimited retention of its own.
    pub(crate) copy_keeps_all: bool,
    /// The own retention of the copy in the west, if only the east keeps everything.
    pub(crate) copy_retention_ms: Option<i64>,
    pub(crate) table: Option<TableKind>,
}

/// A retention that outlasts all faults and pauses, so that a link has no reason to miss a record.
pub(crate) const LONG_RETENTION_MS: i64 = 45_000;

/// A topic and a partition.
pub(crate) type Place = (&'static str, i32);

/// Why a check has not passed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// A rule is broken.
    Wrong(String),
    /// A rule is broken unless a later check passes.
    NotYet(String),
}

pub(crate) type Verdict<T = ()> = Result<T, Finding>;

/// A record that a reader of a copy gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    /// The record's timestamp. No other record of the run has the same.
    pub(crate) id: i64,
    pub(crate) key: String,
    pub(crate) value: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The topic as a consumer fetches it, with its tier. In the west it is the link's copy.
    Log,
    /// The topic as one backup restores it.
    Backup,
    /// All records of the topic that the kept backups can restore.
    Archive,
    Table(TableKind),
    /// The records that a failback has set aside.
    SetAside,
}

/// The committed records of one topic in one copy.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub(crate) side: Side,
    pub(crate) topic: &'static str,
    pub(crate) content: Content,
    /// For a backup, these are its time and the time at which its manifest was written.
    pub(crate) began_ms: i64,
    pub(crate) ended_ms: i64,
    pub(crate) rows: Vec<Row>,
    /// For a log or a backup, the offset up to which each partition was read.
    pub(crate) ends: Vec<i64>,
}

impl fmt::Display for Reading {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.content {
            Content::Log => "log",
            Content::Backup => "backup",
            Content::Archive => "archive",
            Content::Table(TableKind::Log) => "log table",
            Content::Table(TableKind::State) => "state table",
            Content::SetAside => "set-aside topic",
        };
        let time_ms = self.began_ms;
        let topic = self.topic;
        write!(out, "the {what} at {time_ms} of {topic} in {}", self.side)
    }
}

#[derive(Default)]
pub(crate) struct Oracle {
    topics: Vec<Topic>,
    pub(crate) ledger: Ledger,
    pub(crate) events: Events,
    backups: BTreeMap<(Archive, i64), Backup>,
    /// All losses that a manifest, a table or a link has ever named.
    recorded_losses: Vec<Loss>,
    link_gaps: Vec<LinkGap>,
    /// The readings that [`Oracle::check_earlier_readings`] will check.
    earlier_readings: Vec<Reading>,
    /// The Avro files of tables by their locations. They never change, and parsing them is slow.
    avro_files: BTreeMap<String, Vec<serde_json::Value>>,
}

impl Oracle {
    pub(crate) fn new(topics: &[Topic]) -> Oracle {
        Oracle {
            topics: topics.to_vec(),
            ..Oracle::default()
        }
    }

    /// Notes that a topic with a limited retention may get another limit.
    pub(crate) fn change_retention(&mut self, name: &str, retention_ms: i64) {
        for topic in self.topics.iter_mut().filter(|topic| topic.name == name) {
            topic.retention_ms = topic.retention_ms.min(Some(retention_ms));
        }
    }

    /// Returns `None` for a topic that the producers do not write.
    fn find_topic(&self, name: &str) -> Option<Topic> {
        self.topics.iter().find(|topic| topic.name == name).copied()
    }

    fn topic(&self, name: &str) -> Topic {
        let topic = self.find_topic(name);
        topic.expect("only the producers' topics are read")
    }
}
