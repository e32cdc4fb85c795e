//! The brokers' keys for tables. The location is read-only, so that permission to alter
//! configurations is not enough to send topics elsewhere.

use ottla_security::Secret;

use super::archive::non_empty;
use crate::key::{GrammarError, Key, password, text};

fn check_id(text: &str) -> Result<(), GrammarError> {
    let is_plain = text.len() <= 64 && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    is_plain
        .then_some(())
        .ok_or(GrammarError("an id that the brokers generated earlier"))
}

pub(super) const KEYS: &[Key] = &[
    password(
        "ottla.table.access.key.id",
        "Access key for the S3 store of the tables. If not set, AWS_ACCESS_KEY_ID is used.",
    )
    .sets(|c, v| c.table.store.access_key_id = non_empty(v).map(Secret::new)),
    text(
        "ottla.table.id",
        "",
        "Set by the brokers before the first commit: the name of a marker that every broker must \
         find in ottla.table.url. Delete this key to start new tables in a different location.",
    )
    .grammar(check_id)
    .cluster_wide()
    .sets(|c, v| c.table.id = non_empty(v)),
    password(
        "ottla.table.options",
        "Options for the object store of the tables, as in ottla.archive.options.",
    )
    .sets(|c, v| c.table.store.options = non_empty(v).map(Secret::new)),
    password(
        "ottla.table.secret.access.key",
        "Secret for ottla.table.access.key.id. If not set, AWS_SECRET_ACCESS_KEY is used.",
    )
    .sets(|c, v| c.table.store.secret_access_key = non_empty(v).map(Secret::new)),
    text(
        "ottla.table.url",
        "",
        "Where the Iceberg tables of topics with ottla.table are written: s3://BUCKET/PREFIX, or a \
         directory that all brokers share under the same path. Empty disables tables.",
    )
    .sets(|c, v| c.table.url = non_empty(v)),
];
