//! `ottla backup take-over`.

use ottla_client::owner::{ownership, store_name, take_over};
use ottla_store::MarkerKind;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, put};

pub(super) fn run(client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let mut has_archive = false;
    for broker in cluster.broker_ids()? {
        let url = cluster.broker_config(broker, "ottla.archive.url")?;
        has_archive = url.is_some_and(|url| !url.is_empty());
        if has_archive {
            break;
        }
    }
    let tables = ownership(&mut cluster, MarkerKind::Tables)?;
    let kinds = [
        has_archive.then_some(MarkerKind::Archive),
        tables.map(|_| MarkerKind::Tables),
    ];
    if kinds.iter().all(Option::is_none) {
        let what = "the cluster has no archive and no tables";
        return Err(Fault::new("E2040", Exit::Usage, what)
            .hint("start the brokers with ottla.archive.url set to the archive to take over"));
    }
    let mut table = Table::new(&["store", "branch", "taken_over"]);
    for kind in kinds.into_iter().flatten() {
        let (state, is_new) = take_over(&mut cluster, kind)?;
        let (name, branch) = (store_name(kind), u64::from(state.branch.0));
        table.row(cells![name, branch, is_new]);
        if client.output == OutputFormat::Table {
            let verb = if is_new { "now" } else { "already" };
            put(&format!(
                "this cluster {verb} owns the {name}, and writes branch {branch}\n"
            ));
        }
    }
    if client.output != OutputFormat::Table {
        table.print(client.output);
    }
    Ok(())
}
