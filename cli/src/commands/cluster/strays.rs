//! The stray folders in `ottla cluster logdirs`: logs that belong to no replica of their broker,
//! and that the broker keeps because its metadata does not prove them obsolete.

use ottla_client::cluster::Cluster;
use ottla_client::health::strays;
use ottla_protocol::health::StrayFolder;

use crate::commands::first_of;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, confirmed, notice, put};

/// The stray folders of each broker that has any.
type Found = Vec<(i32, Vec<StrayFolder>)>;

/// Lists the stray folders of `brokers`. A broker that does not report them counts as a failure
/// only if `must_list` is set.
fn find(cluster: &mut Cluster, brokers: &[i32], must_list: bool) -> (Found, Vec<Fault>) {
    let mut found = Found::new();
    let mut failures = Vec::new();
    for broker in brokers {
        let known = cluster.existing_broker(*broker);
        match known.and_then(|()| strays::list(cluster, *broker)) {
            Ok(Some(folders)) if !folders.is_empty() => found.push((*broker, folders)),
            Ok(None) if must_list => {
                let what = format!("broker {broker} does not list its stray folders");
                let why = "the broker is Apache Kafka or an earlier Ottla release, or this user \
                     lacks DESCRIBE on the cluster";
                failures.push(Fault::new("E1103", Exit::Failed, what).why(why));
            }
            Ok(_) => {}
            Err(fault) => failures.push(fault.into()),
        }
    }
    (found, failures)
}

fn table(found: &Found) -> Table {
    let mut table = Table::new(&["broker", "log_dir", "stray_folder", "bytes", "kept_because"]);
    for (broker, folders) in found {
        for stray in folders {
            table.row(cells![
                broker,
                stray.log_dir,
                stray.folder,
                stray.size_bytes,
                stray.reason
            ]);
        }
    }
    table
}

fn count(found: &Found) -> usize {
    found.iter().map(|(_, folders)| folders.len()).sum()
}

/// Adds the strays, if there are any, to the output about log directories. Returns the failures.
pub(super) fn mention(cluster: &mut Cluster, brokers: &[i32], format: OutputFormat) -> Vec<Fault> {
    let (found, failures) = find(cluster, brokers, false);
    if !found.is_empty() {
        // Machine-readable output must be a single document, so scripts use `--strays` instead.
        if format == OutputFormat::Table {
            put(&format!("\n{}", table(&found).text(format)));
        }
        notice!(
            "{} stray folder(s): `ottla cluster logdirs --strays` lists them, and `ottla cluster \
             logdirs --remove-strays` removes them",
            count(&found)
        );
    }
    failures
}

pub(super) fn list(cluster: &mut Cluster, brokers: &[i32], format: OutputFormat) -> Outcome {
    let (found, failures) = find(cluster, brokers, true);
    table(&found).print(format);
    first_of(failures, brokers.len())
}

/// Removes the stray folders listed in `names`, or all of them if `names` is empty.
pub(super) fn remove(
    cluster: &mut Cluster,
    brokers: &[i32],
    names: &[String],
    is_confirmed: bool,
    format: OutputFormat,
) -> Outcome {
    let (mut found, mut failures) = find(cluster, brokers, true);
    for (_, folders) in &mut found {
        folders.retain(|stray| names.is_empty() || names.contains(&stray.folder));
    }
    found.retain(|(_, folders)| !folders.is_empty());
    let is_found = |name: &&String| {
        let mut all = found.iter().flat_map(|(_, folders)| folders);
        all.any(|stray| stray.folder == **name)
    };
    if let Some(name) = names.iter().find(|name| !is_found(name)) {
        first_of(failures, brokers.len())?;
        return Err(Fault::usage(format!("there is no stray folder \"{name}\""))
            .hint("`ottla cluster logdirs --strays` lists them"));
    }
    table(&found).print(format);
    let prompt = format!("Remove {} folder(s) with all records?", count(&found));
    if !(found.is_empty() || is_confirmed || confirmed(&prompt)) {
        return Err(Fault::usage("nothing was removed").hint("add --yes to remove without asking"));
    }
    for (broker, folders) in &found {
        match strays::remove(cluster, *broker, folders) {
            Ok(()) => notice!("broker {broker} removed {} folder(s)", folders.len()),
            Err(fault) => failures.push(fault.into()),
        }
    }
    first_of(failures, brokers.len())
}
