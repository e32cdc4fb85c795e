//! `ottla state forget`: the arguments, the steps and the exit codes of [`ottla_admin::forget`].

mod ambiguity;
mod keys;
mod report;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::forget::Erasure;
use ottla_state::key_search::{MANY_KEYS_LEVEL, Search, Status};
use ottla_state::time_text;

use super::topic_names;
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::files;
use crate::output::{OutputFormat, notice, put};
use keys::KeysArgs;
use report::Row;

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// Name of the topic, or several names with commas; deleted topics of these names are searched
    /// too
    topic: String,
    #[command(flatten)]
    keys: KeysArgs,
    /// Write the tombstones, and have them compacted as soon as the topic's settings allow
    #[arg(short, long)]
    yes: bool,
    /// Succeed only if every place was reached, and none has a value of a key
    #[arg(long, conflicts_with = "yes")]
    check: bool,
    /// Write a receipt as JSON to this new file, or with - print it instead of the table
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    List,
    Erase,
    Check,
}

impl ForgetArgs {
    fn mode(&self) -> Mode {
        match (self.yes, self.check) {
            (true, _) => Mode::Erase,
            (_, true) => Mode::Check,
            _ => Mode::List,
        }
    }
}

pub(super) fn run(args: &ForgetArgs, client: &ClientArgs) -> Outcome {
    let mode = args.mode();
    let topics = topic_names(&args.topic)?;
    let keys = args.keys.read(&topics, client)?;
    let prints_receipt = args.receipt.as_deref() == Some(Path::new("-"));
    let path = args.receipt.as_deref().filter(|_| !prints_receipt);
    let draft = path.map(files::draft_of).transpose()?;
    let mut cluster = client.connect()?;
    if keys.all.len() > 1 && cluster.feature_level()? < MANY_KEYS_LEVEL {
        notice!(
            "below feature level {MANY_KEYS_LEVEL}, the brokers read a topic once for each key"
        );
    }
    // All topics are searched first, so that a wrong name or key is refused before any write.
    let mut erasures = Vec::new();
    for topic in topics {
        let search = Search {
            topic,
            has_protobuf: keys.has_protobuf,
            drops_unused: mode != Mode::List,
            ..Search::default()
        };
        erasures.push(Erasure::plan(&mut cluster, &search, &keys.all)?);
    }
    for (at, erasure) in erasures.iter().enumerate().filter(|_| mode == Mode::Erase) {
        erasure.apply(&mut cluster).inspect_err(|_| {
            for done in &erasures[..at] {
                notice!("{}: its tombstones were written", done.topic);
            }
        })?;
    }

    let table = report::table(&erasures, mode);
    if !prints_receipt && (!table.is_empty() || client.output != OutputFormat::Table) {
        table.print(client.output);
    }
    report::print_notices(&erasures, &keys.all, mode);
    let rows = Vec::from_iter(erasures.iter().flat_map(|it| report::rows(it, mode)));
    let outcome = verdict(&rows, keys.all.len(), mode);
    if args.receipt.is_some() {
        let receipt = report::receipt(&erasures, &keys.all, mode, &outcome);
        match draft.zip(path) {
            None => _ = put(&format!("{receipt:#}\n")),
            Some((mut draft, path)) => writeln!(draft, "{receipt:#}")
                .and_then(|()| draft.as_file().sync_all())
                .and_then(|()| draft.persist_noclobber(path).map_err(|it| it.error))
                .map(drop)
                .map_err(|error| files::not_made(path, &error))?,
        }
    }
    outcome
}

fn verdict(rows: &[Row<'_>], key_count: usize, mode: Mode) -> Outcome {
    let places = |is_meant: &dyn Fn(&Row<'_>) -> bool| {
        let count = rows.iter().filter(|it| is_meant(it)).count() as u64;
        (count > 0).then(|| counted(count, "place"))
    };
    let has_values = |it: &Row<'_>| matches!(it.hit.status, Status::Has(_));
    if let Some(places) = places(&has_values).filter(|_| mode == Mode::Check) {
        let what = match key_count {
            1 => format!("the key still has a value in {places}"),
            _ => format!("some keys still have a value in {places}"),
        };
        return Err(Fault::new("E1780", Exit::Unhealthy, what));
    }
    let is_unknown = |it: &Row<'_>| match mode {
        Mode::List => it.hit.status == Status::NotReached,
        Mode::Erase => matches!(it.hit.status, Status::NotReached | Status::MayHave),
        Mode::Check => true,
    };
    if let Some(places) = places(&is_unknown) {
        let what = format!("{places} could not be searched completely");
        return Err(Fault::new("E1781", Exit::Partial, what));
    }
    if mode != Mode::Erase {
        return Ok(());
    }
    if let Some(places) = places(&|it| it.gone_ms.is_none()) {
        let what = format!("no time is set for the removal from {places}");
        return Err(Fault::new("E1782", Exit::Partial, what));
    }
    if let Some(time_ms) = rows.iter().filter_map(|it| it.gone_ms).max() {
        notice!(
            "the values will be gone by {}; confirm that with --check",
            time_text(time_ms)
        );
    }
    Ok(())
}
