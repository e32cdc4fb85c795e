//! The parameters `fold` and `where` of the state routes, and the listing of their results.

use std::fmt;
use std::sync::Arc;

use axum::body::Body;
use ottla_admin::filter::Filter;
use ottla_admin::selection::{self, Selection};
use ottla_client::data_format::Formats;
use ottla_client::row;
use ottla_config::memory::Budget;
use ottla_registry::codec::Decoder;
use ottla_state::topic::{ResolvedCut, State};
use schemars::JsonSchema;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::decode::{Decode, decoder};
use crate::problem::{Answer, Problem};
use crate::rebuilds::{PIECE_BYTES, Rebuild, Step};
use crate::session::UserSession;

#[derive(Default, JsonSchema)]
pub(crate) struct Select {
    /// Combines all records of a key instead of taking the last: `merge`, `count`, `sum:FIELD`,
    /// `min:FIELD` or `max:FIELD`.
    fold: Option<String>,
    /// Only keys whose value, after any fold, satisfies this comparison, such as `status=paid`. If
    /// it is repeated, all must hold.
    #[schemars(rename = "where", with = "Option<String>")]
    conditions: Vec<String>,
}

// A derived implementation would reject a parameter that is repeated.
impl<'de> Deserialize<'de> for Select {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Select, D::Error> {
        deserializer.deserialize_struct("Select", &["fold", "where"], Select::default())
    }
}

impl<'de> Visitor<'de> for Select {
    type Value = Select;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("query parameters")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut parameters: A) -> Result<Select, A::Error> {
        while let Some((name, text)) = parameters.next_entry::<String, String>()? {
            if name == "where" {
                self.conditions.push(text);
            } else if self.fold.replace(text).is_some() {
                return Err(A::Error::duplicate_field("fold"));
            }
        }
        Ok(self)
    }
}

impl Select {
    pub(super) fn parse(&self, allows_partial: bool, formats: Formats) -> Answer<Selection> {
        let fold = self.fold.as_deref().map(str::parse).transpose();
        let selection = Selection {
            fold: fold.map_err(Problem::usage)?,
            filter: Filter::of_conditions(&self.conditions)
                .map_err(|why| Problem::usage(format!("where is invalid: {why}")))?,
            allows_partial,
            formats,
        };
        selection.checked().map_err(Problem::usage)
    }
}

/// Returns the decoder for folds and filters, which does not depend on how records are shown.
pub(super) fn decode(
    node: &UserSession,
    cut: &ResolvedCut,
    selection: &Selection,
) -> selection::Decode {
    let mut decoder = decoder(node, Some(Decode::Json)).with_defaults(selection.needs_defaults());
    let topic = cut.topic.clone();
    Box::new(move |entry| decoder.row(&topic, || row::of_entry(entry)).decoded)
}

/// Returns the state of the keys that have the prefix and pass the filter, so that the count and
/// the end of a listing are known before its first page is sent.
pub(super) async fn state(
    rebuild: &mut Rebuild,
    cut: &ResolvedCut,
    prefix: &[u8],
    selection: &Selection,
) -> Answer<State> {
    if let Some(state) = rebuild.kept(cut, prefix, selection) {
        return Ok(state);
    }
    let state = rebuild.state(cut, prefix).await?;
    if selection.filter.is_empty() {
        return Ok(state);
    }
    let (selection, decode) = (selection.clone(), decode(&rebuild.node, cut, selection));
    let fold_bytes = rebuild.node.config.memory.bytes_for(Budget::FOLD);
    let filtered = rebuild.step(Step::Pass, move |brokers| {
        let selected = selection.read(brokers, &state, decode, fold_bytes)?;
        Ok(state.only(&selected.offsets(brokers)?))
    });
    filtered.await
}

/// Streams the folded records of `page`, and returns the number of records that the topic has lost.
/// The first pass runs before the response begins, so that its errors have a status.
pub(super) async fn folded(
    mut rebuild: Rebuild,
    page: State,
    selection: Selection,
    mut decoder: Decoder,
) -> Answer<(Body, u64)> {
    let permit = Arc::clone(&rebuild.rebuilds.folds).acquire_owned().await;
    let topic = page.cut.topic.clone();
    let decode = decode(&rebuild.node, &page.cut, &selection);
    let fold_bytes = rebuild.node.config.memory.bytes_for(Budget::FOLD);
    let begun = rebuild.step(Step::Pass, move |brokers| {
        let mut selected = selection.read(brokers, &page, decode, fold_bytes)?;
        Ok((selected.next(brokers)?, selected))
    });
    let (mut next, mut selected) = begun.await?;
    let removed = selected.removed;
    let lines = rebuild.lines_in(Step::Pass, move |brokers, piece| {
        let _held_until_done = &permit;
        while piece.len() < PIECE_BYTES
            && let Some(entry) = next.take()
        {
            decoder
                .row(&topic, || row::of_entry(&entry))
                .put_line(piece);
            next = selected.next(brokers)?;
        }
        Ok(())
    });
    Ok((lines, removed))
}
