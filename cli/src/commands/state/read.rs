//! `ottla state get`, `dump` and `history`.

use ottla_client::record::brief::quoted;
use ottla_registry::encoder::Encoder;
use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use ottla_admin::history::KeyHistory;
use ottla_admin::selection::Selection;
use ottla_client::row::{self, Headers, Row};
use ottla_registry::codec::Decoder;
use ottla_rows::Input;
use ottla_state::topic::{RecordPosition, ResolvedCut, State};

use super::export::{Export, Target, TypedArgs};
use super::printer::Printer;
use super::select::{self, SelectArgs};
use super::session::{Session, clear_progress, print_skipped, shown};
use super::writers::print_unknown;
use super::{ArchiveArgs, PrefixArgs, StateArgs, sqlite};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::formats::FormatArgs;
use crate::output::{OutputFormat, notice, put_bytes};
use crate::registry::decoding::{ColumnSchemas, DecodeArgs};
use crate::registry::encoding::KeySchemaArgs;

#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    #[command(flatten)]
    state: StateArgs,
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// The key is given in base64
    #[arg(long, conflicts_with = "key_schema")]
    base64: bool,
    #[command(flatten)]
    schema: KeySchemaArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// The records of a key that must exist at the cut.
#[derive(Clone, Copy)]
pub(super) enum Needs {
    LastRecord,
    AllRecords,
}

impl KeyArgs {
    /// Opens the session and resolves the cut. Also returns the key's bytes, encoded with each
    /// version of its schema.
    pub(super) fn open(
        &self,
        needs: Needs,
        formats: FormatArgs,
        client: &ClientArgs,
    ) -> Outcome<(Session, ResolvedCut, Vec<Vec<u8>>)> {
        let typed = match self.base64 {
            true => decoded(&self.key, true)?,
            false => formats.key_bytes(&self.key)?,
        };
        let at = self.state.at.parse()?;
        let mut session = Session::reading(&self.archive, client)?;
        let encoders = self.schema.encoders(client, || session.schemas(client))?;
        let mut keys = key_encodings(&encoders, &typed, Encoder::encode)?;
        let bare = key_encodings(&encoders, &typed, Encoder::encode_bare)?;
        keys.extend(encoders.is_empty().then_some(typed));
        let all = [&keys[..], &bare].concat();
        let topic = &self.state.topic;
        let cut = match needs {
            Needs::LastRecord => session.resolve_cut_for_key(topic, &at, &slices(&all))?,
            Needs::AllRecords => session.resolve_cut(topic, &at)?,
        };
        if cut.is_for_one_key() {
            keys = all;
        } else if !bare.is_empty()
            && (session.ask(|brokers| cut.history(brokers, &slices(&keys))?.next(brokers))?)
                .is_none()
        {
            keys = bare;
        }
        Ok((session, cut, keys))
    }
}

/// Returns the distinct encodings of the key. If the key fits none of the schemas, fails with the
/// error from the first schema.
pub(super) fn key_encodings(
    encoders: &[Encoder],
    json: &[u8],
    encode: fn(&Encoder, &[u8]) -> Result<Vec<u8>, String>,
) -> Outcome<Vec<Vec<u8>>> {
    let forms = key_forms(encoders, json);
    let first_that_fits = |one| forms.iter().find_map(|json| encode(one, json).ok());
    let keys = BTreeSet::from_iter(encoders.iter().filter_map(first_that_fits));
    match encoders
        .first()
        .filter(|_| keys.is_empty())
        .map(|one| encode(one, json))
    {
        Some(Err(why)) => Err(Fault::usage(why)),
        _ => Ok(keys.into_iter().collect()),
    }
}

/// Returns a key, and then its variants without fields that have their default.
pub(super) fn key_forms(encoders: &[Encoder], json: &[u8]) -> Vec<Vec<u8>> {
    let mut forms = vec![json.to_vec()];
    forms.extend(encoders.iter().flat_map(|one| one.without_defaults(json)));
    forms
}

pub(super) fn slices(keys: &[Vec<u8>]) -> Vec<&[u8]> {
    keys.iter().map(Vec::as_slice).collect()
}

#[derive(Debug, Args)]
struct Destination {
    /// Write a new file instead of printing: sqlite:FILE, or for a dump also parquet:FILE
    #[arg(long, value_name = "FORMAT:FILE", value_parser = Target::parse)]
    to: Option<Target>,
    #[command(flatten)]
    decode: DecodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    of: KeyArgs,
    #[command(flatten)]
    select: SelectArgs,
    /// Print only the value, byte for byte; with --decode, its JSON
    #[arg(long, conflicts_with = "to")]
    raw: bool,
    #[command(flatten)]
    destination: Destination,
}

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    #[command(flatten)]
    state: StateArgs,
    #[command(flatten)]
    prefix: PrefixArgs,
    #[command(flatten)]
    select: SelectArgs,
    /// Print at most this many records; 0 only counts the keys
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<u64>,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    destination: Destination,
    #[command(flatten)]
    typed: TypedArgs,
}

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    of: KeyArgs,
    #[command(flatten)]
    destination: Destination,
}

enum Sink<'a> {
    Printed(&'a mut Printer),
    Table(sqlite::Rows<'a>),
}

impl Sink<'_> {
    fn add<'a>(&mut self, row: Row<'a, impl Headers<'a>>) -> Outcome {
        match self {
            Sink::Printed(printer) => printer.record(row),
            Sink::Table(rows) => rows.add(row),
        }
    }
}

impl Destination {
    fn decoder(&self, session: &Session, client: &ClientArgs) -> Decoder {
        let is_on_demand = self.to.is_some();
        self.decode
            .decoder_with(is_on_demand, client, || session.schemas(client))
    }

    fn write<T>(
        &self,
        session: &mut Session,
        output: OutputFormat,
        table: &str,
        cut: &ResolvedCut,
        fill: impl FnOnce(&mut Session, Sink<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        let has_since = table == "history";
        let is_decoded = self.decode.is_demanded();
        let Some(path) = self.to.as_ref().map(Target::sqlite).transpose()? else {
            let mut printer = Printer::of_records(output, has_since, is_decoded);
            let filled = fill(session, Sink::Printed(&mut printer))?;
            return printer.finish().map(|()| filled);
        };
        session.catch_interrupt()?;
        let filled = sqlite::write(path, table, has_since, is_decoded, cut, |rows| {
            fill(session, Sink::Table(rows))
        })?;
        notice!("wrote the table \"{table}\" to {}", path.display());
        Ok(filled)
    }
}

pub(super) fn decoded(text: &str, is_base64: bool) -> Outcome<Vec<u8>> {
    if !is_base64 {
        return Ok(text.into());
    }
    // Accept the `base64:` prefix that tables show.
    let bytes = BASE64.decode(text.trim_start_matches("base64:"));
    bytes.map_err(|why| Fault::usage(format!("\"{text}\" is not base64")).why(why.to_string()))
}

pub(super) fn get(args: &GetArgs, client: &ClientArgs) -> Outcome {
    let formats = args.destination.decode.formats;
    let selection = args.select.parse(&args.of.archive, formats)?;
    let needs = match selection.fold {
        None => Needs::LastRecord,
        Some(_) => Needs::AllRecords,
    };
    let (mut session, cut, keys) = args.of.open(needs, formats, client)?;
    let mut decode = select::decode(&session, &cut, &selection, client);
    let value = session.ask(|brokers| selection.get(brokers, &cut, &slices(&keys), &mut decode))?;
    select::print_removed(value.removed);
    let found = value.found;
    for (at, RecordPosition { partition, offset }) in (1..).zip(&found.others) {
        let which = if found.is_tied && at == found.others.len() {
            "a record of the same millisecond, which may be the later one,"
        } else {
            "an earlier record"
        };
        notice!("the key also has {which} in partition {partition}, offset {offset}");
    }
    let Some(entry) = found.entry else {
        let typed = decoded(&args.of.key, args.of.base64)?;
        let key = quoted(&typed);
        let topic = &cut.topic;
        let at = shown(&cut);
        let what = if value.is_filtered_out {
            format!("the value of key {key} at {at} does not satisfy --where")
        } else {
            format!("\"{topic}\" has no key {key} at {at}")
        };
        return Err(Fault::new("E1721", Exit::NotFound, what));
    };
    let mut decoder = if args.raw {
        args.destination
            .decode
            .decoder_with(true, client, || session.schemas(client))
    } else {
        args.destination.decoder(&session, client)
    };
    let row = decoder.row(&cut.topic, || row::of_entry(&entry));
    if args.raw {
        clear_progress();
        let [_, value] = row.shown();
        put_bytes(value.text().unwrap_or_default());
        return Ok(());
    }
    args.destination
        .write(&mut session, client.output, "state", &cut, |_, mut sink| {
            sink.add(row)
        })
}

pub(super) fn dump(args: &DumpArgs, client: &ClientArgs) -> Outcome {
    let prefix = args.prefix.bytes()?;
    let selection = args
        .select
        .parse(&args.archive, args.destination.decode.formats)?;
    let (mut session, cut) = Session::reading_at(&args.archive, &args.state, client)?;
    let mut decoder = args.destination.decoder(&session, client);
    let fill = |session: &mut Session, mut sink: Sink<'_>| {
        let state = session.state(&cut, &prefix)?;
        if !selection.is_plain() {
            let count = select::each(session, client, &state, &selection, args.limit, |entry| {
                sink.add(decoder.row(&cut.topic, || row::of_entry(entry)))
            })?;
            return Ok((state, count));
        }
        let first = args.limit.map(|limit| state.page(None, limit).0);
        let pages = first.as_ref().unwrap_or(&state).records();
        session.each(pages, |partition, record| {
            sink.add(decoder.row(&cut.topic, || row::of_page(partition, record)))
        })?;
        let count = state.keys();
        Ok((state, count))
    };
    let Destination { to, decode } = &args.destination;
    let (state, count) = match args.typed.export(to.as_ref(), decode.is_refused()) {
        Some(_) if decode.formats.is_given() => {
            let what = "--key-format and --value-format do not apply to Parquet or --typed";
            return Err(Fault::usage(what));
        }
        Some(export) => {
            session.catch_interrupt()?;
            let state = session.state(&cut, &prefix)?;
            let count = dump_typed(
                &export,
                &mut session,
                client,
                &state,
                &selection,
                args.limit,
            )?;
            (state, count)
        }
        None => (args.destination).write(&mut session, client.output, "state", &cut, fill)?,
    };
    let some = args.limit.filter(|limit| (1..count).contains(limit));
    let some = some.map(|limit| format!("{limit} of ")).unwrap_or_default();
    notice!("{some}{} at {}", counted(count, "key"), shown(&cut));
    print_skipped(&state);
    Ok(())
}

/// Writes the first `limit` selected records with typed columns, and returns the number of all.
fn dump_typed(
    export: &Export<'_>,
    session: &mut Session,
    client: &ClientArgs,
    state: &State,
    selection: &Selection,
    limit: Option<u64>,
) -> Outcome<u64> {
    let mut schemas = ColumnSchemas::new(&state.cut.topic, session.schemas(client), client);
    let first = limit.map(|limit| state.page(None, limit).0);
    let mut count = state.keys();
    export.write(&state.cut, &mut schemas, &mut |take| {
        if selection.is_plain() {
            let pages = first.as_ref().unwrap_or(state).records();
            return session.each(pages, |partition, record| {
                take(&Input::of(partition, record))
            });
        }
        count = select::each(session, client, state, selection, limit, |entry| {
            take(&Input::of_owned(entry.partition, &entry.record))
        })?;
        Ok(())
    })?;
    Ok(count)
}

pub(super) fn history(args: &HistoryArgs, client: &ClientArgs) -> Outcome {
    let formats = args.destination.decode.formats;
    let (mut session, cut, keys) = args.of.open(Needs::AllRecords, formats, client)?;
    let mut decoder = args.destination.decoder(&session, client);
    let level = session.another_cluster().map(|mut it| it.feature_level());
    let level = level.transpose()?.unwrap_or_default();
    let mut unknown = 0;
    let fill = |session: &mut Session, mut sink: Sink<'_>| {
        let keys = slices(&keys);
        let mut entries = session.ask(|brokers| KeyHistory::of(brokers, &cut, &keys, level))?;
        let mut count = 0;
        while let Some(entry) = session.ask(|brokers| entries.next(brokers))? {
            sink.add(decoder.row(&cut.topic, || entry.row()))?;
            unknown += u64::from(entry.writer.is_none());
            count += 1;
        }
        Ok(count)
    };
    let count = args
        .destination
        .write(&mut session, client.output, "history", &cut, fill)?;
    notice!("{} up to {}", counted(count, "record"), shown(&cut));
    print_unknown(unknown, "record");
    let from = if cut.is_archived {
        cut.complete_from
    } else {
        // Fetch the window again, because compaction may have run in the meantime.
        session.window(&cut.topic)?.from
    };
    if from.0.iter().any(|offset| *offset > 0) {
        notice!("before offsets {from}, records may have been removed");
    }
    Ok(())
}
