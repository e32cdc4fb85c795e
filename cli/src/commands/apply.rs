//! `ottla apply`: compares a topics file with the cluster, shows the differences, has the cluster
//! validate all changes, and only then applies them. It never deletes a topic.

pub(super) mod at_start;
mod difference;
pub(super) mod file;

use std::path::PathBuf;

use clap::Args;
use ottla_client::cluster::{Cluster, accepted};
use ottla_client::configuration::{Resource, change};
use ottla_client::topics::{self, Factors};
use ottla_protocol::error::ErrorCode;

use super::configure;
use super::first_of;
use super::produce::counted;
use super::topic::replicas;
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, log_notice, notice};
use difference::{Difference, Present};
use file::Topic;

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// A YAML or JSON file of topics; - reads standard input
    file: PathBuf,
    /// Show and validate the differences, without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(args: &ApplyArgs, client: &ClientArgs) -> Outcome {
    let topics = file::read(&args.file)?;
    let mut cluster = client.connect()?;
    let mut differences = Vec::new();
    let mut table = Table::new(&["topic", "setting", "now", "wanted"]);
    for topic in &topics {
        differences.extend(compare(&mut cluster, topic)?);
    }
    for difference in &differences {
        for (setting, now, wanted) in difference.rows() {
            table.row(cells![difference.name, setting, now, wanted]);
        }
    }
    let is_for_people = client.output == OutputFormat::Table;
    if differences.is_empty() && is_for_people {
        log_notice("nothing to change");
        return Ok(());
    }
    table.print(client.output);
    let mut failures = |dry_run| -> Vec<Fault> {
        differences
            .iter()
            .filter_map(|one| remove(&mut cluster, one, dry_run).err())
            .collect()
    };
    let refused = failures(true);
    if is_for_people && (args.dry_run || !refused.is_empty()) {
        log_notice("nothing was changed");
    }
    first_of(refused, 0)?;
    if !args.dry_run {
        first_of(failures(false), differences.len())?;
        if is_for_people {
            notice!("{} changed", counted(differences.len() as u64, "topic"));
        }
    }
    Ok(())
}

/// Returns `None` if the topic already matches `wanted`.
fn compare(cluster: &mut Cluster, wanted: &Topic) -> Outcome<Option<Difference>> {
    let name = &wanted.name;
    let mut described = cluster
        .metadata(Some(std::slice::from_ref(name)), false)?
        .topics;
    // Treat an invalid name as a missing topic: CreateTopics gives the better error message.
    let missing = [
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::INVALID_TOPIC_EXCEPTION,
    ];
    let Some(topic) = described
        .pop()
        .filter(|topic| !missing.contains(&ErrorCode(topic.error_code)))
    else {
        return Ok(Difference::between(None, wanted));
    };
    accepted(&format!("topic \"{name}\""), topic.error_code, None)?;
    let resource = Resource::Topic(name);
    let entries = configure::entries(&resource, cluster)?.into_iter();
    let own = entries.filter(|entry| entry.config_source == resource.own_source());
    let factors = Factors::read(cluster, std::slice::from_ref(&topic));
    let present = Present {
        replicas: factors.of_partitions(&topic),
        config: own
            .filter_map(|entry| Some((entry.name.to_string(), entry.value?.to_string())))
            .collect(),
    };
    Ok(Difference::between(Some(present), wanted))
}

/// Creates or alters the topic to resolve `difference`.
fn remove(cluster: &mut Cluster, difference: &Difference, dry_run: bool) -> Outcome {
    let Difference {
        name,
        present,
        partitions,
        replication_factor,
        config,
    } = difference;
    let with_file_hint = |fault: Fault| match fault.id {
        "E1208" | "E1215" => {
            fault.hint("lower replication_factor in the file, or start more brokers")
        }
        _ => fault,
    };
    let Some(present) = present else {
        let config = config
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        let partitions = partitions.unwrap_or(-1);
        let copies = replication_factor.unwrap_or(-1);
        let topic =
            ottla_admin::own_topics::new_topic(name, partitions, copies, &Vec::from_iter(config))?;
        return topics::create(cluster, topic, dry_run)
            .map_err(|error| with_file_hint(error.into()));
    };
    if let Some(total) = *partitions {
        let has = present.replicas.len();
        if (total as usize) < has {
            let what = format!("topic \"{name}\" has {has} partitions, more than {total}");
            return Err(Fault::new("E1214", Exit::Conflict, what)
                .why("the number of partitions cannot be decreased")
                .hint(format!(
                    "set partitions to {has} in the file, or use `ottla topic copy` to move the \
                     records to a smaller topic"
                )));
        }
        ottla_admin::own_topics::refuse("adding partitions to", name)?;
        topics::add_partitions(cluster, name, total, dry_run)?;
    }
    if let Some(count) = *replication_factor {
        replicas::set_count(cluster, name, count as usize, dry_run).map_err(with_file_hint)?;
    }
    if !config.is_empty() {
        ottla_admin::own_topics::check_config(name, config)?;
        change(&Resource::Topic(name), config, dry_run, cluster)?;
    }
    Ok(())
}
