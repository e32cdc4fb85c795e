//! What a request for a state names: cuts, keys, and where a listing goes on.

use axum::http::Uri;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ottla_client::cut;
use ottla_state::At;
use ottla_state::topic::{RecordPosition, ResolvedCut};
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::decode::Decode;
use crate::input::check_topic;
use crate::problem::{Answer, Problem};

// A misspelt parameter is refused: passed over, it would give the latest state for an earlier one.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct When {
    /// A time (`2026-12-18T03:00:00Z`), an age (`1h`), or `latest`, which is the default.
    at: Option<String>,
    /// Instead of `at`: of each partition the first offset that does not count (`0:120,1:98`).
    offsets: Option<String>,
    /// For a cut before the window: what the log still has. `Ottla-Partial` then names the offsets
    /// before which records may be missing. Needs no value.
    partial: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OfKey {
    #[serde(flatten)]
    pub(super) when: When,
    /// The key is given in base64. Needs no value.
    base64: Option<String>,
    /// Shows keys and values that name a schema as `json`, or as that JSON in a `text`.
    pub(super) decode: Option<Decode>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listing {
    #[serde(flatten)]
    pub(super) when: When,
    /// Only keys that begin so.
    prefix: Option<String>,
    /// The prefix is given in base64. Needs no value.
    base64: Option<String>,
    /// At most so many records; all without it.
    #[schemars(range(min = 1))]
    pub(super) limit: Option<u32>,
    /// `Ottla-Next` of the page before. It holds that page's cut, which goes before `at`.
    after: Option<String>,
    /// Shows keys and values that name a schema as `json`, or as that JSON in a `text`.
    pub(super) decode: Option<Decode>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Between {
    /// A cut: a time, an age, or offsets.
    pub(super) from: String,
    /// Another; `latest` without it.
    pub(super) to: Option<String>,
    /// For a cut before the window: what the log still has. Needs no value.
    partial: Option<String>,
    /// Only keys that begin so.
    pub(super) prefix: Option<String>,
    /// Shows keys and values that name a schema as `json`, or as that JSON in a `text`.
    pub(super) decode: Option<Decode>,
}

fn is_on(flag: Option<&str>) -> bool {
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

    pub(super) fn parse(&self) -> Answer<At> {
        match (&self.at, &self.offsets) {
            (None, None) => Ok(At::Latest),
            (Some(at), None) => Ok(cut::parse(at)?),
            (None, Some(offsets)) => offsets.parse().map(At::Offsets).map_err(Problem::usage),
            (Some(_), Some(_)) => Err(Problem::usage("a cut is given by at or by offsets")),
        }
    }
}

impl OfKey {
    /// From `/state/{topic}/keys/{key}`. axum's own reading of a path takes only UTF-8.
    pub(super) fn topic_and_key(&self, uri: &Uri) -> Answer<(String, Vec<u8>)> {
        let part = |index| percent_decode_str(uri.path().split('/').nth(index).unwrap_or_default());
        let topic = part(2).decode_utf8_lossy().into_owned();
        check_topic(&topic)?;
        Ok((topic, decoded(part(4).collect(), self.base64.as_deref())?))
    }
}

impl Listing {
    pub(super) fn prefix(&self) -> Answer<Vec<u8>> {
        decoded(
            self.prefix.clone().unwrap_or_default().into(),
            self.base64.as_deref(),
        )
    }

    /// The cut, and the last record that the client has.
    pub(super) fn start(&self) -> Answer<(At, Option<RecordPosition>)> {
        let at = self.when.parse()?;
        let read = |after: &str| {
            let (place, at) = after.split_once('@')?;
            let (partition, offset) = place.split_once(':')?;
            let (partition, offset) = (partition.parse().ok()?, offset.parse().ok()?);
            Some((
                cut::parse(at).ok()?,
                Some(RecordPosition { partition, offset }),
            ))
        };
        match self.after.as_deref() {
            None | Some("") => Ok((at, None)),
            Some(after) => read(after)
                .ok_or_else(|| Problem::usage("after is not what a header Ottla-Next said")),
        }
    }
}

/// What [`Listing::start`] reads, on this broker or on any other.
pub(super) fn after(
    RecordPosition { partition, offset }: RecordPosition,
    moment: &ResolvedCut,
) -> String {
    format!("{partition}:{offset}@{}", cut::name(moment))
}

/// In either alphabet, padded or not, and with a space that was a `+` in a query.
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
