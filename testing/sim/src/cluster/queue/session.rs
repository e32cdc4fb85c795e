//! A worker's share session with one broker, on a connection of its own and with one request in
//! flight, and the records that the worker holds in it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_config::ListenerName;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    self as api, StrBytes, share_acknowledge_request as acknowledge, share_fetch_request as fetch,
    share_fetch_response,
};
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock as _;
use rand::RngExt;
use uuid::Uuid;

use super::oracle::{Ack, Exchange, Kind, Leadership, Oracle};
use super::{Machine, World, group_id, log};
use crate::cluster::machine_of;
use crate::link::Link;
use crate::model::Violation;
use crate::producer::{decode, encode};

const VERSION: i16 = 2;
const FINAL_EPOCH: i32 = -1;
const RECORD_LIMIT_MODE: i8 = 1;
const TIMEOUT: Duration = Duration::from_secs(3);
/// Every worker releases one offset in this many, which therefore reaches the delivery limit.
const POISON_EVERY: i64 = 61;
/// The errors of a fetch that the Java client does not pass on to the application.
const TOLERATED: [i16; 11] = [0, -1, 3, 6, 9, 56, 74, 75, 78, 100, 103];

/// The identity and the settings of a worker.
pub(super) struct Member {
    pub(super) number: u64,
    pub(super) acquire_mode: i8,
    pub(super) max_records: i32,
    pub(super) is_reliable: bool,
}

impl Member {
    pub(super) fn id(&self) -> StrBytes {
        StrBytes::from_string(self.number.to_string())
    }
}

/// What the worker will do with a record that it holds.
struct Job {
    count: i16,
    kind: Kind,
    done_at: Duration,
    renew_at: Option<Duration>,
}

struct Request {
    sent_at: Duration,
    is_fetch: bool,
    acquires: bool,
    closes: bool,
    partitions: BTreeMap<Uuid, (Exchange, Vec<Ack>)>,
}

pub(super) struct Session {
    pub(super) broker: BrokerId,
    /// Whether the session was closed or its request has timed out.
    pub(super) is_over: bool,
    process: u64,
    link: Link,
    epoch: i32,
    topics: BTreeSet<Uuid>,
    jobs: BTreeMap<(Uuid, i64), Job>,
    request: Option<Request>,
}

/// Groups the acknowledgements into the `AcknowledgementBatch` of the request's module.
macro_rules! batches {
    ($module:ident, $acks:expr) => {
        Vec::from_iter($acks.chunk_by(|a, b| a.offset + 1 == b.offset).map(|run| {
            let is_uniform = run.iter().all(|ack| ack.kind == run[0].kind);
            let typed = if is_uniform { &run[..1] } else { run };
            $module::AcknowledgementBatch {
                first_offset: run[0].offset,
                last_offset: run[run.len() - 1].offset,
                acknowledge_types: typed.iter().map(|ack| ack.kind as i8).collect(),
            }
        }))
    };
}

fn wrong(what: String) -> Result<(), Violation> {
    Err(Violation::Answer { what })
}

impl Session {
    /// Connects to `broker`. Returns `None` if it is down.
    pub(super) fn open(world: &World, broker: BrokerId) -> Option<Session> {
        let machine = machine_of(&world.machines, broker)?;
        Some(Session {
            broker,
            is_over: false,
            process: machine.number,
            link: Link::open(machine.broker()?, 0, ListenerName::new("PLAINTEXT")),
            epoch: 0,
            topics: BTreeSet::new(),
            jobs: BTreeMap::new(),
            request: None,
        })
    }

    /// Returns the broker's machine, unless the process at the other end has ended.
    pub(super) fn machine<'a>(&self, world: &'a World) -> Option<&'a Machine> {
        let machine = machine_of(&world.machines, self.broker);
        machine.filter(|it| it.broker().is_some() && it.number == self.process)
    }

    fn leadership(&self, world: &World, topic: &str) -> Option<Leadership> {
        let broker = self.machine(world)?.broker()?;
        let replica = broker.replicas.partitions.get(topic, 0)?;
        replica.is_led_here().then(|| Leadership {
            broker: self.broker,
            process: self.process,
            epoch: replica.leadership().1,
        })
    }

    /// Tells the oracle that the connection ends.
    pub(super) fn abandon(&self, member: &Member, world: &World, oracle: &mut Oracle) {
        oracle.session_ends(member.number, self.broker, world.clock.elapsed());
        // Only a fetch that waits for its acknowledgements can have records and no response.
        if let Some(request) = self.request.as_ref().filter(|it| it.acquires)
            && request
                .partitions
                .values()
                .any(|(_, acks)| !acks.is_empty())
        {
            oracle.count("unanswered fetches", true);
            for topic in &self.topics {
                oracle.fetch_lost(&request.partitions[topic].0);
            }
        }
    }

    /// Sends a request or reads its response. `wanted` has the topics to fetch from this broker,
    /// and is `None` if the worker is closing.
    pub(super) fn act(
        &mut self,
        member: &Member,
        wanted: Option<BTreeSet<Uuid>>,
        world: &mut World,
        oracle: &mut Oracle,
    ) -> Result<(), Violation> {
        if self.request.is_none() && world.rng.random_ratio(1, 4) {
            let wanted = wanted.filter(|it| !(it.is_empty() && self.jobs.is_empty()));
            self.is_over = wanted.is_none() && self.epoch == 0;
            if !self.is_over {
                self.send(member, wanted, world, oracle);
            }
        }
        let Some(sent_at) = self.request.as_ref().map(|request| request.sent_at) else {
            return Ok(());
        };
        if let Some(machine) = self.machine(world).filter(|it| !it.is_frozen()) {
            self.is_over = !self.link.deliver(usize::MAX, machine.clock.now());
        }
        let Some(frame) = self.link.receive() else {
            self.is_over |= world.clock.elapsed() > sent_at + TIMEOUT;
            return Ok(());
        };
        let request = self.request.take().expect("a request is in flight");
        self.receive(member, request, frame, world, oracle)
    }

    fn send(
        &mut self,
        member: &Member,
        wanted: Option<BTreeSet<Uuid>>,
        world: &mut World,
        oracle: &mut Oracle,
    ) {
        let now = world.clock.elapsed();
        let closes = wanted.is_none();
        let mut due = Vec::new();
        self.jobs.retain(|place, job| {
            if job.done_at <= now {
                due.push((*place, job.count, job.kind));
            } else if !closes && job.renew_at.is_some_and(|at| at <= now) {
                due.push((*place, job.count, Kind::Renew));
                job.renew_at = Some(now + oracle.settings.lock / 2);
            }
            job.done_at > now
        });
        let renews = due.iter().any(|(.., kind)| *kind == Kind::Renew);
        let wanted = wanted.unwrap_or_else(|| self.topics.clone());
        if due.is_empty() && wanted.is_empty() && !closes {
            return;
        }
        let is_fetch = (due.is_empty() && !closes) || world.rng.random_ratio(2, 3);
        let mut request = Request {
            sent_at: now,
            is_fetch,
            acquires: is_fetch && !renews && !closes,
            closes,
            partitions: BTreeMap::new(),
        };
        for topic in wanted
            .iter()
            .chain(due.iter().map(|((topic, _), ..)| topic))
        {
            let exchange = Exchange {
                topic: *topic,
                member: member.number,
                sent_at: now,
                leadership: self.leadership(world, oracle.name(*topic)),
            };
            let of_topic = due.iter().filter(|((of, _), ..)| of == topic);
            let acks = of_topic
                .map(|((_, offset), count, kind)| oracle.send(&exchange, *offset, *count, *kind));
            request
                .partitions
                .entry(*topic)
                .or_insert_with(|| (exchange, acks.collect()));
        }
        if closes {
            oracle.session_ends(member.number, self.broker, now);
            self.epoch = FINAL_EPOCH;
        }
        let frame = if is_fetch {
            let mut fetch = self.fetch_request(member, &request, wanted);
            if request.acquires {
                fetch.max_wait_ms = [0, 100, 300][world.rng.random_range(0..3)];
                fetch.max_bytes = [300, 1 << 20][world.rng.random_range(0..2)];
                fetch.min_bytes = 1;
                fetch.max_records = member.max_records;
            }
            encode(1, VERSION, &fetch.with_is_renew_ack(renews))
        } else {
            let acknowledge = self.acknowledge_request(member, &request);
            encode(1, VERSION, &acknowledge.with_is_renew_ack(renews))
        };
        self.link.send(&frame);
        self.request = Some(request);
        self.epoch += 1;
    }

    /// Builds a fetch that acquires nothing, and changes the session's topics to `wanted`.
    fn fetch_request(
        &mut self,
        member: &Member,
        request: &Request,
        wanted: BTreeSet<Uuid>,
    ) -> api::ShareFetchRequest {
        let named = request.partitions.iter();
        let named = named.filter(|(id, (_, acks))| !acks.is_empty() || !self.topics.contains(id));
        let topics = Vec::from_iter(named.map(|(id, (_, acks))| fetch::FetchTopic {
            topic_id: *id,
            partitions: vec![fetch::FetchPartition {
                partition_index: 0,
                acknowledgement_batches: batches!(fetch, acks),
            }],
        }));
        self.topics.extend(request.partitions.keys());
        let forgotten = self
            .topics
            .difference(&wanted)
            .map(|id| fetch::ForgottenTopic {
                topic_id: *id,
                partitions: vec![0],
            });
        let forgotten = forgotten.collect();
        self.topics = wanted;
        api::ShareFetchRequest::default()
            .with_group_id(Some(group_id()))
            .with_member_id(Some(member.id()))
            .with_share_session_epoch(self.epoch)
            .with_max_bytes(0)
            .with_batch_size(member.max_records)
            .with_share_acquire_mode(member.acquire_mode)
            .with_topics(topics)
            .with_forgotten_topics_data(forgotten)
    }

    fn acknowledge_request(
        &self,
        member: &Member,
        request: &Request,
    ) -> api::ShareAcknowledgeRequest {
        let named = request
            .partitions
            .iter()
            .filter(|(_, (_, acks))| !acks.is_empty());
        let topics = named.map(|(id, (_, acks))| acknowledge::AcknowledgeTopic {
            topic_id: *id,
            partitions: vec![acknowledge::AcknowledgePartition {
                partition_index: 0,
                acknowledgement_batches: batches!(acknowledge, acks),
            }],
        });
        api::ShareAcknowledgeRequest::default()
            .with_group_id(Some(group_id()))
            .with_member_id(Some(member.id()))
            .with_share_session_epoch(self.epoch)
            .with_topics(topics.collect())
    }

    fn receive(
        &mut self,
        member: &Member,
        request: Request,
        frame: Bytes,
        world: &mut World,
        oracle: &mut Oracle,
    ) -> Result<(), Violation> {
        let mut results = BTreeMap::new();
        let mut fetched = BTreeMap::new();
        let error = if request.is_fetch {
            let (_, response) = decode::<api::ShareFetchResponse>(frame, VERSION)?;
            for mut topic in response.responses {
                results.insert(topic.topic_id, topic.partitions[0].acknowledge_error_code);
                fetched.insert(topic.topic_id, topic.partitions.remove(0));
            }
            response.error_code
        } else {
            let (_, response) = decode::<api::ShareAcknowledgeResponse>(frame, VERSION)?;
            let topics = response.responses.iter();
            results.extend(topics.map(|it| (it.topic_id, it.partitions[0].error_code)));
            response.error_code
        };
        // The session lasts as long as its connection, and the worker counts the epochs correctly.
        if error != 0 {
            return wrong(format!("a request in a share session fails with {error}"));
        }
        let ranges = fetched.values().flat_map(|it| &it.acquired_records);
        let acquired: i64 = ranges.map(|it| it.last_offset - it.first_offset + 1).sum();
        let is_exact = member.acquire_mode == RECORD_LIMIT_MODE;
        let limit = if is_exact {
            member.max_records.into()
        } else {
            i64::MAX
        };
        if acquired > if request.acquires { limit } else { 0 } {
            return wrong(format!(
                "a fetch has acquired {acquired} records, above its limit"
            ));
        }
        oracle.count("fetches with an exact limit", is_exact && acquired > 0);
        oracle.count("fetches of whole batches", !is_exact && acquired > 0);
        self.is_over |= request.closes;
        for (topic, (mut exchange, acks)) in request.partitions {
            let current = self.leadership(world, oracle.name(topic));
            exchange.leadership = exchange.leadership.filter(|it| Some(*it) == current);
            if !acks.is_empty() {
                let Some(error) = results.get(&topic) else {
                    return wrong(format!(
                        "the acknowledgements of {exchange:?} have no result"
                    ));
                };
                oracle.answered(&exchange, &acks, ErrorCode(*error), world.clock.elapsed())?;
            }
            let data = fetched.remove(&topic).unwrap_or_default();
            if !TOLERATED.contains(&data.error_code) {
                return wrong(format!("{exchange:?} fails with {}", data.error_code));
            }
            if request.acquires && data.error_code == 0 && self.topics.contains(&topic) {
                oracle.fetched(&exchange);
            }
            self.take_records(member, &exchange, &data, world, oracle)?;
        }
        match fetched.values().find(|it| !it.acquired_records.is_empty()) {
            Some(data) => wrong(format!("a partition outside the session has {data:?}")),
            None => Ok(()),
        }
    }

    /// Shows the acquired records to the oracle, and decides what the worker does with each.
    fn take_records(
        &mut self,
        member: &Member,
        exchange: &Exchange,
        data: &share_fetch_response::PartitionData,
        world: &mut World,
        oracle: &mut Oracle,
    ) -> Result<(), Violation> {
        let mut records = BTreeMap::new();
        let mut rest = &data.records[..];
        while let Ok(batch) = RecordBatchView::parse(rest) {
            records.extend(log::records(batch).into_iter().map(|it| (it.offset.0, it)));
            rest = &rest[batch.size_bytes()..];
        }
        let now = world.clock.elapsed();
        let lock = oracle.settings.lock;
        for range in &data.acquired_records {
            for offset in range.first_offset..=range.last_offset {
                let count = range.delivery_count;
                let record = records.get(&offset);
                oracle.acquired(exchange, offset, count, record, now)?;
                let soon = Duration::from_millis(world.rng.random_range(0..80));
                let (kind, takes, renews) = match world.rng.random_range(0..300) {
                    _ if record.is_none() => (Kind::Gap, Duration::ZERO, false),
                    _ if offset % POISON_EVERY == 7 => (Kind::Release, Duration::ZERO, false),
                    _ if member.is_reliable => (Kind::Accept, Duration::ZERO, false),
                    0..3 => {
                        oracle.count("locks left to expire", true);
                        self.jobs.remove(&(exchange.topic, offset));
                        continue;
                    }
                    3..5 => (Kind::Accept, lock + soon * 10, false),
                    5..7 => (Kind::Accept, lock + soon * 10, true),
                    7..17 => (Kind::Reject, soon, false),
                    17..40 => (Kind::Release, soon, false),
                    _ => (Kind::Accept, soon, false),
                };
                let job = Job {
                    count,
                    kind,
                    done_at: now + takes,
                    renew_at: renews.then_some(now + lock / 2),
                };
                self.jobs.insert((exchange.topic, offset), job);
            }
        }
        Ok(())
    }
}
