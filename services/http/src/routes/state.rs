//! The state of a topic at a cut. The body contains only the requested data. The resolved cut and
//! all other information about the result are in headers.

pub(crate) mod params;

use std::fmt::Display;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use ottla_client::cut;
use ottla_client::record::put_json;
use ottla_client::row::{self, Changed};
use ottla_state::topic::{self, Diff, ResolvedCut, SnapshotOn};
use ottla_state::{Brokers, Digest, StateError, time_text};
use schemars::JsonSchema;
use serde::Serialize;

use self::params::{Between, Listing, OfKey, When};
use super::records::NDJSON;
use crate::decode::decoder;
use crate::input::{Path, Query, within};
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Rebuilds, Step};
use crate::route::JSON;
use crate::session::UserSession;

const PIECE_BYTES: usize = 256 << 10;

struct Head(HeaderMap);

impl Head {
    fn of(moment: &ResolvedCut) -> Head {
        Head(HeaderMap::new())
            .with("ottla-at", cut::name(moment))
            .with("ottla-cut", moment.cut())
            .with_any("ottla-time", moment.time_ms.map(time_text))
            .basis(moment)
    }

    fn basis(self, moment: &ResolvedCut) -> Head {
        self.with_any("ottla-cut-by", moment.by_timestamps.then_some("timestamps"))
            .with_any("ottla-source", moment.is_archived.then_some("archive"))
            .with_any(
                "ottla-may-have-expired",
                moment.may_have_expired.then_some(true),
            )
            .with_any(
                "ottla-partial",
                moment.is_partial().then_some(&moment.complete_from),
            )
    }

    fn with(self, name: &'static str, value: impl Display) -> Head {
        self.with_any(name, Some(value))
    }

    fn with_any(mut self, name: &'static str, value: Option<impl Display>) -> Head {
        if let Some(value) = value {
            let value = HeaderValue::try_from(value.to_string());
            self.0.insert(
                name,
                value.expect("numbers, times and fixed words are valid header values"),
            );
        }
        self
    }

    fn above(self, kind: &str, body: impl IntoResponse) -> Response {
        (self.with("content-type", kind).0, body).into_response()
    }
}

pub(crate) async fn list(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    Path(topic): Path<String>,
    Query(params): Query<Listing>,
) -> Answer<Response> {
    within("limit", params.limit, 1, (1, u32::MAX))?;
    let ((at, after), prefix) = (params.start()?, params.prefix()?);
    let mut rebuild = Rebuild::begin(&rebuilds, &node)?;
    let moment = rebuild.moment(&topic, at, params.when.is_partial()).await?;
    let state = rebuild.state(&moment, &prefix).await?;
    let whole = state.clone();
    let page = rebuild.step(Step::Short, move |_| {
        let (page, last) = match (after, params.limit) {
            (None, None) => (whole, None),
            (_, limit) => whole.page(after, limit.map_or(u64::MAX, u64::from)),
        };
        Ok((page.records(), last))
    });
    let (mut pages, last) = page.await?;
    let head = Head::of(&moment)
        .with("ottla-keys", state.keys())
        .with("ottla-keyless", state.keyless)
        .with("ottla-shadowed", state.shadowed)
        .with_any("ottla-tied", Some(state.tied).filter(|count| *count > 0))
        .with_any("ottla-next", last.map(|last| params::after(last, &moment)));
    if last.is_some() {
        rebuilds.keep((node.principal(), prefix), state);
    }
    let mut decoder = decoder(&node, params.decode);
    let lines = rebuild.lines(move |brokers, piece| {
        decoder.begin_portion();
        while piece.len() < PIECE_BYTES
            && let Some(page) = pages.next(brokers)?
        {
            piece.reserve(page.batches.len() * 3 / 2);
            page.each(|record| {
                decoder
                    .row(&topic, || row::of_page(page.partition, record))
                    .put_line(piece);
                Ok::<_, StateError>(())
            })?;
        }
        Ok(())
    });
    Ok(head.above(NDJSON, lines))
}

pub(crate) async fn key(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    uri: Uri,
    Query(params): Query<OfKey>,
) -> Answer<Response> {
    let (topic, key) = params.topic_and_key(&uri)?;
    let mut rebuild = Rebuild::begin(&rebuilds, &node)?;
    let moment = rebuild
        .moment(&topic, params.when.parse()?, params.when.is_partial())
        .await?;
    let head = Head::of(&moment);
    let mut decoder = decoder(&node, params.decode);
    let found = rebuild.step(Step::Key, move |brokers| {
        let (found, mut line) = (moment.get(brokers, &[&key])?, Vec::new());
        if let Some(entry) = &found.entry {
            decoder
                .row(&moment.topic, || row::of_entry(entry))
                .put_line(&mut line);
        }
        Ok((line, found.others, found.is_tied))
    });
    let (line, others, is_tied) = found.await?;
    let others = others
        .iter()
        .map(|one| format!("{}:{}", one.partition, one.offset));
    let head = head.with_any("ottla-tied", is_tied.then_some(1)).with_any(
        "ottla-also-in",
        others.reduce(|all, next| all + "," + &next),
    );
    if line.is_empty() {
        let detail = format!("the key is not in this state of \"{topic}\"");
        let hint = "append /history to the key to see when it was written and deleted";
        let absent = Problem::new(StatusCode::NOT_FOUND, "E1721", detail, hint);
        return Ok((head.0, absent).into_response());
    }
    Ok(head.above(JSON, line))
}

pub(crate) async fn history(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    uri: Uri,
    Query(params): Query<OfKey>,
) -> Answer<Response> {
    let (topic, key) = params.topic_and_key(&uri)?;
    let mut rebuild = Rebuild::begin(&rebuilds, &node)?;
    let moment = rebuild
        .moment(&topic, params.when.parse()?, params.when.is_partial())
        .await?;
    let head = Head::of(&moment);
    let mut entries = rebuild
        .step(Step::Key, move |brokers| moment.history(brokers, &[&key]))
        .await?;
    let mut decoder = decoder(&node, params.decode);
    let lines = rebuild.lines(move |brokers, piece| {
        decoder.begin_portion();
        while piece.len() < PIECE_BYTES
            && let Some(entry) = entries.next(brokers)?
        {
            decoder
                .row(&topic, || row::of_history(&entry))
                .put_line(piece);
        }
        Ok(())
    });
    Ok(head.above(NDJSON, lines))
}

pub(crate) async fn diff(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    Path(topic): Path<String>,
    Query(params): Query<Between>,
) -> Answer<Response> {
    let is_partial = params.is_partial();
    let to = params.to.filter(|to| !to.is_empty());
    let (from, to) = (
        cut::parse(&params.from)?,
        cut::parse(to.as_deref().unwrap_or("latest"))?,
    );
    let prefix = params.prefix.unwrap_or_default().into_bytes();
    let mut rebuild = Rebuild::begin(&rebuilds, &node)?;
    let (from, to) = (
        rebuild.moment(&topic, from, is_partial).await?,
        rebuild.moment(&topic, to, is_partial).await?,
    );
    let head = Head::of(&to).with("ottla-from", from.cut()).basis(&from);
    let permit = Arc::clone(&rebuilds.differences).acquire_owned().await;
    let (from, to) = (
        rebuild.state(&from, &prefix).await?,
        rebuild.state(&to, &prefix).await?,
    );
    let head = head.with("ottla-keyless", to.keyless);
    let diff = rebuild.step(Step::Pass, move |brokers| {
        Diff::between(brokers, &from, &to)
    });
    let mut diff = diff.await?;
    let head = head
        .with("ottla-added", diff.added)
        .with("ottla-changed", diff.changed)
        .with("ottla-removed", diff.removed);
    let mut decoder = decoder(&node, params.decode);
    let lines = rebuild.lines(move |brokers, piece| {
        decoder.begin_portion();
        let _held_until_done = &permit;
        while piece.len() < PIECE_BYTES
            && let Some(change) = diff.next(brokers)?
        {
            let decoded = decoder.sides(&topic, row::of_change(&change));
            put_json(&Changed::new(&change, &decoded), piece);
            piece.push(b'\n');
        }
        Ok(())
    });
    Ok(head.above(NDJSON, lines))
}

#[derive(Serialize, JsonSchema)]
struct Sums {
    keys: u64,
    /// The digest of keys, values and headers, in hexadecimal.
    digest: String,
    digest_without_headers: String,
}

impl From<Digest> for Sums {
    fn from(digest: Digest) -> Sums {
        Sums {
            keys: digest.keys,
            digest: digest.whole.to_string(),
            digest_without_headers: digest.without_headers.to_string(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct PartitionDigest {
    partition: i32,
    offset: i64,
    #[serde(flatten)]
    sums: Sums,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Digests {
    topic: String,
    cut: String,
    partitions: Vec<PartitionDigest>,
    #[serde(flatten)]
    all: Sums,
}

pub(crate) async fn digest(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    Path(topic): Path<String>,
    Query(when): Query<When>,
) -> Answer<Response> {
    let mut rebuild = Rebuild::begin(&rebuilds, &node)?;
    let moment = rebuild
        .moment(&topic, when.parse()?, when.is_partial())
        .await?;
    let (head, cut) = (Head::of(&moment), moment.cut());
    let digests = rebuild
        .step(Step::Pass, move |brokers| moment.digest(brokers))
        .await?;
    let (mut all, mut partitions) = (Digest::default(), Vec::new());
    for ((partition, &offset), digest) in (0..).zip(&cut.0).zip(digests) {
        all += digest;
        partitions.push(PartitionDigest {
            partition,
            offset,
            sums: digest.into(),
        });
    }
    let (cut, all) = (cut.to_string(), all.into());
    Ok(head.above(
        JSON,
        Json(Digests {
            topic,
            cut,
            partitions,
            all,
        }),
    ))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Window {
    /// The oldest cut, as offsets.
    from: String,
    /// The latest cut, as offsets.
    to: String,
    /// The oldest cut, as a time.
    from_time: String,
    /// The brokers' current time.
    to_time: String,
}

pub(crate) async fn window(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    Path(topic): Path<String>,
) -> Answer<Json<Window>> {
    let mut rebuild = Rebuild::begin(&rebuilds, &node)?;
    let window = rebuild
        .step(Step::Short, move |brokers| topic::window(brokers, &topic))
        .await?;
    Ok(Json(Window {
        from: window.from.to_string(),
        to: window.to.to_string(),
        from_time: time_text(window.from_ms),
        to_time: time_text(window.to_ms),
    }))
}

#[derive(Serialize, JsonSchema)]
struct Snapshot {
    #[serde(flatten)]
    of: PartitionDigest,
    broker: i32,
    taken: String,
    size_bytes: u64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Snapshots {
    topic: String,
    /// The snapshots. Each replica has its own.
    snapshots: Vec<Snapshot>,
}

pub(crate) async fn take_snapshots(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    topic: Path<String>,
) -> Answer<Json<Snapshots>> {
    on_snapshots(&rebuilds, node, topic.0, Step::Pass, topic::take_snapshots).await
}

pub(crate) async fn snapshots(
    node: UserSession,
    State(rebuilds): State<Arc<Rebuilds>>,
    topic: Path<String>,
) -> Answer<Json<Snapshots>> {
    on_snapshots(&rebuilds, node, topic.0, Step::Short, topic::snapshots).await
}

async fn on_snapshots(
    rebuilds: &Arc<Rebuilds>,
    node: UserSession,
    topic: String,
    step: Step,
    act: fn(&mut dyn Brokers, &str) -> Result<Vec<SnapshotOn>, StateError>,
) -> Answer<Json<Snapshots>> {
    let shown = |SnapshotOn {
                     partition,
                     broker,
                     snapshot,
                 }| Snapshot {
        of: PartitionDigest {
            partition,
            offset: snapshot.offset,
            sums: snapshot.digest.into(),
        },
        broker: broker.0,
        taken: time_text(snapshot.taken_ms),
        size_bytes: snapshot.size_bytes,
    };
    let work = move |brokers: &mut dyn Brokers| {
        let snapshots = act(brokers, &topic)?.into_iter().map(shown).collect();
        Ok(Json(Snapshots { topic, snapshots }))
    };
    Rebuild::begin(rebuilds, &node)?.step(step, work).await
}
