//! Test support: a replica manager on in-memory disks, driven by the real `decide` on the caller's
//! thread, without Raft, sockets, threads or files. The tests of dependent crates build their
//! fixtures on it.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::Config;
use ottla_controller::command::{CreateTopics, NewTopic, TopicDefaults};
use ottla_controller::decide::{bootstrap, supported_features};
use ottla_controller::record::{
    BrokerEndpoint, BrokerEpoch, BrokerRegistrationRecord, ConfigResource, MetadataRecord,
};
use ottla_controller::{
    BrokerReports, Command, CommandReply, Limits, MetadataDelta, MetadataImage, decide,
};
use ottla_protocol::batch::{BatchBuilder, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::BrokerId;
use ottla_storage::disk::{MemoryDisk, RecordData};
use ottla_storage::layout::DirectoryId;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use uuid::Uuid;

use crate::assignments;
use crate::checkpoints;
use crate::clock::{Clock, RealClock, Times};
use crate::listener::{NameChange, PartitionListener};
use crate::log_dirs::{LogDir, LogDirs};
use crate::manager::{ReplicaManager, Seams};
use crate::partition::map::HostedTopic;
use crate::partition::state::FlushDue;
use crate::partition::{Partition, PartitionError};
use crate::scope::Scope;
use crate::task::{Executor, Task};

/// A test broker's partitions, with helpers to create topics.
pub struct TestReplicas {
    pub replicas: Arc<ReplicaManager>,
    /// The disk of the first log directory.
    pub disk: Arc<MemoryDisk>,
    pub disks: Vec<Arc<MemoryDisk>>,
    pub now: Instant,
    listener: Arc<dyn PartitionListener>,
    rng: Mutex<StdRng>,
}

struct NoListener;

impl PartitionListener for NoListener {
    fn hosted(&self, _: &HostedTopic) {}
    fn unhosted(&self, _: &str) {}
    fn names_changed(&self, _: &Arc<LogDir>, _: &[NameChange], _: Instant) {}
    fn set_loading(&self, _: bool) {}
}

/// An executor whose time stands still, and that calls a closure instead of sleeping.
pub struct TestExecutor<F> {
    pub now: Instant,
    pub is_stopping: bool,
    pub sleep: RefCell<F>,
}

impl<F: FnMut(Duration) -> bool> Executor for TestExecutor<F> {
    fn now(&self) -> Instant {
        self.now
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    fn sleep(&self, duration: Duration) -> bool {
        self.sleep.borrow_mut()(duration)
    }
}

/// Runs a task once at that time, without throttling.
pub fn run_at(task: &mut dyn Task, now: Instant) -> Option<Instant> {
    run_with(task, now, |_| true)
}

/// Runs a task once at that time, and calls `sleep` whenever the task wants to sleep.
pub fn run_with(
    task: &mut dyn Task,
    now: Instant,
    sleep: impl FnMut(Duration) -> bool,
) -> Option<Instant> {
    task.run(&TestExecutor {
        now,
        is_stopping: false,
        sleep: RefCell::new(sleep),
    })
}

/// The configuration of broker 1 with these keys.
pub fn config(pairs: &[(&str, &str)]) -> Arc<Config> {
    let mut all: BTreeMap<&str, &str> = BTreeMap::from([("node.id", "1")]);
    all.extend(pairs.iter().copied());
    Arc::new(Config::from_pairs(all).unwrap())
}

pub fn disks(count: usize) -> Vec<Arc<MemoryDisk>> {
    (0..count).map(|_| Arc::new(MemoryDisk::new())).collect()
}

/// `/data`, `/data1`, ...; the first has the metadata log.
pub fn log_dirs(disks: &[Arc<MemoryDisk>]) -> LogDirs {
    let dirs = disks.iter().zip(0u128..).map(|(disk, n)| {
        let path = match n {
            0 => Arc::from("/data"),
            n => Arc::from(format!("/data{n}")),
        };
        let id = DirectoryId(Uuid::from_u128(n + 2));
        Arc::new(LogDir::new(path, id, disk.clone()))
    });
    let dirs: Vec<_> = dirs.collect();
    dirs[0].set_has_metadata();
    LogDirs::new(dirs)
}

/// Decides a command and applies its records immediately.
pub fn carry_out(
    replicas: &Arc<ReplicaManager>,
    listener: &Arc<dyn PartitionListener>,
    command: &Command,
    rng: &mut StdRng,
) -> CommandReply {
    let image = replicas.metadata.image();
    let decision = decide(
        &image,
        &Limits::default(),
        &BrokerReports::default(),
        command,
        0,
        rng,
    );
    apply(replicas, listener, &decision.records);
    decision.reply
}

fn apply(
    replicas: &Arc<ReplicaManager>,
    listener: &Arc<dyn PartitionListener>,
    records: &[MetadataRecord],
) {
    let mut image = MetadataImage::clone(&replicas.metadata.image());
    let mut delta = MetadataDelta::default();
    for record in records {
        delta.replay(&mut image, record);
    }
    assignments::apply(
        &replicas.metadata_applier(),
        listener,
        &Arc::new(image),
        &delta,
        replicas.clock.now(),
    );
}

impl TestReplicas {
    pub fn with_config(pairs: &[(&str, &str)]) -> TestReplicas {
        TestReplicas::with_disks(1, pairs)
    }

    pub fn with_disks(count: usize, pairs: &[(&str, &str)]) -> TestReplicas {
        TestReplicas::with_clock(Arc::new(RealClock), count, pairs)
    }

    pub fn with_clock(
        clock: Arc<dyn Clock>,
        disk_count: usize,
        pairs: &[(&str, &str)],
    ) -> TestReplicas {
        let disks = disks(disk_count);
        let replicas = ReplicaManager::new(Seams {
            last_run: crate::trust::LastRun::default(),
            config: config(pairs),
            clock,
            metrics: Arc::default(),
            lease: Arc::default(),
            image: Arc::new(MetadataImage::empty()),
            log_dirs: log_dirs(&disks),
            partitions: Arc::default(),
            memory_bytes: 0,
            seed: 7,
        });
        let test = TestReplicas::around(replicas, Arc::new(NoListener), disks);
        test.found_cluster();
        test
    }

    pub fn around(
        replicas: Arc<ReplicaManager>,
        listener: Arc<dyn PartitionListener>,
        disks: Vec<Arc<MemoryDisk>>,
    ) -> TestReplicas {
        TestReplicas {
            now: replicas.clock.now(),
            replicas,
            listener,
            disk: disks[0].clone(),
            disks,
            rng: Mutex::new(StdRng::seed_from_u64(7)),
        }
    }

    /// Bootstraps a new cluster and registers this broker.
    pub fn found_cluster(&self) {
        let mut records = bootstrap(&Arc::from("dGVzdC1jbHVzdGVyLWlkMQ"));
        records.push(registration(false));
        apply(&self.replicas, &self.listener, &records);
    }

    /// Applies records as if the controller had committed them.
    pub fn apply_records(&self, records: &[MetadataRecord]) {
        apply(&self.replicas, &self.listener, records);
    }

    pub fn image(&self) -> Arc<MetadataImage> {
        self.replicas.metadata.image()
    }

    /// Returns how often any partition has been locked so far.
    pub fn partition_visits(&self) -> u64 {
        let visits = &self.replicas.partition_context.visits;
        visits.load(std::sync::atomic::Ordering::Relaxed)
    }

    pub fn topic_id(&self, name: &str) -> Uuid {
        self.image().topics.by_name(name).unwrap().id.0
    }

    pub fn partition(&self, topic: &str, index: i32) -> Arc<Partition> {
        self.replicas.partitions.get(topic, index).unwrap()
    }

    pub fn create_topic(&self, name: &str, partitions: i32) {
        self.create_topic_with(name, partitions, 1);
    }

    pub fn create_topic_with(&self, name: &str, partitions: i32, replication_factor: i16) {
        let topic = NewTopic {
            name: Arc::from(name),
            partitions,
            replication_factor,
            assignments: Vec::new(),
            configs: BTreeMap::new(),
        };
        let command = Command::CreateTopics(CreateTopics {
            topics: vec![topic],
            defaults: TopicDefaults {
                partitions: 1,
                replication_factor: 1,
            },
            validate_only: false,
        });
        let reply = carry_out(
            &self.replicas,
            &self.listener,
            &command,
            &mut self.rng.lock(),
        );
        let CommandReply::TopicsCreated(results) = reply else {
            panic!("{reply:?}")
        };
        results[0].1.as_ref().unwrap();
    }

    /// Sets a key of a topic.
    pub fn configure(&self, topic: &str, key: &str, value: &str) {
        let record = MetadataRecord::Config {
            resource: ConfigResource::Topic(Arc::from(topic)),
            name: Arc::from(key),
            value: Some(Arc::from(value)),
        };
        apply(&self.replicas, &self.listener, &[record]);
    }

    /// Appends one batch of these values to a partition and returns its size in bytes.
    pub fn append(&self, topic: &str, partition: i32, values: &[&[u8]]) -> i64 {
        self.try_append(topic, partition, values).unwrap()
    }

    pub fn try_append(
        &self,
        topic: &str,
        partition: i32,
        values: &[&[u8]],
    ) -> Result<i64, PartitionError> {
        let mut batch = BatchBuilder::new();
        for value in values {
            batch.append(1, None, Some(value), &[]);
        }
        let batch = batch.build().unwrap();
        let size_bytes = batch.bytes().len();
        let partition = self.partition(topic, partition);
        partition.append(
            batch,
            Times {
                now: self.now,
                now_ms: 1,
            },
            None,
        )?;
        Ok(i64::try_from(size_bytes).unwrap())
    }

    /// Returns the record values of a log in order, committed or not.
    pub fn values(&self, topic: &str, partition: i32) -> Vec<Vec<u8>> {
        let read = self.partition(topic, partition).with_log(|log| {
            let start = log.local_log_start_offset();
            let end = log.log_end_offset();
            log.read(start, u32::MAX, end, true).unwrap()
        });
        let pieces = read.unwrap().data.into_iter().map(|data| match data {
            RecordData::Bytes(bytes) => bytes,
            RecordData::File(range) => range.read().unwrap(),
        });
        let bytes = pieces.collect::<Vec<_>>().concat();
        let mut rest = &bytes[..];
        let mut values = Vec::new();
        while !rest.is_empty() {
            let view = RecordBatchView::parse(rest).unwrap();
            let records = Records::open(view, RecordLimits::default()).unwrap();
            values.extend(records.map(|record| record.unwrap().value.unwrap().to_vec()));
            rest = &rest[view.size_bytes()..];
        }
        values
    }

    pub fn run_cleaner(&self) {
        run_at(&mut self.replicas.cleaner_task(Scope::All), self.now);
    }

    pub fn run_mover(&self) {
        run_at(&mut self.replicas.mover_task(), self.now);
    }

    pub fn run_housekeeper(&self) {
        let mut housekeeper = self.replicas.housekeeper_task(Scope::All);
        run_at(&mut housekeeper, self.replicas.clock.now());
    }

    pub fn write_checkpoints(&self) {
        for dir in self.replicas.log_dirs.online() {
            checkpoints::write(&self.replicas.partitions, &self.replicas.log_starts, dir).unwrap();
        }
    }

    /// Runs all queued flusher jobs.
    pub fn settle(&self) {
        while self.replicas.flush.run_one() {}
    }

    /// Syncs what was appended, so that it is committed.
    pub fn sync(&self, topic: &str, partition: i32) {
        let partition = self.partition(topic, partition);
        self.replicas.flush.arrange(&partition, FlushDue::Now);
        self.settle();
    }

    /// Bumps the leader epochs of the broker's partitions, as a restart does.
    pub fn bump_leader_epochs(&self) {
        let broker_id = BrokerId(1);
        let bumped = MetadataRecord::LeaderEpochsBumped { broker_id };
        apply(&self.replicas, &self.listener, &[bumped]);
    }

    /// Fences the only broker in the metadata, so that its partitions lose their leader.
    pub fn fence(&self) {
        apply(&self.replicas, &self.listener, &[registration(true)]);
    }
}

fn registration(fenced: bool) -> MetadataRecord {
    MetadataRecord::BrokerRegistration(BrokerRegistrationRecord {
        broker_id: BrokerId(1),
        broker_epoch: BrokerEpoch(1),
        incarnation_id: Uuid::from_u128(1),
        endpoints: vec![BrokerEndpoint {
            listener: Arc::from("PLAINTEXT"),
            host: Arc::from("127.0.0.1"),
            port: 9092,
            security_protocol: 0,
        }],
        features: supported_features(),
        rack: None,
        log_dirs: vec![Uuid::from_u128(2)],
        fenced,
    })
}
