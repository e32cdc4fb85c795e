//! The queue of requests from this broker to other brokers, like that of Kafka's
//! `InterBrokerSendThread`. Replica fetchers, the peer protocol (Raft, heartbeats and controller
//! commands) and the services, which are ordinary clients, use their own connections.
//!
//! This module encodes requests, chooses their versions and decodes responses. A transport takes
//! each [`Call`] and sends it: `server/src/inter_broker.rs` over sockets, and the simulator over
//! its simulated network. Nothing is retried here; a caller that gets an error decides whether to
//! retry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_controller::version::Level;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
use ottla_protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResult;
use ottla_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use ottla_protocol::messages::write_txn_markers_response::WritableTxnMarkerResult;
use ottla_protocol::messages::{
    AddPartitionsToTxnRequest, ApiVersionsRequest, DeleteShareGroupStateRequest,
    DescribeLogDirsRequest, InitializeShareGroupStateRequest, ListOffsetsRequest, ProduceRequest,
    ReadShareGroupStateRequest, ReadShareGroupStateSummaryRequest, Request, Response,
    WriteShareGroupStateRequest, WriteTxnMarkersRequest, decode_response, encode_request,
};
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::task::{Executor, Notifier};
use parking_lot::Mutex;

/// The API key, the feature level from which the row applies, and the version that brokers send.
/// The last row that the finalised level allows is used, so every node understands the request.
const VERSIONS: &[(i16, Level, i16)] = &[
    (ProduceRequest::KEY, Level::BASE, 9),
    (ListOffsetsRequest::KEY, Level::BASE, 6),
    (AddPartitionsToTxnRequest::KEY, Level::BASE, 5),
    (WriteTxnMarkersRequest::KEY, Level::BASE, 1),
    (DescribeLogDirsRequest::KEY, Level::BASE, 5),
    (ApiVersionsRequest::KEY, Level::BASE, 5),
    // These are sent only for share groups, which need `Level::GROUP_TYPES`.
    (InitializeShareGroupStateRequest::KEY, Level::BASE, 0),
    (ReadShareGroupStateRequest::KEY, Level::BASE, 0),
    (WriteShareGroupStateRequest::KEY, Level::BASE, 1),
    (DeleteShareGroupStateRequest::KEY, Level::BASE, 0),
    (ReadShareGroupStateSummaryRequest::KEY, Level::BASE, 1),
];

/// The purpose of a request. A request never waits behind a request of another channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    AddPartitions,
    Markers,
    State,
    Lag,
    Views,
    Audit,
    /// The requests that decide where work goes: surveys of disks, and probes of addresses.
    Balancer,
    ShareState,
    DeadLetters,
}

impl Channel {
    /// The client id of the requests that broker `from` sends on this channel.
    pub fn client_id(self, from: BrokerId) -> String {
        format!("broker-{from}-{self:?}").to_lowercase()
    }

    /// How many requests may be in flight to one broker. State queries are long polls, so they
    /// must not wait for each other. Share groups should not wait for each other's commits.
    pub fn in_flight_max(self) -> usize {
        match self {
            Channel::State => 64,
            Channel::ShareState | Channel::DeadLetters => 4,
            _ => 1,
        }
    }

    /// The time after which a request fails, counted from when it is queued.
    pub fn timeout(self) -> Duration {
        Duration::from_secs(match self {
            // The other broker responds only after its log has committed the change.
            Channel::AddPartitions | Channel::Markers => 10,
            Channel::Audit | Channel::Balancer | Channel::ShareState | Channel::DeadLetters => 5,
            Channel::State | Channel::Lag => 2,
            Channel::Views => 1,
        })
    }
}

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SendError(pub String);

type Callback<T, E> = Box<dyn FnOnce(Result<T, E>) + Send>;

/// One encoded request. If it is dropped without a response, its sender gets an error.
pub struct Call {
    pub to: BrokerId,
    pub channel: Channel,
    pub deadline: Instant,
    /// The request with its header and length.
    pub frame: Bytes,
    /// The request needs a new connection, which must not be kept: it may lead to another node.
    pub is_probe: bool,
    callback: Option<Callback<Bytes, SendError>>,
}

impl Call {
    /// Passes the response frame, without its length, to the sender.
    pub fn complete(mut self, response: Result<Bytes, SendError>) {
        if let Some(callback) = self.callback.take() {
            callback(response);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(SendError("the request was dropped".to_owned())));
        }
    }
}

/// The entries that wait for each broker. All entries for one broker are sent as one request.
type Batches<T, R> = BTreeMap<BrokerId, (Vec<T>, Vec<Callback<R, ErrorCode>>)>;

/// The queue of outgoing inter-broker requests; see the module documentation.
pub struct InterBroker {
    pub(crate) node_id: BrokerId,
    clock: Arc<dyn Clock>,
    metadata: Arc<MetadataCache>,
    calls: Mutex<VecDeque<Call>>,
    add_partitions: Mutex<Batches<AddPartitionsToTxnTransaction, AddPartitionsToTxnResult>>,
    markers: Mutex<Batches<WritableTxnMarker, WritableTxnMarkerResult>>,
    /// Wakes the transport.
    pub notifier: Arc<Notifier>,
}

impl InterBroker {
    pub(crate) fn new(
        node_id: BrokerId,
        clock: Arc<dyn Clock>,
        metadata: Arc<MetadataCache>,
    ) -> InterBroker {
        InterBroker {
            node_id,
            clock,
            metadata,
            calls: Mutex::default(),
            add_partitions: Mutex::default(),
            markers: Mutex::default(),
            notifier: Arc::default(),
        }
    }

    /// Queues a request. The callback runs on a thread of the transport and must not block.
    pub(crate) fn send<R: Request<Response: Response>>(
        &self,
        to: BrokerId,
        channel: Channel,
        request: &R,
        callback: impl FnOnce(Result<R::Response, SendError>) + Send + 'static,
    ) {
        let call = self.encode(to, channel, request, callback);
        self.calls.lock().push_back(call);
        self.notifier.notify();
    }

    /// Sends a request and blocks until it has a response. Do not call it on a network thread.
    pub fn call<R: Request<Response: Response + Send + 'static>>(
        &self,
        to: BrokerId,
        channel: Channel,
        request: &R,
        executor: &dyn Executor,
    ) -> Result<R::Response, SendError> {
        let (sender, receiver) = mpsc::channel();
        let completed = Arc::new(Notifier::default());
        let notifier = Arc::clone(&completed);
        self.send(to, channel, request, move |response| {
            // Sending fails only if the caller has already timed out.
            let _ = sender.send(response);
            notifier.notify();
        });
        executor.wait(&completed, executor.now() + channel.timeout());
        let timed_out = |_| SendError("the request timed out".to_owned());
        receiver.try_recv().map_err(timed_out)?
    }

    /// Asks the transaction coordinator on broker `to` to add or verify partitions.
    pub(crate) fn add_partitions_to_txn(
        &self,
        to: BrokerId,
        transaction: AddPartitionsToTxnTransaction,
        callback: Callback<AddPartitionsToTxnResult, ErrorCode>,
    ) {
        let mut batches = self.add_partitions.lock();
        batches
            .entry(to)
            .or_default()
            .extend([(transaction, callback)]);
        self.notifier.notify();
    }

    /// Asks the partition leader on broker `to` to write a transaction marker.
    pub(crate) fn write_txn_marker(
        &self,
        to: BrokerId,
        marker: WritableTxnMarker,
        callback: Callback<WritableTxnMarkerResult, ErrorCode>,
    ) {
        let mut batches = self.markers.lock();
        batches.entry(to).or_default().extend([(marker, callback)]);
        self.notifier.notify();
    }

    /// Takes the next request for a broker and channel that `is_ready` accepts.
    pub fn take(&self, is_ready: impl Fn(BrokerId, Channel) -> bool) -> Option<Call> {
        let channel = Channel::AddPartitions;
        let batch = self
            .add_partitions
            .lock()
            .extract_if(.., |to, _| is_ready(*to, channel))
            .next();
        if let Some((to, (transactions, callbacks))) = batch {
            let request = AddPartitionsToTxnRequest::default().with_transactions(transactions);
            return Some(self.encode(to, channel, &request, |response| {
                complete_batch(callbacks, response.map(|it| it.results_by_transaction));
            }));
        }
        let channel = Channel::Markers;
        let batch = self
            .markers
            .lock()
            .extract_if(.., |to, _| is_ready(*to, channel))
            .next();
        if let Some((to, (markers, callbacks))) = batch {
            let request = WriteTxnMarkersRequest::default().with_markers(markers);
            return Some(self.encode(to, channel, &request, |response| {
                complete_batch(callbacks, response.map(|it| it.markers));
            }));
        }
        let mut calls = self.calls.lock();
        let index = calls
            .iter()
            .position(|call| is_ready(call.to, call.channel))?;
        calls.remove(index)
    }

    fn encode<R: Request<Response: Response>>(
        &self,
        to: BrokerId,
        channel: Channel,
        request: &R,
        callback: impl FnOnce(Result<R::Response, SendError>) + Send + 'static,
    ) -> Call {
        let level = Level::of(&self.metadata.image());
        let row = VERSIONS
            .iter()
            .rfind(|(key, from, _)| *key == R::KEY && *from <= level);
        let (.., version) = *row.expect("every request between brokers has a row in VERSIONS");
        // A connection has one request in flight, so the correlation id is not needed.
        let frame = encode_request(0, &channel.client_id(self.node_id), version, request);
        let decode = move |frame| match decode_response(frame, version) {
            Ok((_, response)) => Ok(response),
            Err(error) => Err(SendError(error.to_string())),
        };
        Call {
            to,
            channel,
            deadline: self.clock.now() + channel.timeout(),
            frame: frame
                .expect("an inter-broker request can be encoded in the version listed in VERSIONS"),
            is_probe: R::KEY == ApiVersionsRequest::KEY,
            callback: Some(Box::new(move |frame| callback(frame.and_then(decode)))),
        }
    }
}

/// Passes each result of a batch to its sender. A missing result becomes a retriable error.
fn complete_batch<R>(callbacks: Vec<Callback<R, ErrorCode>>, results: Result<Vec<R>, SendError>) {
    let mut results = results.unwrap_or_default().into_iter();
    for callback in callbacks {
        callback(results.next().ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    }
}
