//! Reverts keys to their values at an earlier cut, in one transaction, or shows what that would do.

use axum::http::StatusCode;
use axum::response::Response;
use ottla_admin::corrections::revert::{Keys, Revert};
use ottla_admin::corrections::{Committed, Transaction, transactional_id, warning_if_uncompacted};
use ottla_client::cut;
use ottla_client::record::{Text, from_json};
use ottla_client::row::{self, Changed};
use ottla_protocol::batch::Compression;
use ottla_security::acl::{Operation, ResourceType};
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, Brokers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::change;
use crate::decode::{Decode, Format, decoder, formats};
use crate::field_changes::WithFields;
use crate::input::Path;
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Step};
use crate::session::UserSession;
use crate::state::{CLIENT_ID, TIMEOUT};

pub(super) const LISTED_MAX: usize = 100;
pub(super) const LISTED_BYTES_MAX: usize = 4 << 20;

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
    /// The format in which the listed keys are shown. It does not apply to `keys`.
    key_format: Option<Format>,
    /// The format in which the listed values are shown.
    value_format: Option<Format>,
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
    /// The number of keys that are left as they are because `ottla state forget` has erased them.
    forgotten: u64,
    /// The first 100 changes, like the lines of a diff from `latest` to `at`.
    #[schemars(with = "Vec<Value>")]
    changes: Vec<Box<RawValue>>,
    /// The first 100 keys that other producers wrote while the revert ran, each with `key` and
    /// whether the revert has `replaced` that write.
    concurrent: Vec<Value>,
    warnings: Vec<String>,
}

pub(super) fn key_bytes(json: &RawValue) -> Result<Vec<u8>, String> {
    from_json::bytes(Some(json))?.ok_or_else(|| "a key must not be null".to_owned())
}

fn keys_of(wanted: &Wanted) -> Answer<Keys> {
    let named = wanted.keys.as_ref();
    let named: Option<Result<_, String>> =
        named.map(|all| all.iter().map(|it| key_bytes(it)).collect());
    let prefix = wanted.prefix.clone().unwrap_or_default().into_bytes();
    Ok(Keys::new(
        prefix,
        named.transpose().map_err(Problem::usage)?,
    ))
}

/// The brokers check these rights too. Checking them first lets a dry run name a missing one.
pub(super) fn check_rights(node: &UserSession, topic: &str) -> Answer<()> {
    node.must_be_allowed(Operation::Write, ResourceType::Topic, topic)?;
    let id = transactional_id(topic);
    node.must_be_allowed(Operation::Write, ResourceType::TransactionalId, &id)
}

fn begin(node: &UserSession, topic: &str) -> Answer<Transaction> {
    let cluster = node.connect(CLIENT_ID, TIMEOUT)?;
    Ok(Transaction::begin(cluster, topic, Compression::None)?)
}

pub(super) fn commit(transaction: Transaction) -> Answer<Committed> {
    transaction.commit().map_err(|error| {
        let hint = "the commit was not confirmed; a new dry run shows whether changes remain";
        Problem::from(error).with_status(StatusCode::GATEWAY_TIMEOUT, hint)
    })
}

pub(crate) async fn revert(
    Path(topic): Path<String>,
    mut rebuild: Rebuild,
    change::Change(wanted, dry_run): change::Change<Wanted>,
) -> Answer<Response> {
    ottla_admin::own_topics::refuse("reverting", &topic)?;
    let keys = keys_of(&wanted)?;
    let seen = wanted.seen.as_deref().map(cut::parse).transpose()?;
    let then = rebuild
        .resolve_cut(&topic, cut::parse(&wanted.at)?, false)
        .await?;
    check_rights(&rebuild.node, &topic)?;
    let job = Job {
        node: rebuild.node.clone(),
        topic,
        wanted,
        dry_run: dry_run.0,
    };
    let work = rebuild.step(Step::Pass, move |brokers| {
        Ok(job.run(brokers, &then, keys, seen))
    });
    work.await?.map(|reverted| dry_run.answer(reverted))
}

struct Job {
    node: UserSession,
    topic: String,
    wanted: Wanted,
    dry_run: bool,
}

impl Job {
    fn run(
        &self,
        brokers: &mut dyn Brokers,
        then: &ResolvedCut,
        keys: Keys,
        seen: Option<At>,
    ) -> Answer<Reverted> {
        let topic = &self.topic;
        let target = then.state(brokers, &keys.prefix)?;
        let mut transaction = (!self.dry_run)
            .then(|| begin(&self.node, topic))
            .transpose()?;
        let now = ResolvedCut::at(brokers, topic, &At::Latest)?;
        let latest = now.state(brokers, &keys.prefix)?;
        let mut revert = Revert::plan(brokers, latest, &target, keys)?;
        if let Some(seen) = seen {
            revert.skip_changed_since(brokers, &seen)?;
        }
        let mut cluster = self.node.connect(CLIENT_ID, TIMEOUT)?;
        let mut result = Reverted {
            at: cut::name(then),
            latest: cut::name(&now),
            warnings: Vec::from_iter(warning_if_uncompacted(&mut cluster, topic)),
            forgotten: revert.forgotten,
            ..Reverted::default()
        };
        result.warnings.extend(revert.forgotten_notice());
        self.each_change(brokers, &mut revert, &mut transaction, &mut result)?;
        let Some(transaction) = transaction else {
            return Ok(result);
        };
        // The revert is committed, so a failure from here on is only a warning.
        let visible = commit(transaction)?.await_markers(&mut cluster);
        match visible.and_then(|()| revert.concurrent_writes(cluster)) {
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

    /// Counts the changes, lists the first ones, and makes all of them if there is a transaction.
    fn each_change(
        &self,
        brokers: &mut dyn Brokers,
        revert: &mut Revert,
        transaction: &mut Option<Transaction>,
        result: &mut Reverted,
    ) -> Answer<()> {
        let mut decoder = decoder(&self.node, self.wanted.decode)
            .with_formats(formats(self.wanted.key_format, self.wanted.value_format));
        decoder.begin_portion();
        let needs_only_counts =
            self.dry_run && self.wanted.keys.is_none() && self.wanted.seen.is_none();
        let mut listed_bytes = 0;
        while let Some(change) = revert.next(brokers, transaction.as_mut())? {
            match (&change.before, &change.after) {
                (None, _) => result.added += 1,
                (_, None) => result.removed += 1,
                _ => result.changed += 1,
            }
            if result.changes.len() < LISTED_MAX && listed_bytes < LISTED_BYTES_MAX {
                let decoded = decoder.sides(&self.topic, row::of_change(&change));
                let line = to_raw_value(&WithFields::of(Changed::new(&change, &decoded)))
                    .map_err(|_| Problem::internal())?;
                listed_bytes += line.get().len();
                result.changes.push(line);
            } else if needs_only_counts {
                result.added = revert.diff.added;
                result.changed = revert.diff.changed;
                result.removed = revert.diff.removed;
                break;
            }
        }
        result.skipped = revert.skipped;
        Ok(())
    }
}
