//! Batches records per partition and sends them, one request at a time, with retries.
//!
//! Retries resend the same batch with the same sequence number, so an idempotent producer never
//! writes twice. What the cluster refuses of a batch is narrowed down to the records at fault; the
//! others arrive, in their order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use ottla_client::cluster::offsets::At;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cluster::{Cluster, name_of, said, topic_name};
use ottla_client::fault::{Exit, Fault, Outcome};
use ottla_client::producer::{
    ABOUT_RECORDS, BATCH_SIZE_BYTES, PRODUCE_VERSION_MAX, built, sequence_after,
};
use ottla_client::record::{OVERHEAD_BYTES, Record};
use ottla_client::values::epoch_ms;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::types::ProducerId;
use ottla_state::placement::partition_of_key;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::tally::Tally;
use super::{Acks, Codec};
use crate::output::say;

const BATCH_HEADER_BYTES: usize = 61;
/// At most what a request holds beside its one batch.
const REQUEST_OVERHEAD_BYTES: usize = 1024;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const INIT_PRODUCER_ID: i16 = 22;
/// A transaction that is open for longer is aborted; the longest that brokers allow by default.
pub(in crate::commands) const TRANSACTION_MS: i32 = 900_000;
/// Answers of a partition that nobody can write to now: its leader or its disk is away, and the
/// batch was not written.
const AWAY: [ErrorCode; 4] = [
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

pub(in crate::commands) struct SenderOptions {
    pub(in crate::commands) topic: String,
    pub(in crate::commands) codec: Codec,
    pub(in crate::commands) acks: Acks,
    pub(in crate::commands) create_missing: bool,
    /// Everything is part of a transaction under this id, until [`Sender::end_transaction`].
    pub(in crate::commands) transactional_id: Option<String>,
}

impl SenderOptions {
    /// Not compressed, confirmed by all replicas, to a topic that exists.
    pub(in crate::commands) fn to(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            codec: Codec::None,
            acks: Acks::All,
            create_missing: false,
            transactional_id: None,
        }
    }
}

/// The largest batch that arrives.
struct Limit {
    size_bytes: usize,
    /// Whose it is, and by which key.
    owner: &'static str,
    key: &'static str,
}

impl Limit {
    const NONE: Limit = Limit {
        size_bytes: usize::MAX,
        owner: "",
        key: "",
    };
}

/// What went to one partition.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::commands) struct Written {
    pub(in crate::commands) records: u64,
    /// `None` with acks=0, where no answer comes.
    pub(in crate::commands) last_offset: Option<i64>,
}

/// A record with the number of its line.
type Numbered = (u64, Record);

#[derive(Default)]
struct Pending {
    records: Vec<Numbered>,
    size_bytes: usize,
}

/// What a cluster says to a batch.
enum Answer {
    /// The base offset; `None` with acks=0.
    Written(Option<i64>),
    Refused(Refused),
    /// The partition was away for longer than we wait.
    Away(String),
}

struct Refused {
    why: String,
    /// The records at fault by their place in the batch, where the broker tells them.
    named: BTreeMap<usize, String>,
}

pub(in crate::commands) struct Sender {
    cluster: Cluster,
    options: SenderOptions,
    leaders: BTreeMap<i32, i32>,
    partition_count: i32,
    producer: Option<(ProducerId, i16)>,
    transactions: Option<Transactions>,
    next_sequence: BTreeMap<i32, i32>,
    pending: BTreeMap<i32, Pending>,
    /// Where records without a key go until their batch is sent.
    sticky_partition: i32,
    /// Partitions that were waited for in vain; once is enough.
    away: BTreeSet<i32>,
    written: BTreeMap<i32, Written>,
    /// Keys, values and headers that were sent.
    payload_bytes: u64,
    limit: Limit,
    pub(in crate::commands) tally: Tally,
}

impl Sender {
    pub(in crate::commands) fn start(
        cluster: Cluster,
        options: SenderOptions,
        tally: Tally,
    ) -> Outcome<Self> {
        let mut sender = Self {
            cluster,
            options,
            leaders: BTreeMap::new(),
            partition_count: 0,
            producer: None,
            transactions: None,
            next_sequence: BTreeMap::new(),
            pending: BTreeMap::new(),
            sticky_partition: 0,
            away: BTreeSet::new(),
            written: BTreeMap::new(),
            payload_bytes: 0,
            limit: Limit::NONE,
            tally,
        };
        sender.find_topic()?;
        sender.limit = sender.find_limit();
        sender.sticky_partition = StdRng::from_os_rng().random_range(0..sender.partition_count);
        if let Some(id) = &sender.options.transactional_id {
            let started = Transactions::start(&mut sender.cluster, id, TRANSACTION_MS);
            let started = started.map_err(|fault| sender.cluster.lacking(fault, "WRITE", id))?;
            sender.producer = Some((started.producer_id, started.epoch));
            sender.transactions = Some(started);
        } else if sender.options.acks == Acks::All && sender.cluster.serves(INIT_PRODUCER_ID) {
            // Who may write to no topic gets no producer id.
            let producer = sender.cluster.new_producer_id().map_err(|fault| {
                let topic = &sender.options.topic;
                let fault = match fault.code {
                    Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                        fault.code(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                    }
                    _ => fault,
                };
                sender.cluster.lacking(fault, "WRITE", topic)
            });
            sender.producer = Some(producer?);
        }
        Ok(sender)
    }

    /// Commits or aborts what was sent since the last time, with the offsets of a group.
    pub(in crate::commands) fn end_transaction(
        &mut self,
        commit: bool,
        offsets: Option<(&str, &BTreeMap<At, i64>)>,
    ) -> Outcome {
        let Some(transactions) = &mut self.transactions else {
            return Ok(());
        };
        if let Some((group, offsets)) = offsets {
            transactions.commit_offsets(&mut self.cluster, group, offsets)?;
        }
        transactions.end(&mut self.cluster, commit)
    }

    pub(in crate::commands) fn topic(&self) -> &str {
        &self.options.topic
    }

    pub(in crate::commands) fn written(&self) -> impl Iterator<Item = (i32, Written)> + '_ {
        self.written
            .iter()
            .map(|(partition, written)| (*partition, *written))
    }

    pub(in crate::commands) fn partition_count(&self) -> i32 {
        self.partition_count
    }

    /// Retention would delete a record with an older timestamp at once.
    pub(in crate::commands) fn oldest_kept_ms(&mut self) -> Option<i64> {
        let mut config = |key| self.cluster.topic_config(&self.options.topic, key);
        let retention_ms: i64 = config("retention.ms")?.parse().ok()?;
        let applies = retention_ms >= 0
            && config("cleanup.policy")?.contains("delete")
            && config("message.timestamp.type")? == "CreateTime";
        applies.then(|| epoch_ms(SystemTime::now()).saturating_sub(retention_ms))
    }

    /// Records that have arrived.
    pub(in crate::commands) fn produced(&self) -> u64 {
        self.written.values().map(|written| written.records).sum()
    }

    /// Whether no record has come at all.
    pub(in crate::commands) fn is_untouched(&self) -> bool {
        self.written.is_empty() && self.pending.is_empty() && self.tally.is_empty()
    }

    /// The first line that waits, when sending failed.
    pub(in crate::commands) fn first_unconfirmed(&self) -> Option<u64> {
        let waiting = self.pending.values().flat_map(|pending| &pending.records);
        waiting.map(|(line, _)| *line).min()
    }

    /// Whether the topic has this partition.
    pub(in crate::commands) fn check_partition(&self, partition: i32) -> Result<(), String> {
        if partition < self.partition_count {
            return Ok(());
        }
        let (topic, count) = (&self.options.topic, self.partition_count);
        Err(format!(
            "topic \"{topic}\" has no partition {partition}: it has {count}, numbered from 0"
        ))
    }

    /// Takes the record of line `number`.
    pub(in crate::commands) fn add(&mut self, number: u64, record: Record) -> Outcome {
        let partition = match (record.partition, &record.key) {
            (partition, _) if partition >= 0 => partition,
            (_, Some(key)) => partition_of_key(key, self.partition_count),
            (_, None) => self.sticky_partition,
        };
        if let Err(why) = self.check_partition(partition) {
            self.tally.refuse(number, &why);
            return Ok(());
        }
        let room = self.limit.size_bytes.saturating_sub(BATCH_HEADER_BYTES);
        let room = room.min(BATCH_SIZE_BYTES);
        let size_bytes = record.size_bytes();
        let waiting = self.pending.get(&partition);
        if waiting.is_some_and(|waiting| waiting.size_bytes + size_bytes > room) {
            self.send(partition)?;
        }
        let pending = self.pending.entry(partition).or_default();
        pending.size_bytes += size_bytes;
        pending.records.push((number, record));
        if pending.size_bytes >= room {
            self.send(partition)?;
        }
        Ok(())
    }

    pub(in crate::commands) fn flush(&mut self) -> Outcome {
        while let Some(partition) = self.pending.keys().next().copied() {
            self.send(partition)?;
        }
        Ok(())
    }

    fn send(&mut self, partition: i32) -> Outcome {
        let Some(pending) = self.pending.remove(&partition) else {
            return Ok(());
        };
        let payload_bytes = pending.size_bytes - OVERHEAD_BYTES * pending.records.len();
        // Runs of records that are still to be sent, the first one last.
        let mut runs = vec![pending.records];
        let mut elsewhere = Vec::new();
        while let Some(run) = runs.pop() {
            match self.send_run(partition, &run) {
                Ok(Answer::Written(base_offset)) => self.count(partition, run.len(), base_offset),
                Ok(Answer::Refused(refused)) => runs.extend(self.narrow(run, refused)),
                Ok(Answer::Away(why)) => elsewhere.extend(self.leave(run, &why)),
                Err(fault) => {
                    runs.push(run);
                    let records = runs.into_iter().rev().flatten().collect();
                    let waiting = Pending {
                        records,
                        size_bytes: pending.size_bytes,
                    };
                    self.pending.insert(partition, waiting);
                    return Err(fault);
                }
            }
        }
        if partition == self.sticky_partition {
            let next = (1..self.partition_count).map(|step| partition + step);
            let mut next = next.map(|next| next % self.partition_count);
            let next = next.find(|next| !self.away.contains(next));
            self.sticky_partition = next.unwrap_or(partition);
        }
        self.payload_bytes += payload_bytes as u64;
        self.tally.progress(self.produced(), self.payload_bytes);
        let mut elsewhere = elsewhere.into_iter();
        elsewhere.try_for_each(|(number, record)| self.add(number, record))
    }

    /// What of a run for a partition that is away may go to any other one. The rest does not
    /// arrive.
    fn leave(&mut self, run: Vec<Numbered>, why: &str) -> Vec<Numbered> {
        let is_any_left = (0..self.partition_count).any(|one| !self.away.contains(&one));
        let is_free = |(_, record): &Numbered| record.key.is_none() && record.partition < 0;
        let (free, bound): (Vec<_>, Vec<_>) =
            run.into_iter().partition(|one| is_any_left && is_free(one));
        for (number, _) in bound {
            self.tally.refuse(number, why);
        }
        free
    }

    fn send_run(&mut self, partition: i32, run: &[Numbered]) -> Outcome<Answer> {
        if let Some(transactions) = &mut self.transactions {
            let at = (self.options.topic.clone(), partition);
            transactions.add(&mut self.cluster, &at)?;
        }
        let batch = self.build(partition, run)?;
        let (size, limit) = (batch.len(), self.limit.size_bytes);
        if size > limit {
            let (owner, key) = (self.limit.owner, self.limit.key);
            return Ok(Answer::Refused(Refused {
                why: format!("it takes {size} bytes, and the {owner} {limit} at most ({key})"),
                named: BTreeMap::new(),
            }));
        }
        self.deliver(partition, &batch)
    }

    /// What is left to be sent of a refused run, the first part last: without the records at fault
    /// where they are known, otherwise in halves, until one record is left.
    fn narrow(&mut self, run: Vec<Numbered>, refused: Refused) -> Vec<Vec<Numbered>> {
        if let [(number, _)] = run[..] {
            let why = refused.named.into_values().next().unwrap_or(refused.why);
            self.tally.refuse(number, &why);
            return Vec::new();
        }
        let mut left = run;
        if refused.named.keys().any(|index| *index < left.len()) {
            let mut good = Vec::new();
            for (index, (number, record)) in left.into_iter().enumerate() {
                match refused.named.get(&index) {
                    Some(why) => self.tally.refuse(number, why),
                    None => good.push((number, record)),
                }
            }
            return Vec::from_iter((!good.is_empty()).then_some(good));
        }
        let second = left.split_off(left.len() / 2);
        vec![second, left]
    }

    fn count(&mut self, partition: i32, count: usize, base_offset: Option<i64>) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        let written = self.written.entry(partition).or_default();
        if let (Some(last), Some(base)) = (written.last_offset, base_offset)
            && base <= last
        {
            self.tally.lost(partition, base, last);
        }
        written.records += count.unsigned_abs();
        written.last_offset = base_offset.map(|base| base + count - 1);
        let sequence = self.next_sequence.entry(partition).or_default();
        *sequence = sequence_after(*sequence, count as usize);
    }

    fn build(&self, partition: i32, records: &[Numbered]) -> Outcome<Bytes> {
        let mut builder = BatchBuilder::new().compression(self.options.codec.into());
        if let Some((producer_id, epoch)) = self.producer {
            let sequence = self.next_sequence.get(&partition).copied().unwrap_or(0);
            builder = builder
                .producer(producer_id, epoch, sequence)
                .transactional(self.transactions.is_some());
        }
        let now_ms = epoch_ms(SystemTime::now());
        for (_, record) in records {
            record.append_to(&mut builder, now_ms);
        }
        built(&builder)
    }

    /// As far as the cluster tells. A request that is too large for a broker gets no answer at all.
    fn find_limit(&mut self) -> Limit {
        let (topic, leader) = (&self.options.topic, self.leaders.values().next());
        let (of_topic, of_broker) = ("max.message.bytes", "socket.request.max.bytes");
        let topics = self.cluster.topic_config(topic, of_topic);
        let brokers = leader.map(|leader| self.cluster.broker_config(*leader, of_broker));
        let brokers = brokers.and_then(|told| told.ok().flatten());
        let limit = |value: Option<String>, overhead: usize, owner, key| {
            let size_bytes: usize = value?.parse().ok()?;
            let size_bytes = size_bytes.saturating_sub(overhead);
            Some(Limit {
                size_bytes,
                owner,
                key,
            })
        };
        let limits = [
            limit(topics, 0, "topic", of_topic),
            limit(brokers, REQUEST_OVERHEAD_BYTES, "broker", of_broker),
        ];
        let limits = limits.into_iter().flatten();
        limits
            .min_by_key(|limit| limit.size_bytes)
            .unwrap_or(Limit::NONE)
    }

    /// Sends one batch until it is answered for good or hopeless.
    fn deliver(&mut self, partition: i32, batch: &Bytes) -> Outcome<Answer> {
        let patience = self.cluster.timeout() * 3;
        let give_up_at = Instant::now() + patience;
        let (mut is_told, mut may_be_written) = (false, false);
        loop {
            let failed = match self.attempt(partition, batch) {
                Ok(answer) => {
                    self.away.remove(&partition);
                    return Ok(answer);
                }
                Err(failed) => failed,
            };
            // Who got no answer once does not know whether the batch is there.
            may_be_written |= !failed.is_away;
            let is_away = failed.is_away && !may_be_written;
            let is_known = is_away && self.away.contains(&partition);
            if !failed.retriable || is_known || Instant::now() >= give_up_at {
                if !is_away {
                    return Err(failed.fault);
                }
                self.away.insert(partition);
                let Fault { what, why, .. } = failed.fault;
                return Ok(Answer::Away(why.unwrap_or(what)));
            }
            if failed.fault.exit == Exit::Unreachable && !is_told {
                self.tally.clear();
                say(&format!("{}; trying again", failed.fault.what));
                is_told = true;
            }
            std::thread::sleep(RETRY_BACKOFF);
            // A broker that restarts is unreachable for a moment: keep the old leaders then.
            let _tried_again_soon = self.find_leaders();
        }
    }

    fn attempt(&mut self, partition: i32, batch: &Bytes) -> Result<Answer, Attempt> {
        let leader = *self.leaders.get(&partition).ok_or_else(|| Attempt {
            retriable: true,
            is_away: true,
            fault: Fault::new(
                "E1301",
                Exit::Unreachable,
                format!(
                    "partition {partition} of \"{}\" has no leader",
                    self.options.topic
                ),
            ),
        })?;
        let request = self.request(partition, batch);
        if self.options.acks == Acks::None {
            let connection = self.cluster.connection(leader).map_err(Attempt::lost)?;
            let sent = connection
                .version_of::<api::ProduceRequest>(PRODUCE_VERSION_MAX)
                .and_then(|version| connection.tell(version, &request));
            let sent = sent.map_err(Attempt::lost);
            return sent.map(|()| Answer::Written(None));
        }
        let response = self
            .cluster
            .on_broker(leader, PRODUCE_VERSION_MAX, |_version| request)
            .map_err(Attempt::lost)?;
        let answered = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .next();
        let Some(answered) = answered else {
            return Err(Attempt::lost(Fault::broker(
                "producing",
                -1,
                Some("empty reply"),
            )));
        };
        if answered.error_code == 0 {
            return Ok(Answer::Written(Some(answered.base_offset)));
        }
        if ABOUT_RECORDS.contains(&ErrorCode(answered.error_code)) {
            return Ok(Answer::Refused(refused(answered)));
        }
        Err(self.failed(partition, answered))
    }

    fn failed(
        &self,
        partition: i32,
        answered: &api::produce_response::PartitionProduceResponse,
    ) -> Attempt {
        let (topic, error) = (&self.options.topic, ErrorCode(answered.error_code));
        let doing = format!("producing to \"{topic}\" partition {partition}");
        let fault = Fault::broker(&doing, error.0, said(answered.error_message.as_ref()));
        Attempt {
            retriable: error.retriable(),
            is_away: AWAY.contains(&error),
            fault: match error {
                ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
                    self.cluster.lacking(fault, "WRITE", topic)
                }
                _ => fault,
            },
        }
    }

    fn request(&self, partition: i32, batch: &Bytes) -> api::ProduceRequest {
        let mut data = api::produce_request::PartitionProduceData::default();
        data.index = partition;
        data.records = Some(batch.clone());
        let mut topic = api::produce_request::TopicProduceData::default();
        topic.name = topic_name(&self.options.topic);
        topic.partition_data = vec![data];
        let mut request = api::ProduceRequest::default();
        request.acks = match self.options.acks {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        };
        request.transactional_id = self.transactions.as_ref().map(Transactions::wire_id);
        request.timeout_ms = self.cluster.timeout_ms();
        request.topic_data = vec![topic];
        request
    }

    /// Waits until the topic exists (it may be created by asking) and every partition has a leader;
    /// some of them will do if that takes too long.
    fn find_leaders(&mut self) -> Outcome {
        let names = [self.options.topic.clone()];
        let patience = self.cluster.timeout();
        let give_up_at = Instant::now() + patience;
        loop {
            let response = self
                .cluster
                .metadata(Some(&names), self.options.create_missing)?;
            let Some(topic) = response.topics.iter().find(|t| name_of(t) == names[0]) else {
                return Err(self.missing_topic());
            };
            let led = topic.partitions.iter();
            let led = led.filter(|partition| partition.leader_id.0 >= 0);
            let led = led.map(|partition| (partition.partition_index, partition.leader_id.0));
            let led: BTreeMap<i32, i32> = led.collect();
            let is_enough = led.len() == topic.partitions.len() || Instant::now() >= give_up_at;
            if topic.error_code == 0 && is_enough && !led.is_empty() {
                self.leaders = led;
                self.partition_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
                return Ok(());
            }
            let code = topic.error_code;
            let waiting = match code {
                0 | 5 => true,
                3 => self.options.create_missing && self.cluster.makes_missing_topics(),
                _ => false,
            };
            if !waiting || Instant::now() >= give_up_at {
                return Err(match code {
                    3 => self.missing_topic(),
                    0 => Fault::broker(&format!("topic \"{}\"", names[0]), 5, None),
                    code => Fault::broker(&format!("topic \"{}\"", names[0]), code, None),
                });
            }
            std::thread::sleep(RETRY_BACKOFF);
        }
    }

    /// A topic that is created on the way is announced: its name may be a typing mistake.
    fn find_topic(&mut self) -> Outcome {
        let name = self.options.topic.clone();
        let existing = self.cluster.existing_topics(std::slice::from_ref(&name));
        let missing = existing.err().filter(|fault| fault.id == "E1204");
        // Its name was answered, so the user may describe it.
        let operation = if missing.is_some() { "CREATE" } else { "WRITE" };
        let found = self.find_leaders();
        found.map_err(|fault| self.cluster.lacking(fault, operation, &name))?;
        if let Some(Fault { hint, .. }) = missing {
            let meant = hint.filter(|hint| hint.starts_with("did you mean"));
            let meant = meant.map_or_else(String::new, |hint| format!("; {hint}"));
            say(&format!("topic \"{name}\" is new{meant}"));
        }
        Ok(())
    }

    fn missing_topic(&mut self) -> Fault {
        let name = &self.options.topic;
        let fault = self.cluster.unknown_topic(name);
        match &fault.hint {
            Some(hint) if hint.starts_with("did you mean") => fault,
            _ => fault.hint(format!("`ottla topic create {name}` makes it")),
        }
    }
}

struct Attempt {
    retriable: bool,
    /// Only this partition failed, and nothing was written.
    is_away: bool,
    fault: Fault,
}

impl Attempt {
    /// The connection broke: whether the batch was written is unknown, so it is sent again.
    fn lost(fault: Fault) -> Self {
        Self {
            retriable: fault.exit == Exit::Unreachable,
            is_away: false,
            fault,
        }
    }
}

fn refused(answered: &api::produce_response::PartitionProduceResponse) -> Refused {
    let error = ErrorCode(answered.error_code);
    let why = said(answered.error_message.as_ref()).map_or_else(
        || format!("the broker answered {}", error.name()),
        |message| format!("{message} ({})", error.name()),
    );
    let named = answered.record_errors.iter().filter_map(|named| {
        let index = usize::try_from(named.batch_index).ok()?;
        let message = said(named.batch_index_error_message.as_ref());
        Some((index, message.map_or_else(|| why.clone(), str::to_owned)))
    });
    let named = named.collect();
    Refused { why, named }
}
