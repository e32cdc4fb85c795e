//! The state of a topic at a cut. The body contains only the requested data. The resolved cut and
//! all other information about the result are in headers.

pub(crate) mod activity;
pub(crate) mod blame;
pub(crate) mod params;
pub(crate) mod revert;
mod select;
pub(crate) mod undo;
pub(crate) mod writers;

use std::fmt::Display;
use std::sync::Arc;

use axum::Json;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use ottla_admin::history::KeyHistory;
use ottla_client::cut;
use ottla_client::record::put_json;
use ottla_client::row::{self, Changed};
use ottla_controller::version::Level;
use ottla_state::topic::{self, Diff, ResolvedCut, SnapshotOn};
use ottla_state::{Brokers, Digest, StateError, time_text};
use schemars::JsonSchema;
use serde::Serialize;

use self::params::{Between, Listing, Lookup, OfKey, When, is_on, topic_and_key};
use super::records::NDJSON;
use crate::decode::{decoder, formats};
use crate::field_changes::{FieldChanges, WithFields};
use crate::input::{Path, Query, within};
use crate::problem::{Answer, Problem};
use crate::rebuilds::{PIECE_BYTES, Rebuild, Step};
use crate::route::JSON;
use crate::session::UserSession;

struct StateHeaders(HeaderMap);

impl StateHeaders {
    fn of(cut: &ResolvedCut) -> StateHeaders {
        StateHeaders(HeaderMap::new())
            .with("ottla-at", cut::name(cut))
            .with("ottla-cut", cut.offsets())
            .with_optional("ottla-time", cut.time_ms.map(time_text))
            .basis(cut)
    }

    fn basis(self, cut: &ResolvedCut) -> StateHeaders {
        self.with_optional("ottla-cut-by", cut.by_timestamps.then_some("timestamps"))
            .with_optional("ottla-source", cut.is_archived.then_some("archive"))
            .with_optional(
                "ottla-may-have-expired",
                cut.may_have_expired.then_some(true),
            )
            .with_optional(
                "ottla-partial",
                cut.is_partial().then_some(&cut.complete_from),
            )
    }

    fn removed_events(self, count: u64) -> StateHeaders {
        self.with_optional("ottla-events-removed", (count > 0).then_some(count))
    }

    fn with(self, name: &'static str, value: impl Display) -> StateHeaders {
        self.with_optional(name, Some(value))
    }

    fn with_optional(mut self, name: &'static str, value: Option<impl Display>) -> StateHeaders {
        if let Some(value) = value {
            let value = HeaderValue::try_from(value.to_string());
            self.0.insert(
                name,
                value.expect("numbers, times and fixed words are valid header values"),
            );
        }
        self
    }

    fn with_body(self, kind: &str, body: impl IntoResponse) -> Response {
        (self.with("content-type", kind).0, body).into_response()
    }
}

fn feature_level(node: &UserSession) -> Answer<i16> {
    Ok(Level::of(&node.broker()?.metadata.image()).0)
}

pub(crate) async fn list(
    Path(topic): Path<String>,
    Query(params): Query<Listing>,
    mut rebuild: Rebuild,
) -> Answer<Response> {
    within("limit", params.limit.unwrap_or(1), 1..=u32::MAX)?;
    let (at, after) = params.start()?;
    let prefix = params.prefix()?;
    let selection = params.select.parse(
        params.when.is_partial(),
        formats(params.key_format, params.value_format),
    )?;
    let cut = rebuild
        .resolve_cut(&topic, at, params.when.is_partial())
        .await?;
    let state = select::state(&mut rebuild, &cut, &prefix, &selection).await?;
    let whole = state.clone();
    let page = rebuild.step(Step::Short, move |_| {
        Ok(match (after, params.limit) {
            (None, None) => (whole, None),
            (_, limit) => whole.page(after, limit.map_or(u64::MAX, u64::from)),
        })
    });
    let (page, last) = page.await?;
    let head = StateHeaders::of(&cut)
        .with("ottla-keys", state.keys())
        .with("ottla-keyless", state.keyless)
        .with("ottla-shadowed", state.shadowed)
        .with_optional("ottla-tied", Some(state.tied).filter(|count| *count > 0))
        .with_optional("ottla-next", last.map(|last| params::after(last, &cut)));
    if last.is_some() {
        rebuild.keep(&prefix, &selection, state);
    }
    let mut decoder = decoder(&rebuild.node, params.decode)
        .with_formats(formats(params.key_format, params.value_format));
    if selection.fold.is_some() {
        let (lines, removed) = select::folded(rebuild, page, selection, decoder).await?;
        return Ok(head.removed_events(removed).with_body(NDJSON, lines));
    }
    let mut pages = page.records();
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
    Ok(head.with_body(NDJSON, lines))
}

pub(crate) async fn key(
    uri: Uri,
    Query(params): Query<Lookup>,
    mut rebuild: Rebuild,
) -> Answer<Response> {
    let (topic, key) = topic_and_key(&uri, params.base64.as_deref(), params.key_format)?;
    let selection = params.select.parse(
        params.when.is_partial(),
        formats(params.key_format, params.value_format),
    )?;
    let cut = match selection.fold {
        None => {
            params
                .when
                .resolve_for_key(&topic, &key, &mut rebuild)
                .await?
        }
        Some(_) => params.when.resolve(&topic, &mut rebuild).await?,
    };
    let head = StateHeaders::of(&cut);
    let mut decoder = decoder(&rebuild.node, params.decode)
        .with_formats(formats(params.key_format, params.value_format));
    let mut decode = select::decode(&rebuild.node, &cut, &selection);
    let found = rebuild.step(Step::Key, move |brokers| {
        let value = selection.get(brokers, &cut, &[&key], &mut decode)?;
        let mut line = Vec::new();
        if let Some(entry) = &value.found.entry {
            decoder
                .row(&cut.topic, || row::of_entry(entry))
                .put_line(&mut line);
        }
        Ok((line, value))
    });
    let (line, value) = found.await?;
    let others = value
        .found
        .others
        .iter()
        .map(|one| format!("{}:{}", one.partition, one.offset));
    let head = head
        .removed_events(value.removed)
        .with_optional("ottla-tied", value.found.is_tied.then_some(1))
        .with_optional(
            "ottla-also-in",
            others.reduce(|all, next| all + "," + &next),
        );
    if line.is_empty() {
        let detail = if value.is_filtered_out {
            "the key's value does not satisfy the conditions".to_owned()
        } else {
            format!("the key is not in this state of \"{topic}\"")
        };
        let hint = "append /history to the key to see when it was written and deleted";
        let absent = Problem::new(StatusCode::NOT_FOUND, "E1721", detail, hint);
        return Ok((head.0, absent).into_response());
    }
    Ok(head.with_body(JSON, line))
}

pub(crate) async fn history(
    uri: Uri,
    Query(params): Query<OfKey>,
    mut rebuild: Rebuild,
) -> Answer<Response> {
    let (topic, key) = topic_and_key(&uri, params.base64.as_deref(), params.key_format)?;
    let cut = params.when.resolve(&topic, &mut rebuild).await?;
    let head = StateHeaders::of(&cut);
    let level = feature_level(&rebuild.node)?;
    let mut entries = rebuild
        .step(Step::Key, move |brokers| {
            KeyHistory::of(brokers, &cut, &[&key], level)
        })
        .await?;
    let has_fields = is_on(params.fields.as_deref());
    let mut previous: Option<Vec<u8>> = None;
    let mut decoder = decoder(&rebuild.node, params.decode)
        .with_formats(formats(params.key_format, params.value_format));
    let lines = rebuild.lines(move |brokers, piece| {
        decoder.begin_portion();
        while piece.len() < PIECE_BYTES
            && let Some(entry) = entries.next(brokers)?
        {
            let row = decoder.row(&topic, || entry.row());
            let value = row.shown()[1].text().filter(|_| has_fields).map(Vec::from);
            row.put_line(piece);
            if has_fields {
                FieldChanges::between(previous.as_deref(), value.as_deref()).add_to_line(piece);
                previous = value;
            }
        }
        Ok(())
    });
    Ok(head.with_body(NDJSON, lines))
}

pub(crate) async fn diff(
    Path(topic): Path<String>,
    Query(params): Query<Between>,
    mut rebuild: Rebuild,
) -> Answer<Response> {
    let is_partial = params.is_partial();
    let has_fields = is_on(params.fields.as_deref());
    let to = params.to.filter(|to| !to.is_empty());
    let from = cut::parse(&params.from)?;
    let to = cut::parse(to.as_deref().unwrap_or("latest"))?;
    let prefix = params.prefix.unwrap_or_default().into_bytes();
    let from = rebuild.resolve_cut(&topic, from, is_partial).await?;
    let to = rebuild.resolve_cut(&topic, to, is_partial).await?;
    let head = StateHeaders::of(&to)
        .with("ottla-from", from.offsets())
        .basis(&from);
    let permit = Arc::clone(&rebuild.rebuilds.differences)
        .acquire_owned()
        .await;
    let from = rebuild.state(&from, &prefix).await?;
    let to = rebuild.state(&to, &prefix).await?;
    let head = head.with("ottla-keyless", to.keyless);
    let diff = rebuild.step(Step::Pass, move |brokers| {
        Diff::between(brokers, &from, &to)
    });
    let mut diff = diff.await?;
    let head = head
        .with("ottla-added", diff.added)
        .with("ottla-changed", diff.changed)
        .with("ottla-removed", diff.removed);
    let mut decoder = decoder(&rebuild.node, params.decode)
        .with_formats(formats(params.key_format, params.value_format));
    let lines = rebuild.lines(move |brokers, piece| {
        decoder.begin_portion();
        let _held_until_done = &permit;
        while piece.len() < PIECE_BYTES
            && let Some(change) = diff.next(brokers)?
        {
            let decoded = decoder.sides(&topic, row::of_change(&change));
            let whole = Changed::new(&change, &decoded);
            match has_fields {
                true => put_json(&WithFields::of(whole), piece),
                false => put_json(&whole, piece),
            }
            piece.push(b'\n');
        }
        Ok(())
    });
    Ok(head.with_body(NDJSON, lines))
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
    Path(topic): Path<String>,
    Query(when): Query<When>,
    mut rebuild: Rebuild,
) -> Answer<Response> {
    let resolved = when.resolve(&topic, &mut rebuild).await?;
    let head = StateHeaders::of(&resolved);
    let cut = resolved.offsets();
    let digests = rebuild
        .step(Step::Pass, move |brokers| resolved.digest(brokers))
        .await?;
    let mut all = Digest::default();
    let mut partitions = Vec::new();
    for ((partition, &offset), digest) in (0..).zip(&cut.0).zip(digests) {
        all += digest;
        partitions.push(PartitionDigest {
            partition,
            offset,
            sums: digest.into(),
        });
    }
    let cut = cut.to_string();
    let all = all.into();
    Ok(head.with_body(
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
    Path(topic): Path<String>,
    mut rebuild: Rebuild,
) -> Answer<Json<Window>> {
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
    topic: Path<String>,
    rebuild: Rebuild,
) -> Answer<Json<Snapshots>> {
    on_snapshots(rebuild, topic.0, Step::Pass, topic::take_snapshots).await
}

pub(crate) async fn snapshots(topic: Path<String>, rebuild: Rebuild) -> Answer<Json<Snapshots>> {
    on_snapshots(rebuild, topic.0, Step::Short, topic::snapshots).await
}

async fn on_snapshots(
    mut rebuild: Rebuild,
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
    rebuild.step(step, work).await
}
