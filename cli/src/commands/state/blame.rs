//! `ottla state blame`: prints, for each field of a key, the record that last changed it.

use clap::Args;
use ottla_admin::blame::{Blamed, blame};
use ottla_state::time_text;

use super::printer::{Printer, listed};
use super::read::{KeyArgs, Needs, slices};
use super::select::FieldArgs;
use super::writers::{WRITER_COLUMNS, print_unknown, writer_cells};
use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::{OutputFormat, log_notice};

#[derive(Debug, Args)]
pub(crate) struct BlameArgs {
    #[command(flatten)]
    of: KeyArgs,
    #[command(flatten)]
    values: FieldArgs,
}

pub(super) fn run(args: &BlameArgs, client: &ClientArgs) -> Outcome {
    let (mut session, cut, keys) = args
        .of
        .open(Needs::LastRecord, args.values.formats, client)?;
    let mut codec = args.values.decoder(&session, client);
    let mut cluster = session.another_cluster();
    let keys = slices(&keys);
    let all = session.run(|brokers| blame(brokers, cluster.as_mut(), &mut codec, &cut, &keys))?;
    let names = [
        "field",
        "value",
        "partition",
        "offset",
        "since",
        "producer",
        "headers",
    ];
    let mut printer = Printer::new(client.output, &[&names[..], &WRITER_COLUMNS].concat());
    for one in &all {
        print(one, &mut printer, client.output)?;
    }
    printer.finish()?;
    if all.iter().any(|one| !one.is_exact) {
        log_notice("earlier records have been removed, so some fields may have changed earlier");
    }
    let unknown = all.iter().filter(|one| one.writer.is_none());
    print_unknown(unknown.count() as u64, "field");
    Ok(())
}

fn print(one: &Blamed, printer: &mut Printer, output: OutputFormat) -> Outcome {
    let write = &one.write;
    let doubt = if one.is_exact { "" } else { " or earlier" };
    let headers = write
        .headers
        .iter()
        .map(|(name, value)| (&name[..], value.as_deref()));
    let texts = [
        Some(write.partition.to_string()),
        Some(write.offset.to_string()),
        write.since_ms.map(|ms| time_text(ms) + doubt),
        one.producer_id.map(|id| match &one.transactional_id {
            Some(name) => format!("{id} ({name})"),
            None => id.to_string(),
        }),
        Some(listed(headers)),
    ];
    let deleted = (output == OutputFormat::Table).then_some(&b"(deleted)"[..]);
    let mut cells = vec![
        Some(one.field.as_bytes()).filter(|path| !path.is_empty()),
        one.value.as_deref().or(deleted),
    ];
    cells.extend(texts.iter().map(|text| text.as_deref().map(str::as_bytes)));
    cells.extend(writer_cells(one.writer.as_deref()));
    printer.line(&one.to_json(), &cells)
}
