//! Refuses the operations that would damage one of the cluster's own topics, which
//! `protocol/src/topic_name.rs` lists.

use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{EARLIEST, LATEST};
use ottla_client::configuration::Changed;
use ottla_client::error::{Error, ErrorKind, Outcome};
use ottla_client::retry::Backoff;
use ottla_client::topics;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::topic_name::own_contents;

/// Fails if `topic` is one of the cluster's own. `doing` names the operation, as in "trimming".
pub fn refuse(doing: &str, topic: &str) -> Outcome {
    let Some(contents) = own_contents(topic) else {
        return Ok(());
    };
    let doing = format!("{doing} topic \"{topic}\"");
    let why = format!("the topic is internal: it holds {contents}");
    let error = Error::broker(&doing, ErrorCode::INVALID_TOPIC_EXCEPTION.0, Some(&why));
    Err(error.hint("change or delete the groups, transactions or schemas one by one instead"))
}

/// Fails if `changed` would let the records of one of the cluster's own topics expire.
pub fn check_config(topic: &str, changed: &Changed) -> Outcome {
    match changed.get("cleanup.policy") {
        Some(policy) if policy.as_deref().map(str::trim) != Some("compact") => {
            refuse("changing the cleanup.policy of", topic)
        }
        _ => Ok(()),
    }
}

/// Fails if `topic` is one of the cluster's own, except for the registry's topic while it is
/// missing or empty. A copied record would replace the schema that has its id.
pub fn check_copy_to(cluster: &mut Cluster, topic: &str) -> Outcome {
    if topic != SCHEMAS_TOPIC {
        return refuse("copying to", topic);
    }
    let partitions = match cluster.existing_topics(&[topic.to_owned()]) {
        Err(error) if error.kind == ErrorKind::NotFound => return Ok(()),
        found => found?.into_iter().flat_map(|one| one.partitions),
    };
    let partitions = partitions.map(|one| (topic.to_owned(), one.partition_index));
    let partitions = BTreeSet::from_iter(partitions);
    let mut backoff = Backoff::within(cluster.timeout());
    loop {
        let leaders = cluster.leaders(&BTreeSet::from([topic.to_owned()]))?;
        let starts = cluster.list_offsets_at(&leaders, &partitions, EARLIEST)?;
        let ends = cluster.list_offsets_at(&leaders, &partitions, LATEST)?;
        // A partition without a leader may have records.
        let is_known = starts.len() == partitions.len() && ends.len() == partitions.len();
        if is_known && starts == ends {
            return Ok(());
        }
        if is_known || !backoff.wait() {
            let hint = "a copy can fill this topic only while it is missing or known to be empty";
            return refuse("copying to", topic).map_err(|error| error.hint(hint));
        }
    }
}

/// Like [`topics::new_topic`], but the registry's topic is compacted and has one partition, because
/// the registry writes to no other. Fails if the caller asks for something else.
pub fn new_topic(
    name: &str,
    partitions: i32,
    replication_factor: i16,
    configs: &[(String, String)],
) -> Outcome<CreatableTopic> {
    if name != SCHEMAS_TOPIC {
        return Ok(topics::new_topic(
            name,
            partitions,
            replication_factor,
            configs,
        ));
    }
    let (policies, mut configs): (Vec<_>, Vec<_>) = configs
        .iter()
        .cloned()
        .partition(|(key, _)| key == "cleanup.policy");
    if !matches!(partitions, -1 | 1) || policies.iter().any(|(_, it)| it.trim() != "compact") {
        let what = format!("topic \"{name}\" is internal: it must be compacted, with 1 partition");
        return Err(Error::invalid_input(what).hint("leave out the partitions and cleanup.policy"));
    }
    configs.push(("cleanup.policy".to_owned(), "compact".to_owned()));
    Ok(topics::new_topic(name, 1, replication_factor, &configs))
}
