//! The job that checks who owns the archive or the store of the tables.
//!
//! The protocol is in [`ottla_store::owner`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_archive::archiver::prepare_location;
use ottla_broker::broker::Broker;
use ottla_client::error::{Outcome, Reason};
use ottla_config::Config;
use ottla_controller::version::Level;
use ottla_controller::{MetadataImage, Service};
use ottla_platform::{now, random_bytes};
use ottla_protocol::health;
use ottla_protocol::owner::{OWNERSHIP, TAKE_OVER};
use ottla_protocol::types::{BrokerId, Offset, TopicId};
use ottla_service::{
    Board, Context, CopyKind, Failure, FailureKind, Job, JobHandle, Lane, Next, Reporter,
    pick_owner,
};
use ottla_store::owner::{Checker, Dispute, Markers, Metadata, Ownership, Role};
use ottla_store::{Marker, MarkerKind, Store, Threads};

use crate::local_broker::LocalBroker;
use crate::recovery::Recovery;
use crate::standing::{stored, swap};

/// How often the job looks at the metadata. It is also the shortest period.
const TICK: Duration = Duration::from_millis(100);
/// A period costs one read, and a cluster that starts waits for two periods.
const ARCHIVE_PERIOD_MAX: Duration = Duration::from_secs(10);
const TABLES_PERIOD_MAX: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

pub(crate) fn start(
    store: &Store,
    kind: MarkerKind,
    local: &Arc<LocalBroker>,
    board: &Board,
) -> JobHandle {
    // Another job has the same duty, so that an outage of the store is reported once.
    let (copy, duty) = match kind {
        MarkerKind::Archive => (CopyKind::Backup, "reaching the archive"),
        MarkerKind::Tables => (CopyKind::Table, "checking the tables' store"),
    };
    let job = OwnerJob {
        metadata: BrokerMetadata {
            local: Arc::clone(local),
            kind,
        },
        store: store.session("owner", Threads::default()),
        place: place(&local.config),
        checker: None,
        marker_id: None,
        commit_interval: None,
        board: board.clone(),
        copy,
        dispute: None,
        remark: None,
        moved: None,
        recovery: (kind == MarkerKind::Archive).then(Recovery::default),
    };
    Lane::new("owner", 1).start(board.reporter(copy, duty, ""), job)
}

/// Returns a hash of the host and the log directories, which is the same in every release.
fn place(config: &Config) -> u32 {
    let mut text = ottla_os::hostname() + "\n";
    text.extend(
        config
            .advertised_listeners
            .iter()
            .map(|it| it.host.as_str()),
    );
    text.extend(config.log_dirs.iter().map(|dir| dir.to_string_lossy()));
    let add = |hash: u32, byte: u8| hash.wrapping_mul(31).wrapping_add(u32::from(byte));
    text.bytes().fold(0, add)
}

struct BrokerMetadata {
    local: Arc<LocalBroker>,
    kind: MarkerKind,
}

impl BrokerMetadata {
    fn get(&self, key: &str) -> Option<Arc<str>> {
        stored(&self.local.get()?.metadata.image(), self.kind, key)
    }
}

impl Metadata for BrokerMetadata {
    fn ownership(&self) -> Ownership {
        Ownership::decode(&self.get(OWNERSHIP).unwrap_or_default())
    }

    fn swap(&self, new: &Ownership) -> bool {
        let expected = self.get(OWNERSHIP);
        let version = Ownership::decode(expected.as_deref().unwrap_or_default()).version;
        version + 1 == new.version
            && swap(&self.local, self.kind, OWNERSHIP, expected, &new.encode())
    }

    fn take_over_request(&self) -> Option<u32> {
        self.get(TAKE_OVER)?.parse().ok()
    }
}

struct OwnerJob {
    metadata: BrokerMetadata,
    store: Store,
    place: u32,
    checker: Option<Checker>,
    marker_id: Option<String>,
    /// The shortest commit interval of all tables, with the offset of the metadata that gives it.
    commit_interval: Option<(Offset, Option<Duration>)>,
    board: Board,
    copy: CopyKind,
    dispute: Option<(Dispute, Reporter)>,
    remark: Option<Reporter>,
    moved: Option<Reporter>,
    recovery: Option<Recovery>,
}

/// What a step needs from the broker. A step that waits for the store must not hold the broker.
struct Situation {
    node_id: BrokerId,
    cluster_id: Arc<str>,
    able: Vec<BrokerId>,
    marker_id: Option<String>,
    period: Duration,
}

impl OwnerJob {
    /// Returns `None` while the store needs no owner, or the broker has not joined its cluster.
    fn situation(&mut self) -> Option<Situation> {
        let broker = self.metadata.local.get()?;
        let image = broker.metadata.image();
        if Level::of(&image) < Level::OWNERS
            || broker.replicas.opening.load(Ordering::Acquire)
            || !image.brokers.is_alive(broker.node_id)
        {
            return None;
        }
        let config = broker.live_config();
        let (service, marker_id, period) = match self.metadata.kind {
            MarkerKind::Archive => {
                let mut period = ARCHIVE_PERIOD_MAX.min(config.archive.interval / 10);
                if config.has_tier() {
                    period = period.min(config.tier.task_interval / 3);
                }
                (Service::Archive, &config.archive.id, period)
            }
            MarkerKind::Tables => {
                let period = match self.commit_interval(&broker, &image) {
                    Some(interval) => TABLES_PERIOD_MAX.min(interval / 10),
                    // A take-over must also work before the first table, and after the last.
                    None if self.is_take_over_due() => TABLES_PERIOD_MAX,
                    None => return None,
                };
                (Service::Tables, &config.table.id, period)
            }
        };
        Some(Situation {
            node_id: broker.node_id,
            cluster_id: Arc::clone(&image.cluster_id),
            able: image.able_brokers(service),
            marker_id: marker_id.clone(),
            period: period.max(TICK),
        })
    }

    fn is_take_over_due(&self) -> bool {
        let state = self.metadata.ownership();
        let is_requested = self.metadata.take_over_request().is_some();
        state.awaits_take_over() || state.role == Role::Undecided && is_requested
    }

    fn commit_interval(&mut self, broker: &Broker, image: &MetadataImage) -> Option<Duration> {
        let known = self.commit_interval.filter(|(at, _)| *at == image.applied);
        let find = || {
            (
                image.applied,
                crate::tables::shortest_interval(broker, image),
            )
        };
        self.commit_interval.insert(known.unwrap_or_else(find)).1
    }

    /// A deleted topic counts until it is purged.
    fn has_topic(&self, id: TopicId) -> bool {
        let broker = self.metadata.local.get();
        broker.is_some_and(|broker| broker.metadata.image().topics.by_id(id).is_some())
    }

    /// Verifies the location, or prepares it if the cluster has no marker yet.
    fn markers(&self) -> Outcome<Option<Markers>> {
        let store = &self.store;
        Ok(Some(match (self.metadata.kind, &self.marker_id) {
            (MarkerKind::Archive, Some(id)) => {
                Marker::archive(id).check(store)?;
                Markers::Ours
            }
            (MarkerKind::Tables, Some(id)) => {
                Marker::tables(id).check(store)?;
                Markers::Ours
            }
            (MarkerKind::Archive, None) => match crate::archive::view(&self.metadata.local) {
                Some(view) => prepare_location(store, &view, |id| self.has_topic(id))?,
                None => return Ok(None),
            },
            (MarkerKind::Tables, None) => {
                store.prepare()?;
                Markers::None
            }
        }))
    }

    fn work(&mut self, checker: &mut Checker, situation: Situation) -> Outcome<Next> {
        let Situation { able, period, .. } = situation;
        let again = Next::Idle(period.min(RETRY_DELAY_MAX));
        if !checker.register(&self.metadata, self.place) {
            return Ok(again);
        }
        let state = self.metadata.ownership();
        self.report(&state);
        // A broker that has been running keeps the work, so a rolling restart causes no wait.
        let is_admitted = |id: &BrokerId| state.members.get(&id.0).is_some_and(|it| it.is_admitted);
        let admitted = able.iter().copied().filter(is_admitted).min();
        if pick_owner(admitted, &able).is_some_and(|id| id != situation.node_id) {
            checker.reset();
            return Ok(Next::Succeeded(TICK));
        }
        if self.marker_id != situation.marker_id {
            // The operator has reset the id, so the location may be another one.
            if situation.marker_id.is_none() {
                checker.reset();
            }
            self.marker_id = situation.marker_id;
        }
        if !checker.is_due(&self.metadata, period)? {
            return Ok(Next::Succeeded(TICK));
        }
        let Some(markers) = self.markers()? else {
            return Ok(again);
        };
        Ok(match checker.check(&self.metadata, markers, period)? {
            true => Next::Succeeded(TICK),
            false => again,
        })
    }

    fn report(&mut self, state: &Ownership) {
        let url = self.store.url();
        let report = |kind: health::Kind, cause: String| {
            let reporter = self.board.reporter(self.copy, "checking the owner", "");
            let failure = Failure {
                kind: FailureKind::Permanent,
                id: kind.id,
                cause,
                hint: None,
            };
            reporter.failed(failure, now());
            reporter
        };
        let ignores = state.ignores_conditional_writes;
        if ignores != self.remark.is_some() {
            let cause = || format!("{url} does not enforce conditional writes");
            self.remark = ignores.then(|| report(health::STORE_IGNORES_CONDITIONS, cause()));
        }
        let has_moved = state.moved_until_ms != 0 && state.dispute().is_none();
        if has_moved != self.moved.is_some() {
            let cause = || format!("deletions from {url} wait, because the cluster has moved");
            self.moved = has_moved.then(|| report(health::STORE_DELETIONS_WAIT, cause()));
        }
        if state.dispute() != self.dispute.as_ref().map(|(dispute, _)| *dispute) {
            self.dispute = state.dispute().map(|dispute| {
                let (kind, what) = match dispute {
                    Dispute::Stranger if self.copy == CopyKind::Backup => {
                        (health::STORE_NOT_OWNED, "is the archive of another cluster")
                    }
                    Dispute::Stranger => (health::STORE_NOT_OWNED, "belongs to another cluster"),
                    Dispute::Conflict => (
                        health::STORE_CONFLICT,
                        "has writes that this cluster does not know",
                    ),
                };
                (dispute, report(kind, format!("{url} {what}")))
            });
        }
    }
}

impl Job for OwnerJob {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let Some(situation) = self.situation() else {
            if let Some(checker) = &mut self.checker {
                checker.reset();
            }
            self.report(&self.metadata.ownership());
            context.reporter.clear();
            return Ok(Next::Idle(TICK));
        };
        let mut checker = self.checker.take().unwrap_or_else(|| {
            let BrokerMetadata { local, kind } = &self.metadata;
            let run = *local.run.get_or_init(|| u64::from_be_bytes(random_bytes()));
            let (cluster_id, node_id) = (&situation.cluster_id, situation.node_id.0);
            Checker::new(self.store.clone(), *kind, cluster_id, node_id, run)
        });
        let delay = situation.period;
        let result = self.work(&mut checker, situation);
        self.checker = Some(checker);
        if let Some(recovery) = &mut self.recovery {
            recovery.step(&self.metadata.local, result.is_err());
        }
        result.or_else(|error| match error.reason {
            // The copies report a missing marker, with the next step that fits them.
            Reason::ArchiveMarkerMissing | Reason::TableMarkerMissing => {
                context.reporter.clear();
                Ok(Next::Idle(delay.min(RETRY_DELAY_MAX)))
            }
            _ => Err(error.into()),
        })
    }

    fn retry_delay_max(&self) -> Duration {
        RETRY_DELAY_MAX
    }
}
