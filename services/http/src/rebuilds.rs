//! Executes `/state` requests in steps. Each step waits for a permit and occupies a thread only
//! while it runs, so a slow reader holds no thread, and a disconnect cancels the work.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRef, FromRequestParts};
use axum::http::request::Parts;
use futures_util::{StreamExt as _, stream};
use ottla_admin::selection::Selection;
use ottla_client::cluster::Cluster;
use ottla_client::state::Remote;
use ottla_config::memory::{Budget, Memory};
use ottla_security::Principal;
use ottla_state::topic::{ResolvedCut, State};
use ottla_state::{At, Brokers, StateError};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::CONNECTIONS_MAX;
use crate::permits::Permits;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;
use crate::state::{CLIENT_ID, TIMEOUT, run_blocking};

/// The limit on running and waiting requests. Each holds a connection, and half of the connections
/// are left for other routes.
const REQUESTS_MAX: usize = CONNECTIONS_MAX / 2;
/// The size at which a chunk of a streamed body is sent.
pub(crate) const PIECE_BYTES: usize = 256 << 10;
const KEPT_STATES: usize = 16;

/// Each kind of step has its own queue, so that reading a page does not wait behind a scan of a
/// whole log.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Short,
    Key,
    Pass,
}

/// Identifies a paged listing by its user, its key prefix, and its selection if that omits keys.
type Listing = (Option<Principal>, Vec<u8>, Option<Selection>);

#[derive(Default)]
pub(crate) struct Rebuilds {
    requests: Permits<REQUESTS_MAX>,
    short_steps: Permits<4>,
    key_steps: Permits<8>,
    pass_steps: Permits<2>,
    /// Limits concurrent diffs. A diff holds the positions of all changed keys until the client has
    /// read it.
    pub(crate) differences: Permits<4>,
    /// Limits concurrent listings of folds, which hold the results of one pass in the same way.
    pub(crate) folds: Permits<4>,
    /// A cache of the states that are being paged through, most recently used first.
    kept: Mutex<VecDeque<(Listing, State)>>,
}

impl Rebuilds {
    pub(crate) fn new(memory: Memory) -> Rebuilds {
        Rebuilds {
            requests: Permits::for_readers(memory),
            ..Rebuilds::default()
        }
    }
}

/// The execution of one `/state` request.
pub(crate) struct Rebuild {
    pub(crate) rebuilds: Arc<Rebuilds>,
    pub(crate) node: UserSession,
    cluster: Option<Cluster>,
    /// The first step takes this permit, so that an invalid request needs none. A running step
    /// holds a weak reference to it, to detect that the request has been dropped.
    permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl<S: Sync> FromRequestParts<S> for Rebuild
where
    Arc<Rebuilds>: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Answer<Rebuild> {
        Ok(Rebuild {
            node: UserSession::from_request_parts(parts, state).await?,
            cluster: None,
            permit: None,
            rebuilds: Arc::from_ref(state),
        })
    }
}

impl Rebuild {
    /// Admits the request, or fails with status 429 if too many are in progress.
    fn admit(&mut self) -> Answer<&Arc<OwnedSemaphorePermit>> {
        let limit = self.rebuilds.requests.count;
        let busy = || format!("{limit} state requests are in progress");
        let permit = match self.permit.take() {
            Some(permit) => permit,
            None => Arc::new(self.rebuilds.requests.try_take(busy)?),
        };
        Ok(self.permit.insert(permit))
    }

    pub(crate) async fn step<T: Send + 'static>(
        &mut self,
        step: Step,
        work: impl FnOnce(&mut dyn Brokers) -> Result<T, StateError> + Send + 'static,
    ) -> Answer<T> {
        let node = self.node.clone();
        let cluster = self.cluster.take();
        let request = Arc::downgrade(self.admit()?);
        let permits: &Arc<Semaphore> = match step {
            Step::Short => &self.rebuilds.short_steps,
            Step::Key => &self.rebuilds.key_steps,
            Step::Pass => &self.rebuilds.pass_steps,
        };
        let done = run_blocking(permits, move || {
            let mut cluster = cluster.map_or_else(|| node.connect(CLIENT_ID, TIMEOUT), Ok)?;
            let is_wanted = |_, _| request.strong_count() > 0 && node.readiness.is_ready();
            let memory_bytes = node.config.memory.bytes_for(Budget::COMPARISON);
            let outcome = work(
                &mut Remote::new(&mut cluster)
                    .within(memory_bytes)
                    .watched_by(is_wanted),
            );
            node.must_last()?;
            Ok((cluster, outcome?))
        });
        let (cluster, result) = done.await?;
        self.cluster = Some(cluster);
        Ok(result)
    }

    pub(crate) async fn resolve_cut(
        &mut self,
        topic: &str,
        at: At,
        allows_partial: bool,
    ) -> Answer<ResolvedCut> {
        let topic = topic.to_owned();
        let cut = if allows_partial {
            ResolvedCut::partial_at
        } else {
            ResolvedCut::at
        };
        self.step(Step::Short, move |brokers| cut(brokers, &topic, &at))
            .await
    }

    fn listing(&self, prefix: &[u8], selection: &Selection) -> Listing {
        let filtering = (!selection.filter.is_empty()).then(|| selection.clone());
        (self.node.principal(), prefix.to_vec(), filtering)
    }

    /// Caches the state of a paged listing for the request of the next page.
    pub(crate) fn keep(&self, prefix: &[u8], selection: &Selection, state: State) {
        let listing = self.listing(prefix, selection);
        let mut kept = self.rebuilds.kept.lock();
        kept.retain(|(of, known)| (of, &known.cut) != (&listing, &state.cut));
        kept.truncate(KEPT_STATES - 1);
        let mut size_bytes = state.size_bytes();
        kept.retain(|(_, known)| {
            size_bytes += known.size_bytes();
            size_bytes <= self.node.config.memory.bytes_for(Budget::CACHE)
        });
        kept.push_front((listing, state));
    }

    pub(crate) fn kept(
        &self,
        cut: &ResolvedCut,
        prefix: &[u8],
        selection: &Selection,
    ) -> Option<State> {
        let listing = self.listing(prefix, selection);
        let kept = self.rebuilds.kept.lock();
        let found = kept
            .iter()
            .find(|(of, state)| *of == listing && state.cut == *cut);
        found.map(|(_, state)| state.clone())
    }

    pub(crate) async fn state(&mut self, cut: &ResolvedCut, prefix: &[u8]) -> Answer<State> {
        if let Some(state) = self.kept(cut, prefix, &Selection::default()) {
            return Ok(state);
        }
        let cut = cut.clone();
        let prefix = prefix.to_vec();
        self.step(Step::Pass, move |brokers| cut.state(brokers, &prefix))
            .await
    }

    /// Streams the output of `fill`, chunk by chunk, until it writes nothing. On failure, a last
    /// line with `error` is sent and the connection is aborted, so that no client mistakes the body
    /// for complete.
    pub(crate) fn lines(
        self,
        fill: impl FnMut(&mut dyn Brokers, &mut Vec<u8>) -> Result<(), StateError> + Send + 'static,
    ) -> Body {
        self.lines_in(Step::Short, fill)
    }

    /// Like [`Rebuild::lines`], with each chunk as a step of this kind.
    pub(crate) fn lines_in(
        self,
        kind: Step,
        fill: impl FnMut(&mut dyn Brokers, &mut Vec<u8>) -> Result<(), StateError> + Send + 'static,
    ) -> Body {
        let pieces = stream::try_unfold((self, fill), move |(mut rebuild, mut fill)| async move {
            let step = rebuild.step(kind, move |brokers| {
                let mut piece = Vec::new();
                fill(brokers, &mut piece).map(|()| (piece, fill))
            });
            let (piece, fill) = step.await?;
            Ok((!piece.is_empty()).then_some((piece, (rebuild, fill))))
        });
        let chunks = pieces.flat_map(|piece: Answer<Vec<u8>>| {
            let abort = piece
                .is_err()
                .then(|| Err(io::Error::other("the state stream was aborted")));
            let line = |problem| format!("{}\n", serde_json::json!({"error": problem})).into();
            stream::iter([Ok(piece.unwrap_or_else(line))].into_iter().chain(abort))
        });
        Body::from_stream(chunks.then(async |piece| {
            if piece.is_err() {
                // Wait before aborting, because hyper drops any data that it has not sent yet.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            piece
        }))
    }
}
