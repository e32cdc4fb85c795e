//! Consuming as a member of a group: join, poll, commit and leave.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_client::cluster::offsets::At;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::consumer::reader::PollLimits;
use ottla_client::error::{Error, Outcome};
use ottla_client::record::Record;
use ottla_protocol::error::ErrorCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, NoInputs};
use crate::decode::{Decode, Format, decoder, formats};
use crate::input::{Body, Path, Query, check_name, check_topic, within};
use crate::members::consumer::{ConsumerState, Subscription};
use crate::members::{Member, Members, start_member};
use crate::message::RecordSchema;
use crate::problem::{Answer, Problem};
use crate::scan::{Isolation, PORTION};
use crate::session::UserSession;
use crate::state::TIMEOUT;

/// The default name of a consumer.
const UNNAMED: &str = "http";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Join {
    /// The consumer's name in later requests. Joining again under the same name resumes at the
    /// committed offsets.
    consumer_id: String,
    /// The topics to subscribe to.
    #[schemars(length(min = 1))]
    topics: Vec<String>,
    /// Where to start in partitions without a committed offset: `start` (the default), `end`,
    /// `@-2h`.
    from: Option<String>,
    /// `read_uncommitted` also shows the records of open and aborted transactions.
    isolation: Option<Isolation>,
    /// The consumer leaves the group after this long without a request. The default is 300,000.
    #[schemars(range(min = 1_000, max = 86_400_000))]
    idle_timeout_ms: Option<u32>,
}

impl Join {
    async fn subscription(&self, node: &UserSession) -> Answer<Subscription> {
        check_name("consumer_id", &self.consumer_id)?;
        if self.topics.is_empty() {
            return Err(Problem::usage("topics must not be empty"));
        }
        self.topics
            .iter()
            .try_for_each(|topic| check_topic(topic))?;
        let idle_ms = self.idle_timeout_ms.unwrap_or(300_000);
        let idle_ms = within("idle_timeout_ms", idle_ms, 1_000..=86_400_000)?;
        let start =
            ReadPosition::parse(self.from.as_deref().unwrap_or("start"), SystemTime::now())?;
        let topics = self.topics.clone();
        node.ask(move |cluster| Ok(cluster.existing_topics(&topics)?))
            .await?;
        Ok(Subscription {
            topics: self.topics.iter().cloned().collect(),
            start,
            read_committed: self.isolation != Some(Isolation::ReadUncommitted),
            idle_max: Duration::from_millis(idle_ms.into()),
        })
    }
}

#[derive(Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Position {
    /// May be omitted if the consumer reads only one topic.
    topic: Option<String>,
    partition: i32,
    /// The offset of the next record to read: the offset of the last processed record plus one.
    #[schemars(range(min = 0))]
    offset: i64,
}

fn positions(offsets: BTreeMap<At, i64>) -> Vec<Position> {
    let position = |((topic, partition), offset)| Position {
        topic: Some(topic),
        partition,
        offset,
    };
    offsets.into_iter().map(position).collect()
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Joined {
    group: String,
    consumer_id: String,
    topics: BTreeSet<String>,
    /// The assigned partitions with their start offsets. `null` while the group is still waiting
    /// for other members.
    assignment: Option<Vec<Position>>,
}

pub(crate) async fn join(
    node: UserSession,
    State(members): State<Arc<Members<Subscription>>>,
    Path(group): Path<String>,
    Body(join): Body<Join>,
) -> Answer<Json<Joined>> {
    let consumer = start_member(
        &members,
        &node,
        &group,
        &join.consumer_id,
        join.subscription(&node).await?,
    )?;
    let assigned = consumer.run(TIMEOUT, |state| state.reader.next_offsets(), |_, _| {});
    Ok(Json(Joined {
        assignment: assigned.await?.map(positions),
        group,
        consumer_id: join.consumer_id,
        topics: consumer.subscription.topics.clone(),
    }))
}

pub(crate) async fn leave(
    node: UserSession,
    State(members): State<Arc<Members<Subscription>>>,
    Path((group, id)): Path<(String, String)>,
    Change(NoInputs {}, dry_run): Change,
) -> Answer<Response> {
    let consumer = members.get(&node, &group, &id)?;
    if !dry_run.0 {
        members.remove(&consumer);
        let _it_leaves_later = tokio::time::timeout(TIMEOUT, consumer.left()).await;
    }
    Ok(dry_run.done())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Poll {
    /// The group's id.
    group: String,
    /// The consumer's name. Defaults to the group's only consumer on this broker. A consumer that
    /// does not exist yet joins the group.
    consumer: Option<String>,
    /// The maximum number of records. The default is 500.
    #[schemars(range(min = 1, max = 10_000))]
    max: Option<u32>,
    /// How long to wait for the first record. The default is 1,000.
    #[schemars(range(max = 30_000))]
    timeout_ms: Option<u32>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    decode: Option<Decode>,
    /// The format in which keys are stored.
    key_format: Option<Format>,
    /// The format in which values are stored.
    value_format: Option<Format>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Consumed {
    group: String,
    consumer_id: String,
    /// The records, in offset order within each partition.
    #[schemars(with = "Vec<RecordSchema>")]
    messages: Vec<Record>,
}

pub(crate) async fn consume(
    node: UserSession,
    State(members): State<Arc<Members<Subscription>>>,
    Path(topic): Path<String>,
    Query(poll): Query<Poll>,
) -> Answer<Json<Consumed>> {
    let records = within("max", poll.max.unwrap_or(500), 1..=10_000)? as usize;
    let wait_ms = within("timeout_ms", poll.timeout_ms.unwrap_or(1_000), 0..=30_000)?;
    let consumer = consumer_for(&members, &node, &topic, &poll).await?;
    if !consumer.subscription.topics.contains(&topic) {
        let detail = format!(
            "consumer \"{}\" does not read topic \"{topic}\"",
            consumer.id
        );
        let hint = "join again with all of the consumer's topics, or name another consumer with \
             &consumer=";
        return Err(Problem::new(StatusCode::CONFLICT, "E1608", detail, hint));
    }
    let until = Instant::now() + Duration::from_millis(wait_ms.into());
    // Poll in short steps, so that the member can send heartbeats and handle commits in between.
    let messages = loop {
        let wait = until
            .saturating_duration_since(Instant::now())
            .min(PORTION.wait);
        let topic = topic.clone();
        let mut decoder =
            decoder(&node, poll.decode).with_formats(formats(poll.key_format, poll.value_format));
        let take = move |state: &mut ConsumerState| {
            let topic = Some(topic.as_str());
            let mut read = state
                .reader
                .poll_for(PollLimits {
                    wait,
                    records,
                    topic,
                    ..PORTION
                })?
                .into_iter();
            let taken = decoder.portion(&mut read).collect();
            state.reader.put_back(read.as_slice());
            Ok(taken)
        };
        let put_back = |state: &mut ConsumerState, taken: Outcome<Vec<Record>>| {
            state.reader.put_back(&taken.unwrap_or_default())
        };
        let taken = consumer
            .run(TIMEOUT, take, put_back)
            .await?
            .transpose()?
            .unwrap_or_default();
        if !taken.is_empty() || Instant::now() >= until {
            break taken;
        }
    };
    Ok(Json(Consumed {
        group: poll.group,
        consumer_id: consumer.id.clone(),
        messages,
    }))
}

/// Returns the consumer that a poll refers to, and starts it if it does not exist.
async fn consumer_for(
    members: &Arc<Members<Subscription>>,
    node: &UserSession,
    topic: &str,
    poll: &Poll,
) -> Answer<Arc<Member<Subscription>>> {
    check_name("group", &poll.group)?;
    let id = match (&poll.consumer, &members.of_group(node, &poll.group)[..]) {
        (Some(named), _) => named,
        (None, []) => UNNAMED,
        (None, [only]) => return Ok(Arc::clone(only)),
        (None, several) => {
            let detail = format!(
                "the group has {} consumers on this broker, and the request does not name one",
                several.len()
            );
            let hint = "add &consumer=NAME, and quote the URL in a shell";
            return Err(Problem::new(StatusCode::BAD_REQUEST, "E1606", detail, hint));
        }
    };
    if let Ok(there) = members.get(node, &poll.group, id) {
        return Ok(there);
    }
    let join = Join {
        consumer_id: id.to_owned(),
        topics: vec![topic.to_owned()],
        ..Join::default()
    };
    let subscription = join.subscription(node).await?;
    // Another request may have started the consumer in the meantime.
    members
        .get(node, &poll.group, id)
        .or_else(|_| start_member(members, node, &poll.group, id, subscription))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Commit {
    /// The offsets to commit. Each has `partition`, the `offset` of the next record to read, and
    /// `topic` if the consumer reads several. By default, everything delivered to the consumer is
    /// committed.
    offsets: Option<Vec<Position>>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Committed {
    committed: Vec<Position>,
}

pub(crate) async fn commit(
    node: UserSession,
    State(members): State<Arc<Members<Subscription>>>,
    Path((group, id)): Path<(String, String)>,
    Change(commit, dry_run): Change<Commit>,
) -> Answer<Response> {
    let consumer = members.get(&node, &group, &id)?;
    let topics = &consumer.subscription.topics;
    let named = commit
        .offsets
        .map(|named| by_partition(named, topics))
        .transpose()?;
    let work = move |state: &mut ConsumerState| {
        let own = state.reader.next_offsets();
        let mut partitions = named.iter().flat_map(BTreeMap::keys);
        if let Some((topic, partition)) = partitions.find(|at| !own.contains_key(at)) {
            let detail = format!(
                "\"{topic}\" partition {partition} is not assigned to this consumer; nothing was committed"
            );
            let hint = "omit that partition: its new owner resumes at the last committed offset";
            return Err(Problem::new(StatusCode::CONFLICT, "E1608", detail, hint));
        }
        let offsets = named.unwrap_or(own);
        if !dry_run.0 {
            state
                .member
                .commit_now(&mut state.reader.cluster, &offsets)?;
        }
        Ok(dry_run.answer(Committed {
            committed: positions(offsets),
        }))
    };
    consumer
        .run(TIMEOUT, work, |_, _| {})
        .await?
        .ok_or_else(|| {
            let why = "the group is still waiting for its other members";
            Error::broker("committing", ErrorCode::REBALANCE_IN_PROGRESS.0, Some(why))
        })?
}

fn by_partition(named: Vec<Position>, topics: &BTreeSet<String>) -> Answer<BTreeMap<At, i64>> {
    let only = topics.first().filter(|_| topics.len() == 1);
    let entry = |one: Position| match one.topic.or_else(|| only.cloned()) {
        _ if one.offset < 0 => Err(Problem::usage("an offset must not be negative")),
        Some(topic) => Ok(((topic, one.partition), one.offset)),
        None => Err(Problem::usage(
            "the consumer reads several topics, so each offset needs its topic",
        )),
    };
    named.into_iter().map(entry).collect()
}
