//! The scenarios: what each does, and what it needs.

use anyhow::{Context as _, Result};
use std::fmt;

use super::{Turn, cluster, records, sized};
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

/// The durability of both sides.
#[derive(Clone, Copy)]
pub(super) enum Syncs {
    /// By `--durability`.
    AsChosen,
    Always,
    /// Records use the chosen durability. Ottla syncs its coordinators' writes, and Kafka does not.
    Coordinator,
}

pub(super) enum Work {
    /// Sends load to a running broker.
    Loads(Needs, fn(&mut Turn<'_>, &Target) -> Result<()>),
    /// Starts and stops its own brokers.
    Starts(fn(&mut Turn<'_>) -> Result<()>),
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
        what: "One producer writes 2 GB for each size of records and batches.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::one_partition),
    },
    Scenario {
        id: "S2",
        title: "Many partitions, no linger",
        what: "Eight producers write records of 100 B with keys to 64 partitions: 20 million \
               that are kept, then 50 million while retention deletes segments of 64 MB.",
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
        what: "10,000 records of 1 KB a second without linger, four partitions of one replica, \
               a consumer at the tail; 60 s for each setting of `acks`.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::latency),
    },
    Scenario {
        id: "S3b",
        title: "A sync before every answer",
        what: "50 producers, records of 1 KB, four partitions, `acks=all`. For 60 s the \
               replayer in a closed loop, with one record on the way for each; then for 60 s \
               librdkafka with 10,000 records a second and a consumer at the tail.",
        syncs: Syncs::Always,
        work: Loads(Needs::OneBroker, sized::synced),
    },
    Scenario {
        id: "S4",
        title: "Warm read",
        what: "4 GB in one partition, records of 1 KB in batches of 1 MB, are read from the \
               page cache in fetches of 1 MB.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::warm_read),
    },
    Scenario {
        id: "S5",
        title: "Twenty consumers at the tail",
        what: "20 MB/s in records of 1 KB go to one partition for 60 s, and each consumer reads \
               all. CPU includes what the writes cost.",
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
        what: "100 topics of 100 partitions are created, written to, left alone, watched for 60 \
               s and started again. Both sides write checkpoints every 10 s. From scale 0.1 on, \
               the rest lasts 45 s and the watch 20 s at least.",
        syncs: Syncs::AsChosen,
        work: Starts(sized::dense),
    },
    Scenario {
        id: "S8",
        title: "A large group",
        what: "1,000 members share 1,000 partitions, in each protocol. One dies without a word; \
               a tenth is replaced in five waves; a tenth leaves. Members are minimal clients \
               that read nothing, so the pause is the time that partitions had no owner. \
               Brokers that the benchmark starts have no initial delay, heartbeats every 500 \
               ms, and give up the dead member after 6 s; these timers are most of each time. \
               Only Ottla is tried with five times the members.",
        syncs: Syncs::Coordinator,
        work: Loads(Needs::OneBroker, sized::large_group),
    },
    Scenario {
        id: "S9",
        title: "Offset commits",
        what: "200 groups commit ten partitions in each request for 30 s, in a closed loop with \
               five encoded requests on the way for each.",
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
        what: "5 GB in records of 1 KB, nine tenths of them superseded, are compacted while \
               encoded batches go to another topic at 5 MB/s.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Files(&crate::compaction::SETTINGS), sized::compact),
    },
    Scenario {
        id: "S12",
        title: "Three brokers",
        what: "Twelve partitions with three replicas, `min.insync.replicas=2`, records of 1 KB, \
               `acks=all`; CPU is that of all brokers. 2 GB at the peak, then 5,000 records a \
               second for 60 s. Follower lag is the time from an answer with `acks=1` until a \
               consumer has the record, which it gets only once all replicas do. Then 30 times \
               `kill -9` of a leader: a failover is the longest that a record waited.",
        syncs: Syncs::AsChosen,
        work: Starts(cluster::replicated),
    },
    Scenario {
        id: "S13",
        title: "Start",
        what: "From the start of the process, without Kafka's formatting, through the creation \
               of a topic. The start with 10,000 partitions is in S7.",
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
        what: "Resident memory of a fresh broker, then after the first load of S1 and after \
               that of S5. Kafka has a heap of 1 GB.",
        syncs: Syncs::AsChosen,
        work: Starts(sized::memory),
    },
    Scenario {
        id: "S16",
        title: "Compressed batches",
        what: "1 GB of JSON in records of 1 KB is written and read in each codec; bytes are \
               counted before compression. The unknown producer is the replayer with records of \
               text: it names no software, so Ottla opens its batches.",
        syncs: Syncs::AsChosen,
        work: Loads(Needs::Address, records::compressed),
    },
];
