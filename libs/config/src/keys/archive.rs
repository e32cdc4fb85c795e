//! The keys of continuous archiving. The destination and the retention time are read-only, so that
//! permission to alter configurations is not enough to send topics elsewhere or to delete backups.

use std::time::Duration;

use ottla_security::Secret;

use crate::archive::{EXCLUDE_KEY, TOPICS_KEY, patterns};
use crate::key::{GrammarError, Key, Value, list, long, password, split_list, text};

pub(super) fn non_empty(value: &Value) -> Option<String> {
    value.text_or_none().filter(|text| !text.is_empty())
}

fn check_patterns(text: &str) -> Result<(), GrammarError> {
    patterns(&split_list(text)).map(drop)
}

fn check_id(text: &str) -> Result<(), GrammarError> {
    let is_plain = text.len() <= 64 && text.chars().all(|c| c.is_ascii_digit() || c == '-');
    is_plain
        .then_some(())
        .ok_or(GrammarError("an id that the brokers generated earlier"))
}

pub(super) const KEYS: &[Key] = &[
    password(
        "ottla.archive.access.key.id",
        "Access key for the archive's S3 store. If not set, AWS_ACCESS_KEY_ID is used.",
    )
    .sets(|c, v| c.archive.store.access_key_id = non_empty(v).map(Secret::new)),
    text(
        "ottla.archive.id",
        "",
        "Set by the brokers when archiving starts: the name of a marker that every broker must \
         find in the archive. Delete this key to start archiving to a different location; that is \
         refused while a topic has a remote tier.",
    )
    .grammar(check_id)
    .cluster_wide()
    .sets(|c, v| c.archive.id = non_empty(v)),
    long(
        "ottla.archive.interval.ms",
        "300000",
        "How often new records are copied to the archive and a backup is written.",
    )
    .between(100, 604_800_000)
    .cluster_wide()
    .sets(|c, v| c.archive.interval = Duration::from_millis(v.integer().unsigned_abs())),
    long(
        "ottla.archive.keep.ms",
        "-1",
        "How far back in time the archive can restore. Data that is needed only for earlier times \
         is deleted. -1 keeps everything.",
    )
    .at_least(-1)
    .sets(|c, v| c.archive.keep = u64::try_from(v.integer()).ok().map(Duration::from_millis)),
    long(
        "ottla.archive.max.bytes.per.second",
        "0",
        "Maximum rate, in bytes per second, at which one broker copies to the archive; 0 for no \
         limit.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| {
        c.archive.max_bytes_per_second = Some(v.integer().unsigned_abs()).filter(|rate| *rate > 0);
    }),
    password(
        "ottla.archive.options",
        "Options for the archive's object store, for example \
         endpoint=https://s3.example.com,region=eu-west-1.",
    )
    .sets(|c, v| c.archive.store.options = non_empty(v).map(Secret::new)),
    password(
        "ottla.archive.secret.access.key",
        "Secret for ottla.archive.access.key.id. If not set, AWS_SECRET_ACCESS_KEY is used.",
    )
    .sets(|c, v| c.archive.store.secret_access_key = non_empty(v).map(Secret::new)),
    list(
        TOPICS_KEY,
        "",
        "Regular expressions that select the topics to archive, in addition to \
         __consumer_offsets, __share_group_state and _schemas. Each must match a whole topic name. \
         Empty selects all topics.",
    )
    .grammar(check_patterns)
    .cluster_wide()
    .sets(|c, v| c.archive.selection.topics = patterns(v.list()).unwrap_or_default()),
    list(
        EXCLUDE_KEY,
        "",
        "Regular expressions that exclude topics from the archive. Each must match a whole topic \
         name.",
    )
    .grammar(check_patterns)
    .cluster_wide()
    .sets(|c, v| c.archive.selection.excluded = patterns(v.list()).unwrap_or_default()),
    text(
        "ottla.archive.url",
        "",
        "Where topics are archived: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, \
         az://CONTAINER/PREFIX, or a directory that all brokers share. Retention and compaction \
         wait until records are archived. Empty disables archiving.",
    )
    .sets(|c, v| c.archive.url = non_empty(v)),
];
