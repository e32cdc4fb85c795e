//! Working on a topic as a queue: taking records from a share group, and acknowledging them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_client::group::seek;
use ottla_client::record::Record;
use ottla_client::share::AcknowledgeType;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::decode::{Decode, Format, decoder, formats};
use crate::input::{Path, Query, check_name, within};
use crate::members::worker::{Delivery, Queue, Receipt, WorkerState};
use crate::members::{Member, Members, start_member};
use crate::message::RecordSchema;
use crate::problem::{Answer, Problem};
use crate::scan::PORTION;
use crate::session::UserSession;
use crate::state::TIMEOUT;

/// The most records in one response, and the most receipts in one request.
const RECORDS_MAX: u32 = 1_000;
/// Even a request that does not wait for records waits this long for its turn.
const TURN_WAIT_MIN: Duration = Duration::from_secs(1);

type Workers = Arc<Members<Queue>>;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Take {
    /// The maximum number of records. The default is 1.
    #[schemars(range(min = 1, max = 1_000))]
    max: Option<u32>,
    /// How long to wait for the first record. The default is 10,000.
    #[schemars(range(max = 30_000))]
    timeout_ms: Option<u32>,
    /// Where a group without start offsets in this topic begins: `start`, `end`, `@-2h`. By default
    /// the group's `share.auto.offset.reset` decides, which is the end unless it is set.
    from: Option<String>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    decode: Option<Decode>,
    /// The format in which keys are stored.
    key_format: Option<Format>,
    /// The format in which values are stored.
    value_format: Option<Format>,
    /// The name of the group's member that takes the records. By default, a user's requests for
    /// this group and topic share one member.
    worker: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OfWorker {
    /// The name that was given when the records were taken.
    worker: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Taken {
    messages: Vec<TakenRecord>,
}

#[derive(Serialize, JsonSchema)]
struct TakenRecord {
    /// Identifies this delivery when it is acknowledged.
    receipt: String,
    /// The record is locked for at least this long.
    lock_ms: u64,
    #[serde(flatten)]
    #[schemars(with = "RecordSchema")]
    record: Record,
}

fn remaining_ms(until: Instant) -> u64 {
    until.saturating_duration_since(Instant::now()).as_millis() as u64
}

fn worker_name(named: Option<&str>, topic: &str) -> Answer<String> {
    let name = named.map_or_else(|| format!("http-{topic}"), str::to_owned);
    check_name("worker", &name)?;
    Ok(name)
}

fn check_takes_from(worker: &Member<Queue>, topic: &str) -> Answer<()> {
    let own = &worker.subscription.topic;
    if own == topic {
        return Ok(());
    }
    let detail = format!("worker \"{}\" takes records from \"{own}\"", worker.id);
    let hint = "give each topic its own worker name, or omit the name";
    Err(Problem::new(StatusCode::CONFLICT, "E1608", detail, hint))
}

pub(crate) async fn take(
    node: UserSession,
    State(workers): State<Workers>,
    Path((group, topic)): Path<(String, String)>,
    Query(take): Query<Take>,
) -> Answer<Json<Taken>> {
    let most = within("max", take.max.unwrap_or(1), 1..=RECORDS_MAX)? as usize;
    let wait_ms = within("timeout_ms", take.timeout_ms.unwrap_or(10_000), 0..=30_000)?;
    let name = worker_name(take.worker.as_deref(), &topic)?;
    let from = take
        .from
        .map(|text| seek::parse_to(&text, SystemTime::now()));
    let queue = Queue {
        topic: topic.clone(),
        from: from.transpose()?,
        turn: tokio::sync::Mutex::default(),
    };
    let worker = match workers.get(&node, &group, &name) {
        Ok(worker) => worker,
        Err(_) => start_member(&workers, &node, &group, &name, queue)?,
    };
    check_takes_from(&worker, &topic)?;
    let wait = Duration::from_millis(wait_ms.into());
    let until = Instant::now() + wait;
    let turn = worker.subscription.turn.lock();
    let Ok(_turn) = tokio::time::timeout(wait.max(TURN_WAIT_MIN), turn).await else {
        let messages = Vec::new();
        return Ok(Json(Taken { messages }));
    };
    // Fetch in short steps, so that the worker can handle acknowledgements in between.
    let deliveries = loop {
        let wait = until.saturating_duration_since(Instant::now());
        let mut decoder =
            decoder(&node, take.decode).with_formats(formats(take.key_format, take.value_format));
        let step =
            move |state: &mut WorkerState| state.take(most, wait.min(PORTION.wait), &mut decoder);
        let put_back = |state: &mut WorkerState, taken: Answer<Vec<Delivery>>| {
            state.put_back(taken.unwrap_or_default());
        };
        let taken = worker.run(TIMEOUT, step, put_back).await?;
        let taken = taken.transpose()?.unwrap_or_default();
        if !taken.is_empty() || Instant::now() >= until {
            break taken;
        }
    };
    let shown = deliveries.into_iter().map(|one| TakenRecord {
        receipt: one.receipt.to_string(),
        lock_ms: remaining_ms(one.locked_until),
        record: one.record,
    });
    let messages = shown.collect();
    Ok(Json(Taken { messages }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Receipts {
    /// The receipts of records that are done.
    accept: Vec<String>,
    /// The receipts of records that are to be delivered again, up to the group's delivery limit.
    release: Vec<String>,
    /// The receipts of records that are not to be delivered again. They get a dead letter if the
    /// group has a topic for them.
    reject: Vec<String>,
    /// The receipts of records that need more time. Their locks begin again.
    renew: Vec<String>,
    /// The name that was given when the records were taken.
    worker: Option<String>,
}

impl Receipts {
    fn parse(&self) -> Answer<Vec<(Receipt, AcknowledgeType)>> {
        let mut all = Vec::new();
        let mut seen = BTreeSet::new();
        for (texts, kind) in [
            (&self.accept, AcknowledgeType::Accept),
            (&self.release, AcknowledgeType::Release),
            (&self.reject, AcknowledgeType::Reject),
            (&self.renew, AcknowledgeType::Renew),
        ] {
            for text in texts {
                let invalid = || Problem::usage(format!("\"{text}\" is not a receipt"));
                let receipt = Receipt::parse(text).ok_or_else(invalid)?;
                if !seen.insert(receipt) {
                    return Err(Problem::usage(format!("receipt {text} is given twice")));
                }
                all.push((receipt, kind));
            }
        }
        within("the number of receipts", all.len() as u32, 0..=RECORDS_MAX)?;
        Ok(all)
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Acknowledged {
    /// One result for each receipt, in the order accept, release, reject, renew.
    results: Vec<ReceiptResult>,
}

#[derive(Serialize, JsonSchema)]
struct ReceiptResult {
    receipt: String,
    /// For a renewed record: it is locked for at least this long.
    #[serde(skip_serializing_if = "Option::is_none")]
    lock_ms: Option<u64>,
    /// Present if the acknowledgement was not confirmed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

pub(crate) async fn acknowledge(
    node: UserSession,
    State(workers): State<Workers>,
    Path((group, topic)): Path<(String, String)>,
    Change(receipts, dry_run): Change<Receipts>,
) -> Answer<Response> {
    let asked = receipts.parse()?;
    let name = worker_name(receipts.worker.as_deref(), &topic)?;
    let worker = workers.get(&node, &group, &name)?;
    check_takes_from(&worker, &topic)?;
    let work = move |state: &mut WorkerState| {
        let outcomes = match dry_run.0 {
            true => Vec::from_iter(asked.iter().map(|(it, _)| state.check(*it).map(|()| None))),
            false => state.acknowledge(&asked),
        };
        let outcomes = outcomes.into_iter().zip(&asked);
        Vec::from_iter(outcomes.map(|(outcome, (receipt, _))| ReceiptResult {
            receipt: receipt.to_string(),
            lock_ms: outcome.as_ref().ok().and_then(|it| it.map(remaining_ms)),
            error: outcome.err(),
        }))
    };
    let results = worker.run(TIMEOUT, work, |_, _| {}).await?;
    let results =
        results.ok_or_else(|| Problem::busy("the worker is busy, so nothing was acknowledged"))?;
    let errors = Vec::from_iter(results.iter().filter_map(|one| one.error.as_ref()));
    let status = match errors.first() {
        None => StatusCode::OK,
        Some(first)
            if errors.len() == results.len()
                && errors.iter().all(|one| one.status == first.status) =>
        {
            return Err(Problem::clone(first));
        }
        Some(_) => StatusCode::MULTI_STATUS,
    };
    Ok(dry_run.answer_with(status, Acknowledged { results }))
}

pub(crate) async fn leave(
    node: UserSession,
    State(workers): State<Workers>,
    Path((group, topic)): Path<(String, String)>,
    Change(of, dry_run): Change<OfWorker>,
) -> Answer<Response> {
    let worker = workers.get(&node, &group, &worker_name(of.worker.as_deref(), &topic)?)?;
    check_takes_from(&worker, &topic)?;
    if !dry_run.0 {
        workers.remove(&worker);
        let _it_leaves_later = tokio::time::timeout(TIMEOUT, worker.left()).await;
    }
    Ok(dry_run.done())
}
