//! The table of the benchmark's parts. `parts.txt` has their titles and descriptions.

mod clients;
mod equal;
mod floors;
mod neighbours;
mod peak;
mod records;
mod replicated;
mod sized;
mod trips;

use anyhow::{Result, ensure};
use std::fmt;

use crate::cluster::Setup;
use crate::options::Options;
use crate::peer::Kind;
use crate::report::median;
use crate::runner::Run;
use crate::target::{Durability, Target};
use crate::volume::FileSystem::{Ext4, Xfs};
use crate::{
    backup, compaction, fleet, groups, http, moving, queue, requests, restore, scale, scaling,
    schemas, state, tables, tier, tls, undo, views,
};
use Group::{Disks, Equal, Features, Floors, Headline, Queues};
use Limit::{AtLeast, AtMost};
use Needs::{Address, OneBroker, OwnBrokers};
use Work::{Loads, Starts};
pub(crate) use equal::{CPU, MEDIAN, MEMORY};

/// The parts of a group share a section of the page, the brokers that run them and their
/// durability.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    Headline,
    Disks,
    Equal,
    Queues,
    Floors,
    Features,
}

impl Group {
    pub(crate) const ALL: [Group; 6] = [Headline, Disks, Equal, Queues, Floors, Features];

    pub(crate) fn name(self) -> &'static str {
        ["headline", "disks", "equal", "groups", "floors", "features"][self as usize]
    }

    pub(crate) fn parts(self) -> impl Iterator<Item = &'static Part> {
        PARTS.iter().filter(move |part| part.group == self)
    }
}

pub(crate) struct Part {
    pub(crate) id: &'static str,
    pub(crate) group: Group,
    pub(crate) work: Work,
    /// The limits of figures. A missed limit fails the command.
    pub(crate) limits: &'static [(&'static str, Limit)],
}

pub(crate) enum Work {
    /// Sends load to running brokers.
    Loads(Needs, Setup, fn(&mut Run<'_>, &Target) -> Result<()>),
    /// Starts and stops its own brokers.
    Starts(fn(&mut Run<'_>) -> Result<()>),
}

/// What a part needs of brokers that the benchmark has not started.
pub(crate) enum Needs {
    Address,
    /// A single broker, because the part's client does not discover leaders or coordinators.
    OneBroker,
    /// The part cannot use such brokers.
    OwnBrokers,
}

impl Part {
    /// Whether Apache Kafka runs the part too.
    pub(crate) fn is_compared(&self) -> bool {
        matches!(self.group, Headline | Equal | Queues)
    }

    /// Whether `--durability` applies. Otherwise each broker has its default.
    pub(crate) fn takes_durability(&self) -> bool {
        self.group == Equal
    }

    pub(crate) fn durability(&self, kind: Kind, options: &Options) -> Durability {
        match kind {
            _ if self.takes_durability() => options.durability,
            Kind::Ottla => Durability::Commit,
            Kind::ApacheKafka => Durability::Memory,
        }
    }

    pub(crate) fn needs_volume(&self) -> bool {
        match &self.work {
            Loads(_, setup, _) => setup.volume.is_some(),
            Starts(_) => self.group == Disks && self.id != "neighbours",
        }
    }

    const fn within(self, limits: &'static [(&'static str, Limit)]) -> Part {
        Part { limits, ..self }
    }
}

/// A limit on the median of Ottla's samples.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

impl Limit {
    pub(crate) fn is_met(self, samples: &[f64]) -> bool {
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

/// Returns the title and the text of a part, of a group, or of the whole page.
pub(crate) fn description(id: &str) -> (&'static str, &'static str) {
    let mut sections = include_str!("parts.txt").split("\n## ");
    let text = sections.find_map(|text| text.strip_prefix(id)?.strip_prefix(": "));
    let (title, what) = (text.and_then(|text| text.split_once('\n'))).expect("parts.txt has it");
    (title, what.trim())
}

pub(crate) fn list() -> String {
    let mut text = "These are the groups and their parts:\n".to_owned();
    for group in Group::ALL {
        text += &format!("\n{}\n", group.name());
        for part in group.parts() {
            text += &format!("  {:<20} {}\n", part.id, description(part.id).0);
        }
    }
    text
}

/// Returns the parts that these ids and names of groups stand for.
pub(crate) fn choose(names: &[String]) -> Result<Vec<&'static Part>> {
    let mut chosen = Vec::new();
    for name in names {
        let is_named = |part: &&Part| part.id == name || part.group.name() == name;
        let named = Vec::from_iter(PARTS.iter().filter(is_named));
        ensure!(!named.is_empty(), "there is no part {name}. {}", list());
        chosen.extend(named);
    }
    Ok(chosen)
}

const fn part(group: Group, id: &'static str, work: Work) -> Part {
    let limits = &[];
    Part {
        id,
        group,
        work,
        limits,
    }
}

const ONE: Setup = Setup::ONE;
const ON_VOLUME: Setup = ONE.on(Ext4);
/// Retention deletes promptly, and groups use short timers.
const QUICK: Setup = ONE.with(&[
    "log.retention.check.interval.ms=1000",
    "group.consumer.min.heartbeat.interval.ms=500",
    "group.consumer.heartbeat.interval.ms=500",
    "group.consumer.min.session.timeout.ms=6000",
    "group.consumer.session.timeout.ms=6000",
]);
const COMPACTING: Setup = ONE.with(&compaction::SETTINGS);

const OF_VOLUME: &[(&str, Limit)] = &[
    ("beside 20 MB/s: p99, ms", AtMost(80.0)),
    ("beside bulk: p99, ms", AtMost(80.0)),
    ("beside bulk: MB/s", AtLeast(74.0)),
    ("beside bulk: ApiVersions p90, ms", AtMost(10.0)),
    ("batches of 200 KB: share of the volume", AtLeast(0.72)),
    ("round trips: 20 KB to one partition", AtMost(1.8)),
    ("round trips: 20 KB to four partitions", AtMost(1.8)),
];

/// Parts with the same setup are adjacent, so that they share warm brokers.
#[rustfmt::skip]
const PARTS: &[Part] = &[
    part(Headline, "load-12", Loads(Address, ONE, equal::librdkafka::<12>)),
    part(Headline, "peak", Loads(OneBroker, ONE, peak::measure)),
    part(Headline, "load-1000", Loads(Address, ONE, equal::librdkafka::<1000>)),
    part(Headline, "load-12-volume", Loads(OwnBrokers, ON_VOLUME, equal::librdkafka::<12>)),
    part(Headline, "peak-volume", Loads(OwnBrokers, ON_VOLUME, peak::measure)),
    part(Headline, "load-1000-volume", Loads(OwnBrokers, ON_VOLUME, equal::librdkafka::<1000>)),
    part(Headline, "load-cluster", Loads(OwnBrokers, Setup::THREE, equal::java)),

    part(Disks, "volume-ext4", Starts(|run| neighbours::measure(run, ON_VOLUME)))
        .within(OF_VOLUME),
    part(Disks, "volume-xfs", Starts(|run| neighbours::measure(run, ONE.on(Xfs))))
        .within(OF_VOLUME),
    part(Disks, "volume-cluster", Starts(|run| neighbours::measure(run, Setup::THREE.on(Ext4)))),
    part(Disks, "neighbours", Starts(|run| neighbours::measure(run, ONE))),

    part(Equal, "one-partition", Loads(Address, QUICK, records::one_partition)),
    part(Equal, "many-partitions", Loads(Address, QUICK, records::many_partitions)),
    part(Equal, "latency", Loads(Address, QUICK, records::latency)),
    part(Equal, "warm-read", Loads(Address, QUICK, records::warm_read)),
    part(Equal, "fan-out", Loads(Address, QUICK, records::fan_out)),
    part(Equal, "cold-read", Loads(OwnBrokers, QUICK, sized::cold_read)),
    part(Equal, "codecs", Loads(Address, QUICK, records::compressed)),
    part(Equal, "offset-commits", Loads(OneBroker, QUICK, sized::offset_commits)),
    part(Equal, "transactions", Loads(OneBroker, QUICK, sized::transact)),
    part(Equal, "compaction", Loads(OwnBrokers, COMPACTING, sized::compact)),
    part(Equal, "tls", Starts(tls::measure)),
    part(Equal, "replication", Starts(replicated::measure)),
    part(Equal, "start", Starts(sized::first_start)),
    part(Equal, "crash", Starts(sized::crash)),
    part(Equal, "dense", Starts(sized::dense)),

    part(Queues, "large-group", Loads(OneBroker, QUICK, sized::large_group)),
    part(Queues, "many-groups", Starts(groups::many_groups)),
    part(Queues, "share-group", Starts(queue::measure)),

    part(Floors, "floor-throughput", Loads(Address, ONE, floors::throughput)).within(&[
        ("one partition, 100 B: records/s", AtLeast(100_000.0)),
        ("16 partitions, 100 B, encoded once: records/s", AtLeast(1_000_000.0)),
        ("16 partitions, 1 KB: MB/s", AtLeast(120.0)),
        ("consume one partition, 1 KB: MB/s", AtLeast(100.0)),
    ]),
    part(Floors, "floor-group", Loads(Address, ONE, floors::group)).within(&[
        ("consumers that got records", AtLeast(100.0)),
    ]),
    part(Floors, "floor-sustained", Starts(floors::sustained)).within(&[
        ("written and read: MB/s", AtLeast(10.0)),
        ("CPU, % of a core", AtMost(20.0)),
    ]),
    part(Floors, "floor-latency", Starts(floors::latency)).within(&[
        ("acks=1: produce p50, ms", AtMost(5.0)),
        ("acks=1: produce p95, ms", AtMost(10.0)),
        ("acks=all: produce p95, ms", AtMost(25.0)),
        ("acks=all: produce p99, ms", AtMost(50.0)),
        ("acks=all: end to end p95, ms", AtMost(10.0)),
        ("follower lag p95, ms", AtMost(20.0)),
    ]),
    part(Floors, "floor-memory", Starts(floors::footprint)).within(&[
        ("idle: CPU, % of a core", AtMost(5.0)),
        ("resident with the first GB, MB", AtMost(50.0)),
        ("for each further GB, MB", AtMost(1.0)),
    ]),
    part(Floors, "floor-partitions", Starts(floors::partitions)).within(&[
        ("topics", AtLeast(1_000.0)),
        ("partitions", AtLeast(10_000.0)),
        ("idle: resident beyond the base, MB", AtMost(64.0)),
        ("idle: CPU, % of a core", AtMost(5.0)),
    ]),

    part(Features, "idle", Starts(sized::idle)),
    part(Features, "state", Starts(state::measure)),
    part(Features, "state-scaling", Starts(scaling::measure)),
    part(Features, "undo", Starts(scaling::undo)),
    part(Features, "undo-live", Starts(undo::live)),
    part(Features, "http", Starts(http::measure)),
    part(Features, "schemas", Starts(schemas::measure)),
    part(Features, "backup", Starts(backup::measure)),
    part(Features, "move", Starts(moving::measure)),
    part(Features, "restore", Starts(restore::measure)),
    part(Features, "tier", Starts(tier::measure)),
    part(Features, "requests", Starts(requests::measure)),
    part(Features, "tables", Starts(tables::measure)),
    part(Features, "fleet", Starts(fleet::measure)),
    part(Features, "cores", Starts(scale::cores::measure)),
    part(Features, "growth", Starts(scale::growth::measure)),
    part(Features, "views", Starts(views::measure)),
];

#[test]
fn each_part_and_group_has_a_description() {
    let ids = PARTS.iter().map(|part| part.id);
    for id in ids.chain(Group::ALL.map(Group::name)) {
        assert!(!description(id).1.is_empty(), "{id}");
    }
}
