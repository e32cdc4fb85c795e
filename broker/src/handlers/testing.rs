//! A broker for handler tests. It uses the real core and the controller's real decision logic,
//! without Raft, sockets, threads or files. Requests go through the normal dispatch as encoded
//! frames, so each call also checks that the request is decoded and authorized, and that the
//! response can be encoded in the requested version.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_config::{Config, ListenerName};
use ottla_controller::decide::DiskProblems;
use ottla_controller::raft::ReplicaState;
use ottla_controller::record::{BrokerEpoch, BrokerRegistrationRecord, MetadataRecord};
use ottla_controller::version::{ClusterVersions, Level};
use ottla_controller::{Command, MetadataImage, QuorumState};
use ottla_protocol::frame::Piece;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_protocol::messages::{
    IncrementalAlterConfigsRequest, Request, Response, StrBytes, decode_response, encode_request,
};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::RealClock;
use ottla_replica::purgatory::ConnectionSignal;
use ottla_replica::recovery::{Recovery, RecoveryError};
use ottla_replica::testing::{self, TestReplicas};
use ottla_storage::disk::{MemoryDisk, RecordData};
use ottla_storage::image::MemoryStore;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::api::{Caller, dispatch};
use crate::broker::{Broker, Seams};
use crate::cluster::controller_handle::{ControllerHandle, Done, HistoryCallback};
use crate::cluster::suspects::Suspects;
use crate::observe::clients::Client;
use crate::request::reply::{Answer, Parked, Reply};
use crate::services::Services;
use ottla_replica::lease::Lease;

/// A controller that executes and applies commands immediately on the calling thread.
struct InlineController {
    broker: OnceLock<Weak<Broker>>,
    rng: Mutex<StdRng>,
    silent: AtomicBool,
    disk_problems: Mutex<DiskProblems>,
    suspects: Suspects,
    lease: Arc<Lease>,
}

impl ControllerHandle for InlineController {
    fn submit(&self, command: Command, done: Done) {
        if self.silent.load(Ordering::Relaxed) {
            return;
        }
        let broker = self.broker.get().unwrap().upgrade().unwrap();
        let reply = testing::carry_out(
            &broker.replicas,
            &broker.partition_listener(),
            &command,
            &mut self.rng.lock(),
        );
        done(reply);
    }

    fn quorum(&self) -> QuorumState {
        let voter = |id, end: Option<i64>| ReplicaState {
            directory_id: None,
            admin_addresses: Default::default(),
            id: BrokerId(id),
            log_end_offset: end.map(Offset),
            silent_ms: end.map(|_| 0),
        };
        QuorumState {
            leader: Some(BrokerId(1)),
            leader_epoch: 3,
            high_watermark: Offset(42),
            voters: vec![voter(1, Some(42)), voter(2, None)],
            observers: Vec::new(),
        }
    }

    fn versions(&self) -> Arc<ClusterVersions> {
        Arc::new(ClusterVersions {
            finalized: Level::NEWEST,
            nodes: Vec::new(),
        })
    }

    /// This controller keeps no metadata log.
    fn history(&self, _: HistoryCallback) {}

    fn is_stalled(&self, _: std::time::Instant) -> bool {
        false
    }

    fn unresponsive(&self, _: std::time::Instant) -> std::collections::BTreeSet<BrokerId> {
        std::collections::BTreeSet::new()
    }

    fn peer_disk_problems(&self, _: std::time::Instant) -> DiskProblems {
        self.disk_problems.lock().clone()
    }

    fn suspects(&self) -> &Suspects {
        &self.suspects
    }

    fn lease(&self) -> &Arc<Lease> {
        &self.lease
    }
}

/// A broker for handler tests; see the module documentation.
pub(crate) struct TestBroker {
    pub(crate) broker: Arc<Broker>,
    pub(crate) images: MemoryStore,
    partitions: TestReplicas,
    controller: Arc<InlineController>,
    signal: Arc<ConnectionSignal>,
    /// The id of the connection on which requests arrive.
    pub(crate) connection: AtomicU64,
}

impl Deref for TestBroker {
    type Target = TestReplicas;

    fn deref(&self) -> &TestReplicas {
        &self.partitions
    }
}

impl TestBroker {
    pub(crate) fn new() -> TestBroker {
        TestBroker::with_config(&[])
    }

    pub(crate) fn with_config(pairs: &[(&str, &str)]) -> TestBroker {
        TestBroker::with_disks(1, pairs)
    }

    /// Creates a broker with the log directories `/data`, `/data1`, and so on. The first holds the
    /// metadata log.
    pub(crate) fn with_disks(count: usize, pairs: &[(&str, &str)]) -> TestBroker {
        TestBroker::with_services(count, pairs, Services::default())
    }

    pub(crate) fn with_services(
        count: usize,
        pairs: &[(&str, &str)],
        services: Services,
    ) -> TestBroker {
        let image = Arc::new(MetadataImage::empty());
        let test = TestBroker::on(
            testing::disks(count),
            testing::config(pairs),
            image,
            services,
        );
        test.found_cluster();
        test
    }

    fn on(
        disks: Vec<Arc<MemoryDisk>>,
        config: Arc<Config>,
        image: Arc<MetadataImage>,
        services: Services,
    ) -> TestBroker {
        let controller = Arc::new(InlineController {
            broker: OnceLock::new(),
            rng: Mutex::new(StdRng::seed_from_u64(7)),
            silent: AtomicBool::new(false),
            disk_problems: Mutex::default(),
            suspects: Suspects::default(),
            lease: Arc::default(),
        });
        let images = MemoryStore::new();
        let broker = Broker::new(Seams {
            last_run: ottla_replica::trust::LastRun::default(),
            config,
            clock: Arc::new(RealClock),
            metrics: Arc::default(),
            image,
            controller: controller.clone(),
            log_dirs: testing::log_dirs(&disks),
            partitions: Arc::default(),
            images: Some(Arc::new(images.clone())),
            memory_bytes: 0,
            certificates: Arc::default(),
            services,
            seed: 7,
        });
        controller.broker.set(Arc::downgrade(&broker)).unwrap();
        TestBroker {
            partitions: TestReplicas::around(
                Arc::clone(&broker.replicas),
                broker.partition_listener(),
                disks,
            ),
            broker,
            images,
            controller,
            signal: ConnectionSignal::new(|| {}),
            connection: AtomicU64::new(0),
        }
    }

    /// Starts a broker from the contents of these disks and completes recovery.
    pub(crate) fn recovered(disks: &[Arc<MemoryDisk>], image: Arc<MetadataImage>) -> TestBroker {
        let (test, recovery) = TestBroker::starting(disks, image);
        while recovery.open_next() {}
        recovery.finish();
        test
    }

    /// Like `recovered`, but returns before any log is opened.
    pub(crate) fn starting(
        disks: &[Arc<MemoryDisk>],
        image: Arc<MetadataImage>,
    ) -> (TestBroker, Recovery) {
        TestBroker::try_starting(disks, image).unwrap()
    }

    pub(crate) fn try_starting(
        disks: &[Arc<MemoryDisk>],
        image: Arc<MetadataImage>,
    ) -> Result<(TestBroker, Recovery), RecoveryError> {
        let test = TestBroker::on(
            disks.to_vec(),
            testing::config(&[]),
            Arc::clone(&image),
            Services::default(),
        );
        let recovery = Recovery::begin(
            &test.replicas,
            test.broker.partition_listener(),
            &image,
            Arc::default(),
        )?;
        Ok((test, recovery))
    }

    /// Makes the controller accept commands without ever replying.
    pub(crate) fn silence_controller(&self) {
        self.controller.silent.store(true, Ordering::Relaxed);
    }

    /// Sets a key through IncrementalAlterConfigs.
    pub(crate) fn set_config(&self, kind: i8, name: &str, key: &str, value: &str) {
        let config = AlterableConfig::default()
            .with_name(StrBytes::from_string(key.to_owned()))
            .with_value(Some(StrBytes::from_string(value.to_owned())));
        let resource = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(StrBytes::from_string(name.to_owned()))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response = self.call(1, request);
        assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    }

    /// Returns the registration of another broker, with the endpoints of this one.
    pub(crate) fn registration(&self, id: i32, epoch: i64, fenced: bool) -> MetadataRecord {
        let image = self.image();
        MetadataRecord::BrokerRegistration(BrokerRegistrationRecord {
            broker_id: BrokerId(id),
            broker_epoch: BrokerEpoch(epoch),
            incarnation_id: uuid::Uuid::nil(),
            endpoints: image
                .brokers
                .get(self.broker.node_id)
                .unwrap()
                .endpoints
                .clone(),
            features: Vec::new(),
            rack: None,
            log_dirs: Vec::new(),
            fenced,
        })
    }

    pub(crate) fn set_peer_disk_problems(&self, disk_problems: DiskProblems) {
        *self.controller.disk_problems.lock() = disk_problems;
    }

    /// Sends a request on the client listener and returns the response.
    pub(crate) fn call<R: Request>(&self, version: i16, request: R) -> R::Response
    where
        R::Response: Response,
    {
        self.call_on("PLAINTEXT", version, request)
    }

    pub(crate) fn call_on<R: Request>(
        &self,
        listener: &str,
        version: i16,
        request: R,
    ) -> R::Response
    where
        R::Response: Response,
    {
        let answer = match self.dispatch(listener, version, &request) {
            Reply::Now(answer) => answer,
            Reply::Parked(parked) => self.wait(parked),
            Reply::NoReply => panic!("no reply"),
            Reply::Close(reason) => panic!("closed: {reason:?}"),
        };
        decode::<R>(version, answer)
    }

    /// Runs the flush queue and the transaction coordinator until the parked request completes.
    fn wait(&self, mut parked: Box<dyn Parked<Answer>>) -> Answer {
        loop {
            // Ending a transaction takes several steps.
            for _ in 0..4 {
                while self.broker.replicas.flush.run_one() {}
                self.broker.coordinators.transactions.run_timers(self.now);
            }
            assert!(parked.waiter().fired(), "the request waits for something");
            if let Some(answer) = parked.resume(self.now) {
                return answer;
            }
        }
    }

    /// Sends a request that never makes progress, and returns its response after the timeout.
    pub(crate) fn call_until_timeout<R: Request>(&self, version: i16, request: R) -> R::Response
    where
        R::Response: Response,
    {
        let Reply::Parked(mut parked) = self.dispatch("PLAINTEXT", version, &request) else {
            panic!("the request was answered at once");
        };
        let deadline = parked.deadline().unwrap();
        assert!(deadline > self.now && !parked.waiter().fired());
        assert!(parked.resume(deadline - Duration::from_millis(1)).is_none());
        decode::<R>(version, parked.resume(deadline).unwrap())
    }

    /// Dispatches a request without running any disk work, and returns the immediate reply.
    pub(crate) fn begin<R: Request>(&self, version: i16, request: &R) -> Reply<Answer> {
        self.dispatch("PLAINTEXT", version, request)
    }

    /// Resumes a parked request and returns its response, or `None` if it is not complete yet.
    pub(crate) fn resume<R: Request>(
        &self,
        version: i16,
        parked: &mut dyn Parked<Answer>,
    ) -> Option<R::Response>
    where
        R::Response: Response,
    {
        let fired = parked.waiter().fired();
        let answer = parked.resume(self.now)?;
        assert!(
            fired,
            "the request completed without its waiter being fired"
        );
        Some(decode::<R>(version, answer))
    }

    fn dispatch<R: Request>(&self, listener: &str, version: i16, request: &R) -> Reply<Answer> {
        let frame = encode_request(CORRELATION_ID, "test", version, request).unwrap();
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let listener = ListenerName(Arc::from(listener));
        let connection = self.connection.load(Ordering::Relaxed);
        let caller = Caller {
            broker: &self.broker,
            client: &Client::new(connection, peer, listener, 0),
            signal: &self.signal,
            now: self.now,
        };
        let (api, reply) = dispatch(&caller, BytesMut::from(&frame[4..]), None);
        assert_eq!(api.map(|api| api.key), Some(R::KEY));
        reply.expect("Produce coalescing is not in use")
    }
}

const CORRELATION_ID: i32 = 77;

fn decode<R: Request>(version: i16, answer: Answer) -> R::Response
where
    R::Response: Response,
{
    let bytes = match answer {
        Answer::Bytes(bytes) => bytes,
        Answer::Pieces(pieces) => {
            let pieces = pieces.into_iter().map(|piece| match piece {
                Piece::Bytes(bytes) | Piece::Body(RecordData::Bytes(bytes)) => bytes.to_vec(),
                Piece::Body(RecordData::File(range)) => range.read().unwrap().to_vec(),
            });
            Bytes::from(pieces.collect::<Vec<_>>().concat())
        }
        Answer::Close(reason) => panic!("closed: {reason:?}"),
    };
    let length = i32::from_be_bytes(bytes[..4].try_into().unwrap());
    assert_eq!(usize::try_from(length).unwrap(), bytes.len() - 4);
    let (correlation_id, response) = decode_response(bytes.slice(4..), version).unwrap();
    assert_eq!(correlation_id, CORRELATION_ID);
    response
}
