//! The scenarios: what each does, and what it needs.

use anyhow::{Context as _, Result};
use std::fmt;

use super::{Run, cluster, records, sized};
use crate::report::median;
use crate::target::Target;
use Work::{Loads, Starts};

/// Scenarios that share a command and a page.
pub(super) struct Book {
    pub(super) name: &'static str,
    pub(super) preface: &'static str,
    /// The limits, by scenario and figure. A missed limit fails the run.
    pub(super) limits: &'static [(&'static str, &'static str, Limit)],
    pub(super) scenarios: &'static [Scenario],
}

impl Book {
    pub(super) fn limits_of(&self, scenario: &Scenario) -> Vec<(&'static str, Limit)> {
        let own = self.limits.iter().filter(|(id, ..)| *id == scenario.id);
        own.map(|(_, figure, limit)| (*figure, *limit)).collect()
    }

    pub(super) fn choose(&self, ids: &[String]) -> Result<Vec<&'static Scenario>> {
        let mut all: Vec<_> = self.scenarios.iter().collect();
        if ids.is_empty() {
            // Keep the scenarios that share a broker together.
            all.sort_by_key(|one| matches!(one.work, Starts(_)));
            return Ok(all);
        }
        let known: String = all
            .iter()
            .flat_map(|one| ["\n  ", one.id, "\t", one.title])
            .collect();
        let find = |id: &String| {
            let found = all.iter().find(|one| one.id.eq_ignore_ascii_case(id));
            found
                .copied()
                .with_context(|| format!("{id} is not one of the {}:{known}", self.name))
        };
        ids.iter().map(find).collect()
    }
}

pub(super) struct Scenario {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    pub(super) what: &'static str,
    pub(super) syncs: Syncs,
    pub(super) work: Work,
}

/// The durability class with which both brokers run a scenario.
#[derive(Clone, Copy)]
pub(super) enum Syncs {
    /// The class that `--durability` selects.
    AsChosen,
    Always,
    /// Records use the chosen durability. Ottla syncs its coordinators' writes, and Kafka does not.
    Coordinator,
}

pub(super) enum Work {
    /// Sends load to a running broker.
    Loads(Needs, fn(&mut Run<'_>, &Target) -> Result<()>),
    /// Starts and stops its own brokers.
    Starts(fn(&mut Run<'_>) -> Result<()>),
}

pub(super) enum Needs {
    Address,
    /// A single broker, because the scenario's client does not discover leaders or coordinators.
    OneBroker,
    /// The log directory of a broker that has these settings.
    Files(&'static [&'static str]),
}

/// A limit on the median of Ottla's samples.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

impl Limit {
    pub(super) fn is_met(self, samples: &[f64]) -> bool {
        median(samples).is_some_and(|value| match self {
            Limit::AtMost(bound) => value <= bound,
            Limit::AtLeast(bound) => value >= bound,
        })
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Limit::AtMost(bound) => write!(f, "≤ {bound}"),
            Limit::AtLeast(bound) => write!(f, "≥ {bound}"),
        }
    }
}

pub(super) const SCENARIOS: Book = Book {
    name: "scenarios",
    preface: include_str!("preface.txt"),
    limits: &[],
    scenarios: TABLE,
};

const TABLE: &[Scenario] = &[
    Scenario {
        id: "S1",
        title: "One partition",
        what: "One producer writes 2 GB for each combination of record size and batch size.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::one_partition),
    },
    Scenario {
        id: "S2",
        title: "Many partitions, no linger",
        what: "Eight producers write keyed records of 100 B to 64 partitions. The first 20 \
               million records are kept. The next 50 million are written while retention deletes \
               segments of 64 MB.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::many_partitions),
    },
    Scenario {
        id: "S2b",
        title: "Large requests",
        what: "The replayer writes 4 GB in requests of 1 MB, on eight connections with a \
               partition each.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::OneBroker, records::large_requests),
    },
    Scenario {
        id: "S3",
        title: "Latency",
        what: "A producer without linger sends 10,000 records of 1 KB per second to four \
               partitions with one replica each, and a consumer reads at the tail. Each setting \
               of `acks` runs for 60 s.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::latency),
    },
    Scenario {
        id: "S3b",
        title: "A sync before every answer",
        what: "50 producers send records of 1 KB to four partitions with `acks=all`. For the \
               first 60 s they are replayers in a closed loop, each with one record in flight. \
               For the next 60 s librdkafka sends 10,000 records per second, and a consumer \
               reads at the tail.",
        syncs: Syncs::Always,
        work: Loads(Needs::OneBroker, sized::synced),
    },
    Scenario {
        id: "S4",
        title: "Warm read",
        what: "A consumer reads 4 GB of one partition from the page cache, in fetches of 1 MB. \
               The records have 1 KB, and the batches 1 MB.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::warm_read),
    },
    Scenario {
        id: "S5",
        title: "Twenty consumers at the tail",
        what: "A producer writes records of 1 KB to one partition at 20 MB/s for 60 s, and each \
               consumer reads all of them. The CPU figure includes the cost of the writes.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::fan_out),
    },
    Scenario {
        id: "S6",
        title: "Cold read",
        what: "The drain reads 8 GB that were dropped from the page cache, while encoded \
               batches of 16 KB go to another topic at 20 MB/s.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Files(&[]), sized::cold_read),
    },
    Scenario {
        id: "S7",
        title: "Ten thousand partitions",
        what: "The benchmark creates 100 topics of 100 partitions and writes to them. It lets \
               the broker settle, measures it while it is idle for 60 s, and restarts it. Both \
               brokers write checkpoints every 10 s. At scale 0.1 or more, the broker settles \
               for 45 s, and the idle measurement lasts at least 20 s.",
        syncs: Syncs::AsChosen,
        work: Starts(sized::dense),
    },
    Scenario {
        id: "S8",
        title: "A large group",
        what: "1,000 members share 1,000 partitions, once with each group protocol. First one \
               member dies without leaving the group, then a tenth of the members is replaced in \
               five waves, and then a tenth leaves. The members are minimal clients that read no \
               records, so the pause is the time for which partitions had no owner. Brokers that \
               the benchmark starts have no initial rebalance delay, a heartbeat interval of 500 \
               ms and a session timeout of 6 s. These timers account for most of each measured \
               time. Only Ottla is also measured with five times as many members.",
        syncs: Syncs::Coordinator,
        work: Loads(Needs::OneBroker, sized::large_group),
    },
    Scenario {
        id: "S9",
        title: "Offset commits",
        what: "For 30 s, 200 groups commit the offsets of ten partitions per request. Each group \
               keeps five pre-encoded requests in flight (a closed loop).",
        syncs: Syncs::Coordinator,
        work: Loads(Needs::OneBroker, sized::offset_commits),
    },
    Scenario {
        id: "S10",
        title: "Transactions",
        what: "Eight minimal producers write ten records to three partitions and commit, in a \
               closed loop for 30 s. Then a log with a tenth of its transactions aborted is \
               read in both isolation levels.",
        syncs: Syncs::Coordinator,
        work: Loads(Needs::OneBroker, sized::transact),
    },
    Scenario {
        id: "S11",
        title: "Compaction",
        what: "The broker compacts 5 GB of 1 KB records, nine tenths of which have been \
               overwritten. Meanwhile a producer writes pre-encoded batches to another topic at \
               5 MB/s.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Files(&crate::compaction::SETTINGS), sized::compact),
    },
    Scenario {
        id: "S12",
        title: "Three brokers",
        what: "A producer writes records of 1 KB with `acks=all` to twelve partitions with three \
               replicas and `min.insync.replicas=2`. It sends 2 GB as fast as possible, and then \
               5,000 records per second for 60 s. The CPU figure covers all brokers. Follower \
               lag is the time from an acknowledgement with `acks=1` until a consumer receives \
               the record, which happens only once all replicas have it. Finally a leader is \
               killed 30 times with `kill -9`. The failover time is the longest time for which a \
               record waited.",
        syncs: Syncs::AsChosen,
        work: Starts(cluster::replicated),
    },
    Scenario {
        id: "S13",
        title: "Start",
        what: "The time is measured from the start of the process until a topic has been \
               created. It excludes the formatting of Kafka's directory. S7 measures a start \
               with 10,000 partitions.",
        syncs: Syncs::AsChosen,
        work: Starts(sized::first_start),
    },
    Scenario {
        id: "S14",
        title: "Start after a crash",
        what: "The replayer writes 10 GB to 20 partitions, and the broker is killed at once.",
        syncs: Syncs::AsChosen,
        work: Starts(sized::crash),
    },
    Scenario {
        id: "S15",
        title: "Memory",
        what: "The benchmark measures the resident memory of a new broker, then again after the \
               first load of S1, and after the load of S5. Kafka has a heap of 1 GB.",
        syncs: Syncs::AsChosen,
        work: Starts(sized::memory),
    },
    Scenario {
        id: "S16",
        title: "Compressed batches",
        what: "Clients write and read 1 GB of JSON in records of 1 KB with each codec. Bytes are \
               counted before compression. The \"unknown producer\" is the replayer with text \
               records. It does not report a client software name, so Ottla decompresses its \
               batches to validate them.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::compressed),
    },
];
