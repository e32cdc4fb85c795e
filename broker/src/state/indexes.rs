//! The key indexes of this broker's replicas. Their store is separate from the group state store,
//! exists only while some topic enables an index, and is deleted if it fails.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;
use ottla_state::Refusal;
use ottla_state_engine::partition::Index;
use ottla_storage::image::{Change, ImageError, StateStore, StateStoreHome};
use parking_lot::{Mutex, RwLock};

use super::{States, with_context};

pub(super) const AFTER_FAILURE: Duration = Duration::from_secs(60);
/// The name of the state store image whose keys list all index images. The list is needed because a
/// topic may be deleted while the broker is down.
const CATALOGUE: &str = "catalogue";

pub(super) struct Indexes {
    home: Option<Arc<dyn StateStoreHome>>,
    /// Lock order: this lock before `open`.
    store: Mutex<Option<Arc<dyn StateStore>>>,
    open: RwLock<BTreeMap<String, Index>>,
    /// The time until which each failed index is paused, because every attempt would reread the log
    /// up to the corrupt data.
    paused_until: Mutex<BTreeMap<String, Instant>>,
}

/// A partition with the partition count of its topic.
pub(super) type Wanted = (Arc<Partition>, i32);

impl Indexes {
    pub(super) fn new(home: Option<Arc<dyn StateStoreHome>>) -> Indexes {
        Indexes {
            home,
            store: Mutex::default(),
            open: RwLock::default(),
            paused_until: Mutex::default(),
        }
    }

    pub(super) fn with<T>(
        &self,
        partition: &Partition,
        work: impl FnOnce(&Index) -> T,
    ) -> Option<T> {
        self.open.read().get(&name(partition)).map(work)
    }

    pub(super) fn close(&self) {
        let mut store = self.store.lock();
        self.open.write().clear();
        *store = None;
    }

    pub(super) fn destroy(&self) {
        self.close();
        if let Some(Err(error)) = self.home.as_deref().map(StateStoreHome::destroy) {
            tracing::warn!(%error, "could not delete the key indexes");
        }
    }

    /// Advances the index of each partition in `wanted` by one step, and deletes all other indexes.
    pub(super) fn follow(
        &self,
        states: &States,
        wanted: &[Wanted],
        watch: super::Watch<'_>,
    ) -> Result<(), Refusal> {
        let Some(home) = &self.home else {
            return Ok(());
        };
        let mut store = self.store.lock();
        let store = match &*store {
            Some(store) => store,
            None => store.insert(home.open_or_replace().map_err(bad)?.0),
        };
        let mut wanted: BTreeMap<_, _> = wanted.iter().map(|one| (name(&one.0), one)).collect();
        if !self.open.read().keys().eq(wanted.keys()) {
            self.open_only(&**store, &wanted)?;
        }
        let mut paused_until = self.paused_until.lock();
        paused_until.retain(|_, until| *until > states.clock.now());
        wanted.retain(|name, _| !paused_until.contains_key(name));
        for (name, (partition, count)) in wanted {
            let follow = |index: &Index| {
                with_context(states, partition, watch, |context| {
                    index.follow(context, *count)
                })
            };
            match self.with(partition, follow) {
                Some(Err(Refusal::NoShortcut)) => {
                    tracing::info!(?partition, "rebuilding the key index from its log");
                    self.open.write().remove(&name);
                    store.remove(&name).map_err(bad)?;
                }
                Some(Err(error @ Refusal::BadIndex(_))) => return Err(error),
                Some(Err(error @ Refusal::Failed(_))) => {
                    tracing::warn!(
                        ?partition,
                        %error,
                        "could not update the key index; it is paused and will lag behind the log"
                    );
                    paused_until.insert(name, states.clock.now() + AFTER_FAILURE);
                }
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    fn open_only(
        &self,
        store: &dyn StateStore,
        wanted: &BTreeMap<String, &Wanted>,
    ) -> Result<(), Refusal> {
        let mut open = self.open.write();
        open.retain(|name, _| wanted.contains_key(name));
        let mut catalogue = store.image(CATALOGUE).map_err(bad)?;
        let mut stored = Vec::new();
        let mut note = |name: &[u8], _: &[u8]| {
            stored.push(String::from_utf8_lossy(name).into_owned());
            ControlFlow::Continue(())
        };
        catalogue.scan(&[], &mut note).map_err(bad)?;
        let mut changes = Vec::new();
        for name in stored.into_iter().filter(|name| !wanted.contains_key(name)) {
            store.remove(&name).map_err(bad)?;
            changes.push(Change::remove(name));
        }
        for name in wanted.keys() {
            if !open.contains_key(name) {
                open.insert(name.clone(), Index::open(store.image(name).map_err(bad)?)?);
                changes.push(Change::put(name.clone(), ""));
            }
        }
        catalogue.write(&changes, Offset::ZERO).map_err(bad)
    }
}

fn name(partition: &Partition) -> String {
    format!("{}-{}", partition.topic_id, partition.index)
}

fn bad(error: ImageError) -> Refusal {
    Refusal::BadIndex(error.to_string())
}
