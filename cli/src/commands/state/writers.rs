//! `ottla state writers`: prints who has written a topic in a period, and what each has changed.

use clap::Args;
use ottla_admin::writers::{Summary, writers};
use ottla_client::cut;
use ottla_state::query::Writer;
use ottla_state::time_text;

use super::printer::Printer;
use super::select::FieldArgs;
use super::session::{Session, shown};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::Outcome;
use crate::output::{OutputFormat, notice};

/// The columns in which `blame` and `history` show a writer.
pub(super) const WRITER_COLUMNS: [&str; 2] = ["user", "client_id"];
/// The number of fields in a cell of a table.
const SHOWN_FIELDS_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct WritersArgs {
    /// Name of the topic
    topic: String,
    /// The period begins after this cut: a time (2026-12-18T03:00:00Z; UTC if no zone is given), an
    /// age (15m), or an offset for each partition (0:120,1:98)
    #[arg(long, value_name = "CUT", allow_hyphen_values = true)]
    from: String,
    /// The period ends at this cut, in the same syntax as --from
    #[arg(
        long,
        value_name = "CUT",
        default_value = "latest",
        allow_hyphen_values = true
    )]
    to: String,
    #[command(flatten)]
    values: FieldArgs,
}

pub(super) fn run(args: &WritersArgs, client: &ClientArgs) -> Outcome {
    let period = [&cut::parse(&args.from)?, &cut::parse(&args.to)?];
    let mut session = Session::open(client)?;
    let level = session.cluster(client)?.feature_level()?;
    let mut codec = args.values.decoder(&session, client);
    session.doing = "comparing";
    let found = session.run(|brokers| writers(brokers, &mut codec, &args.topic, period, level))?;
    let names = [
        "user",
        "client_id",
        "writes",
        "keys",
        "added",
        "deleted",
        "first",
        "last",
        "from",
        "fields",
    ];
    let mut printer = Printer::new(client.output, &names);
    for one in &found.writers {
        print(one, &mut printer, client.output)?;
    }
    printer.finish()?;
    let writes = found.more_writes + found.writers.iter().map(|one| one.writes).sum::<u64>();
    let (from, to) = (shown(&found.from), shown(&found.to));
    notice!("{} after {from}, up to {to}", counted(writes, "write"));
    if found.is_shortened {
        notice!("the period begins with the topic's window, because --from is earlier than that");
    }
    if found.more_writes > 0 {
        let writes = counted(found.more_writes, "write");
        notice!("left out: {writes} of further writers; a shorter period has fewer writers");
    }
    let unknown = found.writers.iter().find(|one| one.user.is_none());
    print_unknown(unknown.map_or(0, |one| one.writes), "write");
    Ok(())
}

fn print(one: &Summary, printer: &mut Printer, output: OutputFormat) -> Outcome {
    let is_table = output == OutputFormat::Table;
    let count = if is_table {
        SHOWN_FIELDS_MAX
    } else {
        usize::MAX
    };
    let mut fields = Vec::from_iter(one.fields.iter().take(count).map(|it| match &*it.field {
        "" => format!("whole value ({})", it.keys),
        path => format!("{path} ({})", it.keys),
    }));
    if one.has_more_fields || one.fields.len() > count {
        fields.push("and more".to_owned());
    }
    let texts = [
        one.user
            .clone()
            .or_else(|| is_table.then(|| "(unknown)".to_owned())),
        one.client_id.clone(),
        Some(one.writes.to_string()),
        Some(one.keys.to_string()),
        Some(one.added.to_string()),
        Some(one.deleted.to_string()),
        one.first_ms.map(time_text),
        one.last_ms.map(time_text),
        Some(one.from.clone()),
        (!fields.is_empty()).then(|| fields.join(", ")),
    ];
    printer.line(
        one,
        &texts
            .each_ref()
            .map(|text| text.as_deref().map(str::as_bytes)),
    )
}

/// Returns the cells of [`WRITER_COLUMNS`].
pub(super) fn writer_cells(writer: Option<&Writer>) -> [Option<&[u8]>; 2] {
    [
        writer.map(|it| it.principal.as_bytes()),
        writer.map(|it| it.client_id.as_bytes()),
    ]
}

/// Says that the writer of `count` things of this kind is unknown, and what the cause can be.
pub(super) fn print_unknown(count: u64, noun: &str) {
    if count > 0 {
        notice!(
            "the writer of {} is unknown: brokers keep writers from feature level 3 on, for as long \
             as the topic's ottla.state.window.ms, and not in archives, restores or mirrors; a \
             broker that crashes loses its newest ones, which the other replicas still have",
            counted(count, noun)
        );
    }
}
