//! Adapts a plan to Kafka, and names what changes or cannot be restored there.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::{Cluster, name_of};
use ottla_client::configuration::{self, Changed, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::configs;
use ottla_client::plain::log_ends;
use ottla_client::topics;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;

use super::IntoKafka;
use crate::restore::RestoreRequest;
use crate::restore::choice::Choice;
use crate::restore::plan::{Plan, Stage, TopicPlan};
use crate::restore::target::Target;
use crate::settings::Configs;

const OWN_PREFIX: &str = "ottla.";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
/// With these settings, Kafka removes no record, accepts one without a key, and keeps timestamps.
const KEEPING: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    (TIMESTAMP_TYPE, "CreateTime"),
];
/// No version of Kafka needs all of these.
const TIMESTAMP_LIMITS: [&str; 3] = [
    "message.timestamp.before.max.ms",
    "message.timestamp.after.max.ms",
    "message.timestamp.difference.max.ms",
];

/// Lets the plan treat the topics that have never had a record as absent. A restore that was killed
/// just after it had created a topic has left no mark.
pub(in crate::restore) fn admit_empty_topics(
    cluster: &mut Cluster,
    target: &mut Target,
    choice: &Choice,
    request: &RestoreRequest,
) -> Outcome {
    if request.attach {
        let what = "--attach needs an Ottla cluster, because Kafka cannot read the archive";
        return Err(Error::invalid_input(what).hint("leave it out, which copies all records"));
    }
    let names = choice.topics.iter().map(|it| request.new_name(&it.name));
    let names = names.filter(|it| target.topics.contains(it) && !target.marks.contains_key(it));
    let mut empty = BTreeSet::from_iter(names);
    for ((name, _), end) in log_ends(cluster, &empty)? {
        if end.log > 0 {
            empty.remove(&name);
        }
    }
    target.topics.retain(|name| !empty.contains(name));
    Ok(())
}

/// Returns those of the topics that exist.
fn described(
    cluster: &mut Cluster,
    names: Vec<String>,
) -> Outcome<BTreeMap<String, MetadataResponseTopic>> {
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let all = cluster.metadata(Some(&names), false)?.topics.into_iter();
    let existing = all.filter(|topic| !topic.partitions.is_empty());
    Ok(existing.map(|it| (name_of(&it).to_owned(), it)).collect())
}

pub(in crate::restore) fn fit(cluster: &mut Cluster, target: &Target, plan: &mut Plan) -> Outcome {
    let mut interim = Configs::from(KEEPING.map(|(key, value)| (key.into(), value.into())));
    let limits = TIMESTAMP_LIMITS.into_iter();
    let limits = limits.filter(|key| target.defaults.contains_key(*key));
    interim.extend(limits.map(|key| (key.to_owned(), i64::MAX.to_string())));
    let new = plan.topics.iter().filter(|topic| topic.stage == Stage::New);
    let empty = described(cluster, new.map(|topic| topic.name.clone()).collect())?;
    let kafka = IntoKafka {
        interim,
        empty: empty.keys().cloned().collect(),
    };
    if !plan.topics.is_empty() {
        plan.notes.push(
            "the cluster is not Ottla: it gets only the committed records, with new offsets from \
             0, and the positions of groups are translated. Nothing keeps producers out meanwhile"
                .to_owned(),
        );
    }
    for topic in &mut plan.topics {
        if topic.stage == Stage::InTheWay {
            continue;
        }
        let name = topic.name.clone();
        let (left_out, refusal) = fit_configs(cluster, &kafka, topic)?;
        plan.obstacles.extend(refusal);
        if !left_out.is_empty() {
            let keys = left_out.join(", ");
            let note = format!("\"{name}\" does not get settings that the cluster refuses: {keys}");
            plan.notes.push(note);
        }
        let default = target.defaults.get(TIMESTAMP_TYPE);
        let kind = topic.configs.get(TIMESTAMP_TYPE).or(default);
        if kind.is_some_and(|it| it == "LogAppendTime") {
            plan.notes.push(format!(
                "\"{name}\" has LogAppendTime: its restored records keep their timestamps, but \
                 those have the type CreateTime"
            ));
        }
        if let Some(existing) = empty.get(&name) {
            plan.obstacles.extend(other_shape(topic, existing));
            let note = format!("\"{name}\" exists and is empty; it gets the backup's settings");
            plan.notes.push(note);
        }
    }
    fit_others(cluster, plan)?;
    plan.kafka = Some(kafka);
    Ok(())
}

fn other_shape(topic: &TopicPlan, existing: &MetadataResponseTopic) -> Option<Error> {
    let partitions = &existing.partitions;
    let found = (partitions.len(), partitions[0].replica_nodes.len());
    let wanted = (topic.source.logs.len(), topic.replication_factor as usize);
    (found != wanted).then(|| {
        let what = format!("topic \"{}\" exists", topic.name);
        Error::new(Reason::RestoreTopicExists, ErrorKind::Conflict, what)
            .why(format!(
                "it is empty, but its partitions and replicas are {} and {} instead of {} and {}",
                found.0, found.1, wanted.0, wanted.1
            ))
            .hint("stop the clients that may create it again, and delete it")
    })
}

pub(super) fn creatable(topic: &TopicPlan, configs: Configs) -> CreatableTopic {
    let partitions = topic.source.logs.len() as i32;
    let configs = Vec::from_iter(configs);
    topics::new_topic(&topic.name, partitions, topic.replication_factor, &configs)
}

/// Removes the settings that the cluster refuses. Returns them, and the error if it refuses the
/// topic all the same.
fn fit_configs(
    cluster: &mut Cluster,
    kafka: &IntoKafka,
    topic: &mut TopicPlan,
) -> Outcome<(Vec<String>, Option<Error>)> {
    let own = (topic.configs).extract_if(.., |key, _| key.starts_with(OWN_PREFIX));
    let mut left_out = Vec::from_iter(own.map(|(key, value)| format!("{key}={value}")));
    let mut refusal = validate(cluster, topic, topic.configs.clone())?;
    let is_of_config = |it: &Error| it.code == Some(ErrorCode::INVALID_CONFIG);
    if refusal.as_ref().is_some_and(is_of_config) {
        // Without the backup's retention and cleanup policy, Kafka might delete the records.
        let is_needed = |key: &String, _: &mut String| KEEPING.iter().any(|it| it.0 == key);
        let mut accepted = Configs::from_iter(topic.configs.extract_if(.., is_needed));
        for (key, value) in std::mem::take(&mut topic.configs) {
            accepted.insert(key.clone(), value.clone());
            if validate(cluster, topic, accepted.clone())?.is_some_and(|it| is_of_config(&it)) {
                accepted.remove(&key);
                left_out.push(format!("{key}={value}"));
            }
        }
        topic.configs = accepted;
        refusal = validate(cluster, topic, topic.configs.clone())?;
    }
    if refusal.is_none() {
        refusal = validate(cluster, topic, kafka.interim_configs(topic))?;
    }
    Ok((left_out, refusal))
}

/// Returns why the cluster would refuse the topic with these settings.
fn validate(cluster: &mut Cluster, topic: &TopicPlan, configs: Configs) -> Outcome<Option<Error>> {
    let probe = vec![creatable(topic, configs.clone())];
    let results = topics::create_all(cluster, probe, true)?.topics;
    let refusal = results.iter().find_map(|it| topics::created(it).err());
    if (refusal.as_ref()).is_none_or(|it| it.code != Some(ErrorCode::TOPIC_ALREADY_EXISTS)) {
        return Ok(refusal);
    }
    let changed = Changed::from_iter(configs.into_iter().map(|it| (it.0, Some(it.1))));
    match configuration::change(&Resource::Topic(&topic.name), &changed, true, cluster) {
        Err(error) if error.is_unavailable() => Err(error),
        outcome => Ok(outcome.err()),
    }
}

/// Removes the users, and the settings of the cluster and of groups that Kafka cannot take.
fn fit_others(cluster: &mut Cluster, plan: &mut Plan) -> Outcome {
    let users = std::mem::take(&mut plan.settings.users);
    for name in BTreeSet::from_iter(users.into_iter().map(|user| user.name)) {
        plan.missing.push(format!(
            "user \"{name}\": Kafka cannot import the keys of a password; set it again"
        ));
    }
    let mut left_out = BTreeSet::new();
    for configs in (plan.group_configs.values_mut()).chain([&mut plan.settings.cluster]) {
        let own = configs.extract_if(.., |key, _| key.starts_with(OWN_PREFIX));
        left_out.extend(own.map(|(key, _)| key));
    }
    if !left_out.is_empty() {
        let keys = Vec::from_iter(left_out).join(", ");
        plan.notes.push(format!(
            "Ottla's own settings of the cluster and of groups are left out: {keys}"
        ));
    }
    plan.group_configs.retain(|_, keys| !keys.is_empty());
    // Groups have settings from Kafka 4.0 on.
    let probe = plan.group_configs.keys().next();
    if let Some(Err(error)) = probe.map(|group| configs::read(cluster, group))
        && error.kind != ErrorKind::AccessDenied
    {
        if error.is_retriable() {
            return Err(error);
        }
        let groups = std::mem::take(&mut plan.group_configs).into_keys();
        let missing = |group| format!("the settings of group \"{group}\": {}", error.what);
        plan.missing.extend(groups.map(missing));
    }
    Ok(())
}
