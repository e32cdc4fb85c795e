//! `--fold` and `--where`, for `ottla state get` and `dump`.

use std::sync::Once;

use clap::Args;
use ottla_admin::filter::Filter;
use ottla_admin::selection::{Decode, Fold, Selection};
use ottla_client::row;
use ottla_registry::codec::Decoder;
use ottla_state::topic::{Entry, ResolvedCut, State};

use super::ArchiveArgs;
use super::session::Session;
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Fault, Outcome};
use crate::formats::FormatArgs;
use crate::output::notice;
use crate::registry::decoding::DecodeArgs;

/// The memory for the keys that a fold handles in one pass.
const FOLD_BYTES: usize = 256 << 20;

#[derive(Debug, Args)]
pub(super) struct SelectArgs {
    /// Combine all records of a key instead of taking the last: merge (as JSON merge patches),
    /// count, sum:FIELD, min:FIELD or max:FIELD
    #[arg(long, value_name = "FOLD")]
    fold: Option<Fold>,
    /// Only keys whose value, after any fold, satisfies this comparison, such as 'status=paid' or
    /// 'price.net>=100'. If it is repeated, all must hold
    #[arg(long = "where", value_name = "CONDITION")]
    conditions: Vec<String>,
}

impl SelectArgs {
    pub(super) fn parse(&self, from: &ArchiveArgs, formats: FormatArgs) -> Outcome<Selection> {
        let selection = Selection {
            fold: self.fold.clone(),
            filter: parse_conditions(&self.conditions)?,
            allows_partial: from.partial,
            formats: formats.get(),
        };
        selection.checked().map_err(Fault::usage)
    }
}

pub(super) fn parse_conditions(conditions: &[String]) -> Outcome<Filter> {
    Filter::of_conditions(conditions).map_err(|why| {
        let hint = "put each condition in quotes, as in --where 'amount>100' --where 'paid=true'";
        Fault::usage("--where is invalid").why(why).hint(hint)
    })
}

#[derive(Debug, Args)]
pub(super) struct FieldArgs {
    /// Ask no schema registry, and treat each value that is not JSON as one field
    #[arg(long)]
    no_decode: bool,
    #[command(flatten)]
    pub(super) formats: FormatArgs,
}

impl FieldArgs {
    /// Returns the decoder for a command that works with the fields of values.
    pub(super) fn decoder(&self, session: &Session, client: &ClientArgs) -> Decoder {
        if self.no_decode {
            return Decoder::default().with_formats(self.formats.get());
        }
        let decoder = DecodeArgs::ALWAYS.decoder_with(true, client, || session.schemas(client));
        decoder.with_defaults(true).with_formats(self.formats.get())
    }
}

/// Returns the decoder for folds and filters, which does not depend on how records are shown.
pub(super) fn decode(
    session: &Session,
    cut: &ResolvedCut,
    selection: &Selection,
    client: &ClientArgs,
) -> Decode {
    // Loading the schemas of an archive takes time.
    let mut decoder = if selection.is_plain() {
        Decoder::default()
    } else {
        DecodeArgs::ALWAYS
            .decoder_with(true, client, || session.schemas(client))
            .with_defaults(selection.needs_defaults())
    };
    let topic = cut.topic.clone();
    Box::new(move |entry| decoder.row(&topic, || row::of_entry(entry)).decoded)
}

/// Calls `take` for the first `limit` selected records, and returns the number of all.
pub(super) fn each(
    session: &mut Session,
    client: &ClientArgs,
    state: &State,
    selection: &Selection,
    limit: Option<u64>,
    mut take: impl FnMut(&Entry) -> Outcome,
) -> Outcome<u64> {
    // Without a filter the number is known, so the keys beyond the limit need not be folded.
    let first = limit.filter(|_| selection.filter.is_empty());
    let first = first.map(|limit| state.page(None, limit).0);
    let decode = decode(session, &state.cut, selection, client);
    session.doing = "reading records";
    let count = session.ask(|brokers| {
        let wanted = first.as_ref().unwrap_or(state);
        let mut selected = selection.read(brokers, wanted, decode, FOLD_BYTES)?;
        print_removed(selected.removed);
        let mut count = 0;
        while let Some(entry) = selected.next(brokers)? {
            count += 1;
            if limit.is_none_or(|limit| count <= limit)
                && let Err(fault) = take(&entry)
            {
                return Ok(Err(fault));
            }
        }
        Ok(Ok(count))
    })??;
    Ok(first.map_or(count, |_| state.keys()))
}

/// Warns only once, although an export reads the records twice.
pub(super) fn print_removed(removed: u64) {
    static WARNING: Once = Once::new();
    if removed > 0 {
        let records = counted(removed, "record");
        WARNING.call_once(|| {
            notice!("this fold is partial: the topic has lost {records}, so results may be wrong");
        });
    }
}
