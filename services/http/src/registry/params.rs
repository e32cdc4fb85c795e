//! Extractors for registry requests. They are as lenient as the clients require: unknown and empty
//! parameters are ignored, and Python's `True` counts as true.

use std::sync::Arc;

use axum::extract::{FromRef, FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use ottla_registry::MAX_SCHEMA_BYTES;
use ottla_registry::bodies::Deleted;
use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use tokio::sync::OwnedSemaphorePermit;

use super::refusal::Refusal;
use crate::change::refuse_dry_run_in_body;
use crate::input::{Query, Text, object};
use crate::problem::Answer;
use crate::state::{Node, run_blocking};

/// The body limit. It fits the largest schema with every character escaped.
pub(super) const SCHEMA_BODY_BYTES_MAX: usize = 2 * MAX_SCHEMA_BYTES;

/// The only query parameter that clients send more than once.
const FIND_TAGS: &str = "findTags";

/// The query parameters.
pub(super) struct Params<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        let Query::<Vec<(String, String)>>(pairs) = Query::from_request_parts(parts, state).await?;
        let (tags, mut given): (Vec<_>, Vec<_>) =
            pairs.into_iter().partition(|(name, _)| name == FIND_TAGS);
        let tags = Vec::from_iter(tags.into_iter().map(|(_, tag)| tag));
        given.push((FIND_TAGS.to_owned(), tags.join(",")));
        given.retain(|(_, value)| !value.is_empty());
        serde_json::from_value(given.into_iter().collect())
            .map(Params)
            .map_err(|why| Refusal::new(400, format!("The query is invalid: {why}")))
    }
}

/// A body that may be as large as a schema, with its share of the memory budget for large bodies.
/// If the route stores the schema, the body must not ask for a dry run.
pub(super) struct SchemaBody<T, const IS_STORED: bool = false>(
    pub(super) T,
    pub(super) Option<OwnedSemaphorePermit>,
);

impl<T: DeserializeOwned + Send + 'static, S: Sync, const IS_STORED: bool> FromRequest<S>
    for SchemaBody<T, IS_STORED>
where
    Arc<Node>: FromRef<S>,
{
    type Rejection = Refusal;

    async fn from_request(request: Request, state: &S) -> Result<Self, Refusal> {
        let node = Arc::<Node>::from_ref(state);
        let Text {
            utf8,
            memory_permit,
        } = Text::read(request.into_body(), SCHEMA_BODY_BYTES_MAX, &node).await?;
        let is_large = memory_permit.is_some();
        let parse = move || -> Answer<Self> {
            let schema = object(&utf8, "the body")?;
            if IS_STORED {
                refuse_dry_run_in_body(&utf8)?;
            }
            Ok(SchemaBody(schema, memory_permit))
        };
        Ok(if is_large {
            run_blocking(&node.schema_reads, parse).await?
        } else {
            parse()?
        })
    }
}

pub(super) fn flag<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    Ok(String::deserialize(from)?.eq_ignore_ascii_case("true"))
}

fn number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
    let text = String::deserialize(from)?;
    let wrong = |_| {
        D::Error::custom(format!(
            "offset and limit must be numbers, not '{text:.40}'"
        ))
    };
    text.parse().map(Some).map_err(wrong)
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Page {
    /// The number of entries to skip.
    #[serde(default, deserialize_with = "number")]
    offset: Option<i64>,
    /// The maximum number of entries. Unlimited unless it is greater than 0.
    #[serde(default, deserialize_with = "number")]
    limit: Option<i64>,
}

impl Page {
    pub(super) fn of<T>(&self, all: impl IntoIterator<Item = T>) -> Vec<T> {
        let count = |given: Option<i64>| usize::try_from(given?).ok().filter(|count| *count > 0);
        let rest = all.into_iter().skip(count(self.offset).unwrap_or(0));
        rest.take(count(self.limit).unwrap_or(usize::MAX)).collect()
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Listing {
    /// Includes soft-deleted entries.
    #[serde(default, deserialize_with = "flag")]
    deleted: bool,
    /// Returns only soft-deleted entries.
    #[serde(default, deserialize_with = "flag")]
    deleted_only: bool,
    #[serde(flatten)]
    pub(super) page: Page,
}

impl Listing {
    pub(super) fn deleted(&self) -> Deleted {
        if self.deleted_only {
            Deleted::Only
        } else {
            also_deleted(self.deleted)
        }
    }
}

pub(super) fn also_deleted(is_asked: bool) -> Deleted {
    if is_asked {
        Deleted::With
    } else {
        Deleted::Without
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Form {
    /// `resolved`: Avro with its references inlined. `serialized`: the Protobuf descriptor.
    pub(super) format: Option<String>,
    /// `qualified`: the subjects of references include their context.
    pub(super) reference_format: Option<String>,
    /// Adds `schemaTags`: the records and fields that have one of these tags. `*` matches any tag.
    pub(super) find_tags: Option<String>,
}
