//! `ottla state diff`: prints the number of changes, and then each key that differs.

use clap::Args;
use ottla_client::cut;
use ottla_client::record::decoded::Decoded;
use ottla_client::row;
use ottla_registry::codec::Decoder;
use ottla_state::topic::{Change, Diff, State};

use super::printer::Printer;
use super::session::{Session, print_skipped, shown};
use super::{ArchiveArgs, PrefixArgs};
use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, cells, notice};
use crate::registry::decoding::DecodeArgs;

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// Name of the topic
    topic: String,
    /// The first state to compare: a time (2026-12-18T03:00:00Z; UTC if no zone is given), an age
    /// (15m), or an offset for each partition (0:120,1:98)
    #[arg(long, value_name = "CUT", allow_hyphen_values = true)]
    from: String,
    /// The second state to compare, in the same syntax as --from
    #[arg(
        long,
        value_name = "CUT",
        default_value = "latest",
        allow_hyphen_values = true
    )]
    to: String,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Print only the numbers of added, changed and removed keys
    #[arg(long)]
    count: bool,
    #[command(flatten)]
    decode: DecodeArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Read only the --from state from the archive, and the --to state from the cluster
    #[arg(long, requires = "archive")]
    live: bool,
}

pub(super) fn run(args: &DiffArgs, client: &ClientArgs) -> Outcome {
    let from = cut::parse(&args.from)?;
    let to = cut::parse(&args.to)?;
    let prefix = args.prefix.bytes()?;
    let mut session = Session::reading(&args.archive, client)?;
    let from = session.resolve_cut(&args.topic, &from)?;
    let to = if args.live {
        session.live_cut(&args.topic, &to, client)?
    } else {
        session.resolve_cut(&args.topic, &to)?
    };
    let from = session.state(&from, &prefix)?;
    let to = session.state(&to, &prefix)?;
    session.doing = "comparing";
    let diff = session.ask(|brokers| Diff::between(brokers, &from, &to))?;
    print_counts(&diff, &from, &to);
    if !args.count {
        let decoder = || {
            args.decode
                .decoder_with(false, client, || session.schemas(client))
        };
        let decoders = Decoders([
            decoder(),
            if args.live {
                args.decode.decoder(client)
            } else {
                decoder()
            },
        ]);
        return print(&mut session, diff, &args.topic, decoders, client.output);
    }
    let mut table = Table::new(&["added", "changed", "removed"]);
    table.row(cells![diff.added, diff.changed, diff.removed]);
    table.print(client.output);
    Ok(())
}

/// One decoder per side of a diff. The sides may come from two clusters, each with its own schemas.
pub(super) struct Decoders(pub(super) [Decoder; 2]);

impl Decoders {
    pub(super) fn sides(&mut self, topic: &str, change: &Change) -> [Decoded; 2] {
        let [before, after] = row::of_change(change);
        let [old, new] = &mut self.0;
        let [before, _] = old.sides(topic, [before, None]);
        let [_, after] = new.sides(topic, [None, after]);
        [before, after]
    }
}

pub(super) fn print_counts(diff: &Diff, from: &State, to: &State) {
    let Diff {
        added,
        changed,
        removed,
        ..
    } = diff;
    let cuts = format!("from {} to {}", shown(&from.cut), shown(&to.cut));
    notice!("{added} added, {changed} changed, {removed} removed {cuts}");
    print_skipped(to);
}

fn print(
    session: &mut Session,
    mut diff: Diff,
    topic: &str,
    mut decoders: Decoders,
    output: OutputFormat,
) -> Outcome {
    let mut printer = Printer::of_changes(output);
    while let Some(change) = session.ask(|brokers| diff.next(brokers))? {
        printer.change(&change, &decoders.sides(topic, &change))?;
    }
    printer.finish()
}
