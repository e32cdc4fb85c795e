//! Reverts keys to their values at an earlier cut, in one transaction, or shows what that would do.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use axum::response::Response;
use ottla_admin::concurrent_writes;
use ottla_admin::revert::{self, Undo, check_partitions};
use ottla_admin::writer::Writer;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cut;
use ottla_client::producer::Producer;
use ottla_client::record::{Text, from_json};
use ottla_client::row::{self, Changed};
use ottla_security::acl::{Operation, ResourceType};
use ottla_state::topic::{Change, Diff, ResolvedCut, State};
use ottla_state::{At, Brokers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::change;
use crate::decode::{Decode, decoder};
use crate::input::Path;
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Step};
use crate::session::UserSession;
use crate::state::{CLIENT_ID, TIMEOUT};

const LISTED_MAX: usize = 100;
const LISTED_BYTES_MAX: usize = 4 << 20;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    /// The state to restore: a time, an age, or an offset for each partition.
    at: String,
    /// Only these keys, each a string or `{"base64": "..."}`. By default all keys are reverted.
    #[schemars(with = "Option<Vec<Value>>")]
    keys: Option<Vec<Box<RawValue>>>,
    /// Only keys with this prefix.
    prefix: Option<String>,
    /// The `latest` of a dry run. A key that has changed since that cut is left as it is, so the
    /// revert makes only changes that the dry run has counted.
    seen: Option<String>,
    /// Decodes the listed changes, as in a diff.
    decode: Option<Decode>,
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Reverted {
    /// The cut whose state is restored.
    at: String,
    /// The cut before the revert. Reverting the same keys to it undoes the revert.
    latest: String,
    /// The number of keys that come back.
    added: u64,
    changed: u64,
    /// The number of keys that get a tombstone.
    removed: u64,
    /// The number of keys that are left as they are because of `seen`.
    skipped: u64,
    /// The first 100 changes, like the lines of a diff from `latest` to `at`.
    #[schemars(with = "Vec<Value>")]
    changes: Vec<Box<RawValue>>,
    /// The first 100 keys that other producers wrote while the revert ran, each with `key` and
    /// whether the revert has `replaced` that write.
    concurrent: Vec<Value>,
    warnings: Vec<String>,
}

/// The keys that a revert covers.
struct Selection {
    prefix: Vec<u8>,
    keys: Option<BTreeSet<Vec<u8>>>,
}

impl Selection {
    fn of(wanted: &Wanted) -> Answer<Selection> {
        let prefix = wanted.prefix.clone().unwrap_or_default().into_bytes();
        let Some(keys) = &wanted.keys else {
            return Ok(Selection { prefix, keys: None });
        };
        let parse = |json: &RawValue| {
            from_json::bytes(Some(json))?.ok_or_else(|| "a key must not be null".to_owned())
        };
        let keys: Result<BTreeSet<_>, _> = keys.iter().map(|json| parse(json)).collect();
        let mut keys = keys.map_err(Problem::usage)?;
        keys.retain(|key| key.starts_with(&prefix));
        // The common prefix of the keys makes the states smaller.
        let prefix = match keys.first().zip(keys.last()) {
            Some((first, last)) => first
                .iter()
                .zip(last)
                .take_while(|(one, other)| one == other)
                .map(|(one, _)| *one)
                .collect(),
            None => prefix,
        };
        Ok(Selection {
            prefix,
            keys: Some(keys),
        })
    }

    fn has(&self, key: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }
}

pub(crate) async fn revert(
    Path(topic): Path<String>,
    mut rebuild: Rebuild,
    change::Change(wanted, dry_run): change::Change<Wanted>,
) -> Answer<Response> {
    ottla_admin::own_topics::refuse("reverting", &topic)?;
    let selection = Selection::of(&wanted)?;
    let seen = wanted.seen.as_deref().map(cut::parse).transpose()?;
    let then = rebuild
        .resolve_cut(&topic, cut::parse(&wanted.at)?, false)
        .await?;
    let node = rebuild.node.clone();
    // The brokers check these rights too. Checking them first lets a dry run name a missing one.
    node.must_be_allowed(Operation::Write, ResourceType::Topic, &topic)?;
    node.must_be_allowed(
        Operation::Write,
        ResourceType::TransactionalId,
        &revert::transactional_id(&topic),
    )?;
    let job = Job {
        node,
        topic,
        wanted,
        dry_run: dry_run.0,
        selection,
    };
    let work = rebuild.step(Step::Pass, move |brokers| Ok(job.run(brokers, &then, seen)));
    work.await?.map(|reverted| dry_run.answer(reverted))
}

struct Job {
    node: UserSession,
    topic: String,
    wanted: Wanted,
    dry_run: bool,
    selection: Selection,
}

fn key_of(Change { before, after }: &Change) -> &[u8] {
    let entry = before.as_ref().or(after.as_ref());
    entry.map_or(&[], |entry| row::of_entry(entry).key)
}

impl Job {
    fn run(
        &self,
        brokers: &mut dyn Brokers,
        then: &ResolvedCut,
        seen: Option<At>,
    ) -> Answer<Reverted> {
        let topic = &self.topic;
        let prefix = &self.selection.prefix;
        let connect = || self.node.connect(CLIENT_ID, TIMEOUT);
        let id = revert::transactional_id(topic);
        let target = then.state(brokers, prefix)?;
        let mut writer = None;
        if !self.dry_run {
            let producer = Producer::transactional(connect()?, &id, revert::TRANSACTION_MS)?;
            writer = Some(Writer::new(producer, topic));
        }
        let now = ResolvedCut::at(brokers, topic, &At::Latest)?;
        check_partitions(then, &now)?;
        let latest = now.state(brokers, prefix)?;
        let is_newer = changed_since(brokers, seen, &latest, prefix)?;
        let mut result = Reverted {
            at: cut::name(then),
            latest: cut::name(&now),
            ..Reverted::default()
        };
        let mut cluster = connect()?;
        let policy = cluster.topic_config(topic, "cleanup.policy");
        if policy.is_some_and(|policy| !policy.contains("compact")) {
            result.warnings.push(format!(
                "\"{topic}\" is not compacted. If its records are events, consumers will treat \
                 the old records and the tombstones that a revert appends as new events"
            ));
        }
        let sent = self.each_change(
            brokers,
            [&latest, &target],
            is_newer,
            writer.as_mut(),
            &mut result,
        );
        let Some(mut writer) = writer else {
            return sent.map(|()| result);
        };
        let ended = writer.producer.end_transaction(sent.is_ok());
        sent?;
        ended.map_err(|error| {
            let hint = "the commit was not confirmed; a new dry run shows whether changes remain";
            Problem::from(error).with_status(axum::http::StatusCode::GATEWAY_TIMEOUT, hint)
        })?;
        // InitProducerId succeeds only after all markers are written, so the next request sees the
        // reverted state. The revert is committed, so a failure from here on is only a warning.
        let concurrent =
            Transactions::start(&mut cluster, &id, revert::TRANSACTION_MS).and_then(|_| {
                concurrent_writes::find(
                    cluster,
                    &latest,
                    prefix,
                    |key| self.selection.has(key),
                    writer.stored,
                )
            });
        match concurrent {
            Ok(keys) => {
                let shown = |(key, is_replaced): &(Vec<u8>, bool)| {
                    let key = Text(Some(key));
                    serde_json::json!({"key": key, "replaced": is_replaced})
                };
                result.concurrent = keys.iter().take(LISTED_MAX).map(shown).collect();
            }
            Err(error) => result.warnings.push(format!(
                "the revert is committed, but concurrent writes were not checked: {}",
                error.summary()
            )),
        }
        Ok(result)
    }

    /// Counts the changes, lists the first ones, and writes all of them if there is a writer.
    fn each_change(
        &self,
        brokers: &mut dyn Brokers,
        [latest, target]: [&State; 2],
        is_newer: impl Fn(&[u8]) -> bool,
        mut writer: Option<&mut Writer<'_>>,
        result: &mut Reverted,
    ) -> Answer<()> {
        let mut diff = Diff::between(brokers, latest, target)?;
        let mut undo = Undo::new(brokers, latest)?;
        let mut decoder = decoder(&self.node, self.wanted.decode);
        decoder.begin_portion();
        let needs_only_counts =
            writer.is_none() && self.selection.keys.is_none() && self.wanted.seen.is_none();
        let mut listed_bytes = 0;
        while let Some(change) = diff.next(brokers)? {
            if !self.selection.has(key_of(&change)) {
                continue;
            }
            if is_newer(key_of(&change)) {
                result.skipped += 1;
                continue;
            }
            match (&change.before, &change.after) {
                (None, _) => result.added += 1,
                (_, None) => result.removed += 1,
                _ => result.changed += 1,
            }
            if result.changes.len() < LISTED_MAX && listed_bytes < LISTED_BYTES_MAX {
                let decoded = decoder.sides(&self.topic, row::of_change(&change));
                let line = to_raw_value(&Changed::new(&change, &decoded))
                    .map_err(|_| Problem::internal())?;
                listed_bytes += line.get().len();
                result.changes.push(line);
            } else if needs_only_counts {
                result.added = diff.added;
                result.changed = diff.changed;
                result.removed = diff.removed;
                break;
            }
            if let Some(writer) = &mut writer {
                undo.write(&change, writer)?;
            }
        }
        Ok(writer.map_or(Ok(()), Writer::flush)?)
    }
}

/// Returns a test for whether a key has changed between the cut `seen` and `latest`. It keeps only
/// the hashes of those keys.
fn changed_since(
    brokers: &mut dyn Brokers,
    seen: Option<At>,
    latest: &State,
    prefix: &[u8],
) -> Answer<impl Fn(&[u8]) -> bool + use<>> {
    let hasher = RandomState::new();
    let mut hashes = HashSet::new();
    if let Some(seen) = seen {
        let seen = ResolvedCut::at(brokers, &latest.cut.topic, &seen)?;
        if seen != latest.cut {
            let seen = seen.state(brokers, prefix)?;
            let mut diff = Diff::between(brokers, &seen, latest)?;
            while let Some(change) = diff.next(brokers)? {
                hashes.insert(hasher.hash_one(key_of(&change)));
            }
        }
    }
    Ok(move |key: &[u8]| hashes.contains(&hasher.hash_one(key)))
}
