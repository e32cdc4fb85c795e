//! `ottla state revert` with several topics or with groups.

use ottla_admin::corrections::rewind::{Application, Reads, Rewind};
use ottla_state::{At, time_text};

use super::revert::{RevertArgs, commit, report_concurrent_writes, without_partial};
use super::session::{Session, print_live_cut_caveats, print_skipped};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::Outcome;
use crate::output::{Table, cells, log_notice, notice};

pub(super) fn run(args: &RevertArgs, at: &At, client: &ClientArgs) -> Outcome {
    let application = Application {
        topics: args.topics.iter().collect(),
        groups: args.group.iter().collect(),
        intermediate: &args.intermediate,
    };
    let mut session = Session::open(client)?;
    let mut cluster = client.connect()?;
    let compression = args.yes.then(|| args.write.compression.into());
    let planned = session.run(|brokers| {
        let mut reads = Reads {
            brokers,
            cluster: &mut cluster,
            on_cut: print_live_cut_caveats,
        };
        application.plan(&mut reads, at, compression)
    });
    let (mut rewind, transaction) = planned.map_err(without_partial)?;
    print_plan(&rewind, client);
    let time = time_text(rewind.time_ms);
    log_notice(
        "this is exact only for an exactly-once application: any other may have written the \
         results of records that it had not committed at that time, and then repeats them",
    );
    let Some(mut transaction) = transaction else {
        notice!("nothing was written; --at {time} --yes makes these changes");
        return Ok(());
    };
    session.catch_interrupt()?;
    session.doing = "appending";
    session.run(|brokers| rewind.write(brokers, &mut transaction))?;
    commit(transaction)?.await_markers(&mut cluster)?;
    notice!(
        "{} and {} put back to {time}",
        counted(application.topics.len() as u64, "topic"),
        counted(application.groups.len() as u64, "group")
    );
    if !application.groups.is_empty() {
        log_notice("delete the application's local state before you start it again");
    }
    let mut result = Ok(());
    for revert in rewind.reverts {
        let reported = report_concurrent_writes(revert, client);
        result = result.and(reported);
    }
    result
}

fn print_plan(rewind: &Rewind, client: &ClientArgs) {
    let mut table = Table::new(&[
        "topic",
        "keys",
        "group",
        "partition",
        "current_offset",
        "new_offset",
        "repeated",
    ]);
    let none = None::<i64>;
    for revert in &rewind.reverts {
        print_skipped(&revert.latest);
        let topic = &revert.latest.cut.topic;
        let keys = revert.differing();
        table.row(cells![topic, keys, none, none, none, none, none]);
    }
    for (group, moves) in rewind.moves() {
        for ((topic, partition), it) in moves {
            let from = it.from;
            let to = it.to;
            let repeated = it.repeated;
            table.row(cells![topic, none, group, partition, from, to, repeated]);
        }
    }
    table.print(client.output);
}
