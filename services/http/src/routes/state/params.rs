//! The parameters of a state request: cuts, keys, and the position at which a listing continues.

use axum::http::Uri;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ottla_client::cut;
use ottla_state::topic::{RecordPosition, ResolvedCut};
use ottla_state::{At, Brokers};
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::Deserialize;

use super::select::Select;
use crate::decode::{Decode, Format, formats};
use crate::input::check_topic;
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Step};

// Unknown parameters are rejected. If a misspelled one were ignored, the client would get the
// latest state instead of an earlier one.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct When {
    /// A time (`2026-12-18T03:00:00Z`), an age (`1h`), or `latest`, which is the default.
    at: Option<String>,
    /// An alternative to `at`: for each partition, the first offset that is not included
    /// (`0:120,1:98`).
    offsets: Option<String>,
    /// For a cut older than the oldest exact one, returns what the log still has. `Ottla-Partial`
    /// then gives the offsets before which records may be missing. Also allows a fold of a topic
    /// that has lost records. Needs no value.
    partial: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OfKey {
    #[serde(flatten)]
    pub(super) when: When,
    /// Adds the fields that each record changed, as in a diff. Needs no value.
    pub(super) fields: Option<String>,
    /// The key is given in base64. Needs no value.
    pub(super) base64: Option<String>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    pub(super) decode: Option<Decode>,
    /// The format in which keys are stored.
    pub(super) key_format: Option<Format>,
    /// The format in which values are stored.
    pub(super) value_format: Option<Format>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lookup {
    #[serde(flatten)]
    pub(super) when: When,
    #[serde(flatten)]
    pub(super) select: Select,
    /// The key is given in base64. Needs no value.
    pub(super) base64: Option<String>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    pub(super) decode: Option<Decode>,
    /// The format in which keys are stored.
    pub(super) key_format: Option<Format>,
    /// The format in which values are stored.
    pub(super) value_format: Option<Format>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listing {
    #[serde(flatten)]
    pub(super) when: When,
    #[serde(flatten)]
    pub(super) select: Select,
    /// Only keys with this prefix.
    prefix: Option<String>,
    /// The prefix is given in base64. Needs no value.
    base64: Option<String>,
    /// The maximum number of records. Unlimited by default.
    #[schemars(range(min = 1))]
    pub(super) limit: Option<u32>,
    /// The `Ottla-Next` header of the previous page. It contains that page's cut, which overrides
    /// `at`.
    after: Option<String>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    pub(super) decode: Option<Decode>,
    /// The format in which keys are stored.
    pub(super) key_format: Option<Format>,
    /// The format in which values are stored.
    pub(super) value_format: Option<Format>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Between {
    /// The first cut: a time, an age, or offsets.
    pub(super) from: String,
    /// The second cut. The default is `latest`.
    pub(super) to: Option<String>,
    /// For a cut older than the oldest exact one, uses what the log still has. Needs no value.
    partial: Option<String>,
    /// Only keys with this prefix.
    pub(super) prefix: Option<String>,
    /// Adds up to 100 `fields` that differ, each with its JSON `before` and `after` as strings,
    /// and the number `more_fields`. Needs no value.
    pub(super) fields: Option<String>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    pub(super) decode: Option<Decode>,
    /// The format in which keys are stored.
    pub(super) key_format: Option<Format>,
    /// The format in which values are stored.
    pub(super) value_format: Option<Format>,
}

pub(super) fn is_on(flag: Option<&str>) -> bool {
    !matches!(flag, None | Some("false" | "0"))
}

impl Between {
    pub(super) fn is_partial(&self) -> bool {
        is_on(self.partial.as_deref())
    }
}

impl When {
    pub(super) fn is_partial(&self) -> bool {
        is_on(self.partial.as_deref())
    }

    /// Resolves the requested cut to offsets of `topic`.
    pub(super) async fn resolve(&self, topic: &str, rebuild: &mut Rebuild) -> Answer<ResolvedCut> {
        rebuild
            .resolve_cut(topic, self.parse()?, self.is_partial())
            .await
    }

    /// Like [`When::resolve`], for a cut that need be exact only for this key.
    pub(super) async fn resolve_for_key(
        &self,
        topic: &str,
        key: &[u8],
        rebuild: &mut Rebuild,
    ) -> Answer<ResolvedCut> {
        if self.is_partial() {
            return self.resolve(topic, rebuild).await;
        }
        let (topic, key, at) = (topic.to_owned(), key.to_vec(), self.parse()?);
        let resolve =
            move |brokers: &mut dyn Brokers| ResolvedCut::for_key(brokers, &topic, &at, &[&key]);
        rebuild.step(Step::Key, resolve).await
    }

    fn parse(&self) -> Answer<At> {
        match (&self.at, &self.offsets) {
            (None, None) => Ok(At::Latest),
            (Some(at), None) => Ok(cut::parse(at)?),
            (None, Some(offsets)) => offsets.parse().map(At::Offsets).map_err(Problem::usage),
            (Some(_), Some(_)) => Err(Problem::usage(
                "specify a cut with either at or offsets, not both",
            )),
        }
    }
}

/// Extracts the topic and the key from `/state/{topic}/keys/{key}`. axum's path extractor accepts
/// only UTF-8. A key in base64 is the stored bytes, whatever their format.
pub(super) fn topic_and_key(
    uri: &Uri,
    base64: Option<&str>,
    format: Option<Format>,
) -> Answer<(String, Vec<u8>)> {
    let part = |index| percent_decode_str(uri.path().split('/').nth(index).unwrap_or_default());
    let topic = part(2).decode_utf8_lossy().into_owned();
    check_topic(&topic)?;
    let typed = decoded(part(4).collect(), base64)?;
    let key = formats(format.filter(|_| !is_on(base64)), None).key_bytes(&typed);
    Ok((topic, key.map_err(Problem::usage)?))
}

impl Listing {
    pub(super) fn prefix(&self) -> Answer<Vec<u8>> {
        decoded(
            self.prefix.clone().unwrap_or_default().into(),
            self.base64.as_deref(),
        )
    }

    /// Returns the cut, and the position of the last record that the client has received.
    pub(super) fn start(&self) -> Answer<(At, Option<RecordPosition>)> {
        let at = self.when.parse()?;
        let read = |after: &str| {
            let (place, at) = after.split_once('@')?;
            let (partition, offset) = place.split_once(':')?;
            let partition = partition.parse().ok()?;
            let offset = offset.parse().ok()?;
            Some((
                cut::parse(at).ok()?,
                Some(RecordPosition { partition, offset }),
            ))
        };
        match self.after.as_deref() {
            None | Some("") => Ok((at, None)),
            Some(after) => read(after)
                .ok_or_else(|| Problem::usage("after must be the value of an Ottla-Next header")),
        }
    }
}

/// Formats the continuation token that [`Listing::start`] parses, on this broker or any other.
pub(super) fn after(
    RecordPosition { partition, offset }: RecordPosition,
    cut: &ResolvedCut,
) -> String {
    format!("{partition}:{offset}@{}", cut::name(cut))
}

/// Decodes base64 if the flag is set. Accepts both alphabets, optional padding, and a space in
/// place of a `+` in a query string.
fn decoded(text: Vec<u8>, base64: Option<&str>) -> Answer<Vec<u8>> {
    if !is_on(base64) {
        return Ok(text);
    }
    let text = String::from_utf8_lossy(&text)
        .replace([' ', '-'], "+")
        .replace('_', "/");
    let bytes = STANDARD_NO_PAD.decode(text.trim_end_matches('='));
    bytes.map_err(|why| Problem::usage(format!("\"{text}\" is not base64: {why}")))
}
