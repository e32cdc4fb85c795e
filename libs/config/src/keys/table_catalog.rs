//! The keys of the REST catalog that follows the tables. They are read-only, so that permission to
//! alter configurations is not enough to send credentials elsewhere.

use ottla_security::Secret;

use super::archive::non_empty;
use crate::Config;
use crate::key::{Key, Value, password, text};

fn set(config: &mut Config, name: &'static str, value: &Value) {
    let value = Secret::new(non_empty(value).unwrap_or_default());
    config.table.catalog.insert(name, value);
}

pub(super) const KEYS: &[Key] = &[
    text(
        "ottla.table.catalog.namespace",
        "ottla",
        "The namespace of the tables in ottla.table.catalog.url.",
    )
    .sets(|c, v| set(c, "namespace", v)),
    text(
        "ottla.table.catalog.oauth.client.id",
        "",
        "The client id with which the brokers get OAuth tokens for the catalog.",
    )
    .sets(|c, v| set(c, "oauth.client.id", v)),
    password(
        "ottla.table.catalog.oauth.client.secret",
        "Secret for ottla.table.catalog.oauth.client.id.",
    )
    .sets(|c, v| set(c, "oauth.client.secret", v)),
    text(
        "ottla.table.catalog.oauth.scope",
        "",
        "The scope of the OAuth tokens for the catalog.",
    )
    .sets(|c, v| set(c, "oauth.scope", v)),
    text(
        "ottla.table.catalog.oauth.url",
        "",
        "Where OAuth tokens are requested. If empty, the catalog's /v1/oauth/tokens.",
    )
    .sets(|c, v| set(c, "oauth.url", v)),
    text(
        "ottla.table.catalog.prefix",
        "",
        "The part of the catalog's paths after /v1. If empty, the catalog is asked for it.",
    )
    .sets(|c, v| set(c, "prefix", v)),
    password(
        "ottla.table.catalog.sigv4.access.key.id",
        "The access key with which requests to the catalog are signed.",
    )
    .sets(|c, v| set(c, "sigv4.access.key.id", v)),
    text(
        "ottla.table.catalog.sigv4.region",
        "",
        "The region for which requests to the catalog are signed.",
    )
    .sets(|c, v| set(c, "sigv4.region", v)),
    password(
        "ottla.table.catalog.sigv4.secret.access.key",
        "Secret for ottla.table.catalog.sigv4.access.key.id.",
    )
    .sets(|c, v| set(c, "sigv4.secret.access.key", v)),
    text(
        "ottla.table.catalog.sigv4.service",
        "",
        "The name of the service for which requests to the catalog are signed.",
    )
    .sets(|c, v| set(c, "sigv4.service", v)),
    password(
        "ottla.table.catalog.token",
        "A bearer token for the catalog.",
    )
    .sets(|c, v| set(c, "token", v)),
    text(
        "ottla.table.catalog.url",
        "",
        "The URL of an Iceberg REST catalog in which the brokers repeat each commit of a table.",
    )
    .sets(|c, v| set(c, "url", v)),
    text(
        "ottla.table.catalog.warehouse",
        "",
        "The warehouse in the catalog.",
    )
    .sets(|c, v| set(c, "warehouse", v)),
];
