//! The registry of connected clients: how each Kafka connection has identified itself, and its
//! request and byte counts.
//!
//! A [`Client`] is written only by its own connection, so its counters need neither a lock nor an
//! atomic read-modify-write. The registry is locked only when a connection opens or closes, and
//! while it is being copied.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use ottla_config::ListenerName;
use ottla_security::{Identity, Principal, Secret};
use parking_lot::Mutex;
use serde::Serialize;

use crate::request::known_clients;

/// The maximum stored length of a string chosen by a client.
const TEXT_BYTES_MAX: usize = 256;
/// The maximum number of software name and version pairs used as metric labels. Rarer pairs are
/// counted as `other`.
const SOFTWARE_MAX: usize = 32;

/// A report on one open connection. The client id, software and version are as claimed by the
/// client, and empty if it sent none.
#[derive(Clone, Debug, Serialize)]
pub struct ClientReport {
    pub connection: u64,
    pub address: String,
    pub listener: String,
    pub client_id: String,
    pub software: String,
    pub version: String,
    /// The wall-clock time at which the client connected.
    pub connected_ms: i64,
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// The metrics that the client last pushed (KIP-714).
    pub metrics: Vec<ClientMetric>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ClientMetric {
    pub name: String,
    pub value: f64,
}

impl ClientMetric {
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<ClientMetric>() + self.name.len()
    }
}

/// The list of open connections.
#[derive(Default)]
pub struct Clients {
    /// The limit on the pushed metrics of all clients together.
    metrics_bytes_max: usize,
    next_number: AtomicU64,
    metrics_bytes: Mutex<usize>,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
}

impl Clients {
    pub(crate) fn new(metrics_bytes_max: usize) -> Clients {
        Clients {
            metrics_bytes_max,
            ..Clients::default()
        }
    }

    pub(crate) fn enter(
        &self,
        peer: SocketAddr,
        listener: ListenerName,
        now_ms: i64,
    ) -> Arc<Client> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let client = Arc::new(Client::new(number, peer, listener, now_ms));
        self.open
            .lock()
            .insert(client.connection, Arc::clone(&client));
        client
    }

    pub(crate) fn leave(&self, client: &Client) {
        self.open.lock().remove(&client.connection);
        self.keep_metrics(client, Vec::new());
    }

    /// Replaces the client's previously pushed metrics. Stores none if the global size limit would
    /// be exceeded.
    pub(crate) fn keep_metrics(&self, client: &Client, metrics: Vec<ClientMetric>) {
        let size = |all: &[ClientMetric]| all.iter().map(ClientMetric::size_bytes).sum::<usize>();
        let (mut kept, mut used) = (client.metrics.lock(), self.metrics_bytes.lock());
        *used -= size(&std::mem::take(&mut *kept));
        if *used + size(&metrics) <= self.metrics_bytes_max {
            *used += size(&metrics);
            *kept = metrics;
        }
    }

    /// Counts the connections by client software name and version.
    pub(super) fn by_software(&self) -> BTreeMap<(String, String), usize> {
        let open = self.all();
        let mut all: Vec<_> = open.iter().map(|client| client.software()).collect();
        all.sort_unstable();
        let mut alike: Vec<_> = all.chunk_by(PartialEq::eq).collect();
        alike.sort_by_key(|same| std::cmp::Reverse(same.len()));
        let mut counts = BTreeMap::new();
        for (rank, same) in alike.into_iter().enumerate() {
            let (name, version) = match same[0] {
                _ if rank >= SOFTWARE_MAX => ("other", ""),
                ("", _) => ("unknown", ""),
                named => named,
            };
            *counts.entry((name.into(), version.into())).or_default() += same.len();
        }
        counts
    }

    /// Returns this broker's open connections, oldest first.
    pub fn reports(&self) -> Vec<ClientReport> {
        self.all().iter().map(|client| client.report()).collect()
    }

    fn all(&self) -> Vec<Arc<Client>> {
        self.open.lock().values().cloned().collect()
    }
}

/// The client of one connection.
pub struct Client {
    /// The connection id. Later connections have larger ids.
    pub connection: u64,
    pub peer: SocketAddr,
    pub listener: ListenerName,
    /// Anonymous until a TLS certificate or a SASL login sets it.
    identity: ArcSwap<Identity>,
    /// The HTTP user on whose behalf this connection acts. Once it is set, no later login restores
    /// the broker's own rights.
    speaks_for: OnceLock<Arc<Identity>>,
    /// What the connection has sent to prove that it is a broker's own.
    broker_proof: OnceLock<Arc<Secret>>,
    connected_ms: i64,
    /// The first client id that the client sent.
    client_id: OnceLock<String>,
    /// The client's software name and version.
    software: OnceLock<(String, String)>,
    is_known: AtomicBool,
    /// The last time that a Produce request from this client targeted a partition that this broker
    /// did not serve.
    turned_away: Mutex<Option<Instant>>,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    metrics: Mutex<Vec<ClientMetric>>,
}

impl Client {
    pub fn identity(&self) -> Arc<Identity> {
        let user = self.speaks_for.get().cloned();
        user.unwrap_or_else(|| self.identity.load_full())
    }

    /// Returns who has logged in, even if the connection acts for another user.
    pub(crate) fn own_identity(&self) -> Arc<Identity> {
        self.identity.load_full()
    }

    pub(crate) fn acts_for_another(&self) -> bool {
        self.speaks_for.get().is_some()
    }

    pub(crate) fn broker_proof(&self) -> Option<&Arc<Secret>> {
        self.broker_proof.get()
    }

    pub(crate) fn note_broker_proof(&self, proof: Secret) {
        self.broker_proof.get_or_init(|| Arc::new(proof));
    }

    pub(crate) fn note_turned_away(&self, now: Instant) {
        *self.turned_away.lock() = Some(now);
    }

    /// Whether a Produce request from this client was rejected for a partition not served here so
    /// recently that requests sent before the client saw the rejection may still arrive.
    pub(crate) fn was_just_turned_away(&self, now: Instant) -> bool {
        let at = *self.turned_away.lock();
        at.is_some_and(|at| now.saturating_duration_since(at) < Duration::from_secs(1))
    }

    /// Makes the connection act on behalf of `user`. Returns false if it already acts for a user.
    pub(crate) fn speak_for(&self, user: Identity) -> bool {
        self.speaks_for.set(Arc::new(user)).is_ok()
    }

    pub fn set_identity(&self, identity: Identity) {
        self.identity.store(Arc::new(identity));
    }

    pub(crate) fn new(
        connection: u64,
        peer: SocketAddr,
        listener: ListenerName,
        connected_ms: i64,
    ) -> Client {
        Client {
            speaks_for: OnceLock::new(),
            broker_proof: OnceLock::new(),
            identity: ArcSwap::from_pointee(Identity::new(Principal::anonymous(), peer.ip())),
            connection,
            peer,
            listener,
            connected_ms,
            client_id: OnceLock::new(),
            software: OnceLock::new(),
            is_known: AtomicBool::new(false),
            turned_away: Mutex::default(),
            requests: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            metrics: Mutex::default(),
        }
    }

    /// Counts a request and returns the total number of requests so far.
    pub(crate) fn note_request(&self, bytes: usize) -> u64 {
        add(&self.requests, 1);
        add(&self.received_bytes, bytes);
        self.requests.load(Ordering::Relaxed)
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        add(&self.sent_bytes, bytes);
    }

    pub(crate) fn note_client_id(&self, client_id: &str) {
        self.client_id.get_or_init(|| bounded(client_id));
    }

    pub(crate) fn note_software(&self, name: &str, version: &str) {
        let is_known = known_clients::is_trusted(name, version);
        self.is_known.store(is_known, Ordering::Relaxed);
        if !name.is_empty() {
            self.software
                .get_or_init(|| (bounded(name), bounded(version)));
        }
    }

    /// Whether the client's software is listed in [`known_clients`].
    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Relaxed)
    }

    pub(crate) fn client_id(&self) -> &str {
        self.client_id.get().map_or("", String::as_str)
    }

    /// Returns the client's software name and version.
    pub(crate) fn software(&self) -> (&str, &str) {
        self.software
            .get()
            .map_or(("", ""), |(name, version)| (name, version))
    }

    fn report(&self) -> ClientReport {
        let (software, version) = self.software();
        ClientReport {
            connection: self.connection,
            address: self.peer.to_string(),
            listener: self.listener.to_string(),
            client_id: self.client_id().to_owned(),
            software: software.to_owned(),
            version: version.to_owned(),
            connected_ms: self.connected_ms,
            requests: self.requests.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            metrics: self.metrics.lock().clone(),
        }
    }
}

/// Increments a counter non-atomically. Correct only for a counter with a single writer.
fn add(counter: &AtomicU64, amount: usize) {
    counter.store(
        counter.load(Ordering::Relaxed) + amount as u64,
        Ordering::Relaxed,
    );
}

fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
