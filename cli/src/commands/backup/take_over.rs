//! `ottla backup take-over`.

use ottla_client::cluster::Cluster;
use ottla_client::owner::{awaits_restore, ownership, store_name, take_over};
use ottla_store::MarkerKind;
use ottla_store::owner::{Cause, Dispute, Ownership};
use ottla_table::tag_before;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, notice, put};

pub(super) fn run(client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let has_archive = has_key(&mut cluster, "ottla.archive.url")?;
    let has_tables = ownership(&mut cluster, MarkerKind::Tables)?.is_some()
        || has_key(&mut cluster, "ottla.table.url")?;
    let kinds = [
        has_archive.then_some(MarkerKind::Archive),
        has_tables.then_some(MarkerKind::Tables),
    ];
    if kinds.iter().all(Option::is_none) {
        let what = "the cluster has no archive and no tables";
        return Err(Fault::new("E2040", Exit::Usage, what)
            .hint("start the brokers with ottla.archive.url set to the archive to take over"));
    }
    let mut table = Table::new(&["store", "branch", "taken_over"]);
    for kind in kinds.into_iter().flatten() {
        let before = ownership(&mut cluster, kind)?.unwrap_or_default();
        let (state, is_new) = take_over(&mut cluster, kind)?;
        let (name, branch) = (store_name(kind), u64::from(state.branch.0));
        table.row(cells![name, branch, is_new]);
        if client.output == OutputFormat::Table {
            let verb = if is_new { "now" } else { "already" };
            put(&format!(
                "this cluster {verb} owns the {name}, and writes branch {branch}\n"
            ));
        }
        let had_conflict =
            before.dispute() == Some(Dispute::Conflict) || before.branch != state.branch;
        if is_new && had_conflict {
            match kind {
                MarkerKind::Archive => name_rivals(&state),
                MarkerKind::Tables => name_kept_snapshots(&state),
            }
        }
    }
    if client.output != OutputFormat::Table {
        table.print(client.output);
    }
    if awaits_restore(&mut cluster)? {
        notice!("clients wait until you run `ottla backup restore` or `ottla backup release`");
    }
    Ok(())
}

fn has_key(cluster: &mut Cluster, key: &str) -> Outcome<bool> {
    for broker in cluster.broker_ids()? {
        let value = cluster.broker_config(broker, key)?;
        if value.is_some_and(|value| !value.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A cluster that has never written to the store has no table in it.
fn name_kept_snapshots(state: &Ownership) {
    if state.claim().is_some_and(|it| it.cause != Cause::TakeOver) {
        let tag = tag_before(state.branch);
        notice!(
            "each table is now rewritten from this cluster's log. The rows of the other writer, \
             which may be this cluster before its data was put back, stay in the snapshot with the \
             tag {tag}. `ottla table snapshots TOPIC` shows it, and it does not expire until you \
             run `ottla table release TOPIC {tag}`"
        );
    }
}

/// The other side of a conflict may be this cluster itself, before its data was put back.
fn name_rivals(state: &Ownership) {
    for rival in state.last.iter().flat_map(|it| it.rivals_of(state.branch)) {
        notice!(
            "branch {rival} has the records of the other writer, which this cluster may lack. If \
             that was this cluster before its data was put back to an older copy, `ottla backup \
             restore --branch {rival} --suffix -branch{rival} --no-groups` returns them in new \
             topics"
        );
    }
}
