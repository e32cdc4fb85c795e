//! What the simulator's thread and the operator's threads share. Only one of them runs at a time,
//! and none may hold one of these locks while it waits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ottla_replica::clock::Clock as _;
use ottla_store::fake::{Fake, Objects};
use ottla_store::{Operation, Request};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::defects;
use super::mishaps::Order;
use super::oracle::{Archive, Oracle, Side};
use super::scenario::Scenario;
use crate::clock::SimClock;
use crate::cluster::Defect;
use crate::cluster::states::Counts;
use crate::model::Violation;

/// The deadline of a request to a store. A late request takes effect within twice this time.
pub(super) const STORE_TIMEOUT_MS: u64 = 2_000;
/// The locations of the broker that has other URLs than its peers.
pub(super) const OTHER_ARCHIVE_URL: &str = "/other-archive";
pub(super) const OTHER_TABLES_URL: &str = "/other-tables";

/// The phases of a run, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The operator sets the copies up.
    Setup,
    Faults,
    /// The faults have ended, and the operator finishes the running commands.
    Healed,
    /// The operator waits while a quorum may be recovered.
    Idle,
    Audit,
    Done,
}

pub(super) struct Control {
    phase: Phase,
    /// The cluster to which the producers write.
    pub(super) source: Side,
    /// A producer that is held finishes its batch or its transaction, and begins no other.
    pub(super) holds_producers: bool,
    pub(super) holds_transactions: bool,
    /// For each [`Side`], whether a producer has unfinished work there.
    pub(super) is_writing: [bool; 2],
    /// The number of the operator's running threads.
    pub(super) operators: u32,
    pub(super) restores: u64,
    /// The simulator's thread takes it at its next step.
    pub(super) order: Option<Order>,
    /// The first rule that the operator has found broken.
    pub(super) violation: Option<Violation>,
}

/// The stores of one cluster.
pub(super) struct Stores {
    pub(super) archive: Fake,
    pub(super) tables: Fake,
}

pub(super) struct Shared {
    pub(super) scenario: Scenario,
    pub(super) defect: Option<Defect>,
    pub(super) clock: Arc<SimClock>,
    stores: [Stores; 2],
    pub(super) other_stores: Stores,
    vault: Fake,
    /// The archives lock it too, so it must not be locked during a call of a store.
    pub(super) oracle: Arc<Mutex<Oracle>>,
    pub(super) control: Mutex<Control>,
    pub(super) history: Mutex<Vec<String>>,
    pub(super) counts: Mutex<Counts>,
}

pub(super) fn archive_url(side: Side) -> String {
    format!("/{side}-archive")
}

pub(super) fn tables_url(side: Side) -> String {
    format!("/{side}-tables")
}

impl Shared {
    pub(super) fn new(scenario: Scenario, defect: Option<Defect>, rng: &mut StdRng) -> Shared {
        let clock = Arc::new(SimClock::default());
        let mut oracle = Oracle::new(&scenario.topics);
        oracle.events.keep_ms = scenario.keep_ms;
        let mut store = |url: &str| {
            let clock = Arc::clone(&clock);
            let timeout = Duration::from_millis(STORE_TIMEOUT_MS);
            Fake::new(url, rng.random(), timeout, move || clock.elapsed())
        };
        let stores = [Side::East, Side::West].map(|side| Stores {
            archive: store(&archive_url(side)),
            tables: store(&tables_url(side)),
        });
        let other_stores = Stores {
            archive: store(OTHER_ARCHIVE_URL),
            tables: store(OTHER_TABLES_URL),
        };
        let vault = store("/vault");
        let shared = Shared {
            scenario,
            defect,
            clock,
            stores,
            other_stores,
            vault,
            oracle: Arc::new(Mutex::new(oracle)),
            control: Mutex::new(Control {
                phase: Phase::Setup,
                source: Side::East,
                holds_producers: true,
                holds_transactions: false,
                is_writing: [false; 2],
                operators: 0,
                restores: 0,
                order: None,
                violation: None,
            }),
            history: Mutex::default(),
            counts: Mutex::default(),
        };
        shared.watch(Archive::Vault);
        for side in [Side::East, Side::West] {
            shared.watch(Archive::Of(side));
            let apply = move |objects: &mut Objects, request: &Request| {
                defects::apply_to_tables(defect, objects, request)
            };
            shared.stores(side).tables.lock().apply = Box::new(apply);
        }
        shared
    }

    /// Makes an archive show the oracle each manifest that is written to it.
    fn watch(&self, archive: Archive) {
        let oracle = Arc::clone(&self.oracle);
        let clock = Arc::clone(&self.clock);
        let defect = self.defect;
        // The branches after a mishap may be a clone's, or have other topics of the same names.
        let has_own_branches = self.scenario.mishap.is_none();
        let apply = move |objects: &mut Objects, request: &Request| {
            let path = &request.path;
            let is_of_branch = path.starts_with("branches/") && path.contains("/manifests/");
            if let Operation::Put(chunks) = &request.operation
                && (path.starts_with("manifests/") || (has_own_branches && is_of_branch))
            {
                let json = chunks.concat();
                oracle.lock().note_manifest(archive, &json, clock.wall_ms());
            }
            defects::apply_to_archive(defect, objects, request)
        };
        self.archive(archive).lock().apply = Box::new(apply);
    }

    pub(super) fn stores(&self, side: Side) -> &Stores {
        &self.stores[side as usize]
    }

    pub(super) fn archive(&self, archive: Archive) -> &Fake {
        match archive {
            Archive::Of(side) => &self.stores(side).archive,
            Archive::Vault => &self.vault,
        }
    }

    pub(super) fn all_stores(&self) -> impl Iterator<Item = &Fake> {
        let pairs = self.stores.iter().chain([&self.other_stores]);
        let stores = pairs.flat_map(|stores| [&stores.archive, &stores.tables]);
        stores.chain([&self.vault])
    }

    pub(super) fn step_stores(&self) {
        self.all_stores().for_each(Fake::step);
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.wall_ms()
    }

    pub(super) fn phase(&self) -> Phase {
        self.control.lock().phase
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.note(format!("the phase {phase:?} begins"));
        self.control.lock().phase = phase;
    }

    /// Adds a line to the history. Its time is the last digits of the wall clock's, which the
    /// records and the backups have.
    pub(super) fn note(&self, what: impl fmt::Display) {
        let ms = self.clock.elapsed().as_millis();
        tracing::debug!("{ms} ms: {what}");
        self.history.lock().push(format!("{ms} ms: {what}"));
    }

    pub(super) fn count(&self, what: &'static str, count: u64) {
        *self.counts.lock().entry(what).or_default() += count;
    }
}
