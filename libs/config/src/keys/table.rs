//! The brokers' keys for tables. They are read-only, so that permission to alter configurations is
//! not enough to send topics elsewhere.

use ottla_security::Secret;

use super::archive::non_empty;
use crate::key::{Key, password, text};

pub(super) const KEYS: &[Key] = &[
    password(
        "ottla.table.access.key.id",
        "Access key for the S3 store of the tables. If not set, AWS_ACCESS_KEY_ID is used.",
    )
    .sets(|c, v| c.table.store.access_key_id = non_empty(v).map(Secret::new)),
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
