//! `ottla backup release`.

use ottla_client::owner::{awaits_restore, end_wait};

use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, cells, put};

pub(super) fn run(client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let has_waited = awaits_restore(&mut cluster)?;
    if has_waited {
        end_wait(&mut cluster)?;
    }
    if client.output == OutputFormat::Table {
        put(match has_waited {
            true => "clients can now auto-create topics and use groups\n",
            false => "the cluster does not wait for a restore\n",
        });
    } else {
        let mut table = Table::new(&["released"]);
        table.row(cells![has_waited]);
        table.print(client.output);
    }
    Ok(())
}
