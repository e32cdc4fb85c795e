//! `ottla state view`: prints the topic name under which any Kafka client can read a state. It
//! creates nothing.

use ottla_protocol::topic_name::MAX_NAME_LEN;
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, view_name};

use super::StateArgs;
use super::session::Session;
use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, cells, notice, put};

pub(super) fn run(args: &StateArgs, client: &ClientArgs) -> Outcome {
    let (mut session, mut resolved) = Session::at(args, client)?;
    if args.at.parse()? == At::Latest && name_of(&resolved).len() > MAX_NAME_LEN {
        // Clients limit the length of topic names. A name with a time is short for any number of
        // partitions.
        resolved = session.resolve_cut(&args.topic, &At::Age(1))?;
    }
    let name = name_of(&resolved);
    let cut = resolved.offsets();
    let resume = if resolved.may_have_open_transactions {
        session.state(&resolved, &[])?.resume()
    } else {
        cut.clone()
    };
    drop(session);
    if client.output == OutputFormat::Table {
        put(&format!("{name}\n"));
    } else {
        let mut table = Table::new(&["view", "cut", "resume"]);
        table.row(cells![name, cut.to_string(), resume.to_string()]);
        table.print(client.output);
    }
    if resume != cut {
        notice!(
            "warning: transactions are open at this cut. A reader that continues in \"{}\" from \
             {cut} misses their earlier records: continue from {resume}, with read_committed",
            args.topic
        );
    }
    Ok(())
}

fn name_of(cut: &ResolvedCut) -> String {
    match cut.time_ms {
        Some(time_ms) => view_name::at_time(&cut.topic, time_ms),
        None => view_name::at_offsets(&cut.topic, &cut.offsets()),
    }
}
