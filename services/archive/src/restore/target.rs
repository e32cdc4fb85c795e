//! Reads what the target cluster already has, including the traces of an interrupted restore.
//!
//! While a topic is being filled, its `ottla.mirror.of` setting holds its [`Mark`]. That setting is
//! removed when the topic is made writable. Before then, the mark is committed as offset metadata
//! for the topic in a progress group, which is deleted at the very end. Both are deleted along with
//! the topic, so a later topic of the same name is never mistaken for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, ErrorKind, Outcome};
use ottla_client::group::offsets::OffsetKind;
use ottla_client::mirror::MIRROR_OF;
use ottla_client::{acls, topics, users};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use crate::settings::{Configs, Settings};

/// The name of the progress group is this prefix followed by the restore time.
pub(super) const PROGRESS_GROUP_PREFIX: &str = "ottla-restore-";
/// Kafka has no `ottla.mirror.of`, so a topic that is being filled has its mark in the progress
/// group, after this prefix.
pub(super) const BEGUN_PREFIX: &str = "begun:";

/// Identifies the archived topic and the time from which a topic is being restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub topic_id: TopicId,
    pub time_ms: i64,
    pub all_records: bool,
}

impl Mark {
    fn parse(text: &str) -> Option<Mark> {
        let mut words = text.strip_prefix("restore:")?.split(':');
        Some(Mark {
            topic_id: TopicId(words.next()?.parse().ok()?),
            time_ms: words.next()?.parse().ok()?,
            all_records: words.next().is_some(),
        })
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = if self.all_records { ":all" } else { "" };
        write!(out, "restore:{}:{}{all}", self.topic_id.0, self.time_ms)
    }
}

#[derive(Debug, Default)]
pub struct Target {
    /// The cluster is not Ottla, and has no mirrors.
    pub is_kafka: bool,
    pub brokers: i16,
    pub topics: BTreeSet<String>,
    pub topic_ids: BTreeSet<TopicId>,
    pub marks: BTreeMap<String, Mark>,
    /// The topics of an interrupted restore that already have all their records and group offsets.
    pub filled: BTreeSet<String>,
    pub active_groups: BTreeSet<String>,
    /// The kind of positions that each existing group stores.
    pub group_kinds: BTreeMap<String, OffsetKind>,
    /// The default configuration of a new topic.
    pub defaults: Configs,
    pub has_authorizer: bool,
    /// The cluster-wide settings.
    pub settings: Settings,
    /// The users whose SCRAM keys the cluster does not disclose, with their mechanisms.
    pub hidden_users: BTreeMap<String, Vec<i8>>,
}

impl Target {
    pub(super) fn of(cluster: &mut Cluster, is_whole: bool) -> Outcome<Target> {
        let defaults = defaults(cluster)?;
        let is_kafka = !defaults.contains_key(MIRROR_OF) && !cluster.has_ottla_version()?;
        // Writing the records needs the same permission as exporting users' keys, so a missing
        // permission is detected before any topic is created.
        let keys = (is_whole || !is_kafka).then(|| users::export(cluster));
        let keys = keys.unwrap_or(Ok(None)).map_err(|error| match error.kind {
            ErrorKind::AccessDenied => Error {
                what: "this user is not authorized to restore".to_owned(),
                ..error
            },
            _ => error,
        })?;
        let metadata = cluster.metadata(None, false)?;
        let names = Vec::from_iter(metadata.topics.iter().map(|one| name_of(one).to_owned()));
        let mirrors = cluster.topics_config(&names, MIRROR_OF).into_iter();
        let mut target = Target {
            brokers: metadata.brokers.len() as i16,
            topics: names.into_iter().collect(),
            topic_ids: metadata
                .topics
                .iter()
                .map(|it| TopicId(it.topic_id))
                .collect(),
            marks: mirrors
                .filter_map(|(name, of)| Some((name, Mark::parse(&of)?)))
                .collect(),
            defaults,
            is_kafka,
            ..Target::default()
        };
        for listed in cluster.list_groups(&[], &[])? {
            let kind = OffsetKind::of_type(listed.kind.as_deref());
            target.group_kinds.insert(listed.group.clone(), kind);
            if listed.group.starts_with(PROGRESS_GROUP_PREFIX) {
                for ((topic, _), (_, text)) in cluster.committed_with_metadata(&listed.group)? {
                    let begun = text.strip_prefix(BEGUN_PREFIX);
                    if let Some(mark) = Mark::parse(begun.unwrap_or(&text))
                        && target.topics.contains(&topic)
                        && *target.marks.entry(topic.clone()).or_insert(mark) == mark
                        && begun.is_none()
                    {
                        target.filled.insert(topic);
                    }
                }
            } else if listed.has_members() {
                target.active_groups.insert(listed.group);
            }
        }
        if is_whole {
            let refusal = acls::describe(cluster).err().and_then(|error| error.code);
            target.has_authorizer = refusal != Some(ErrorCode::SECURITY_DISABLED);
            target.settings = Settings::of_cluster(cluster)?;
            if keys.is_none() {
                for (name, response) in users::credentials(cluster)? {
                    target
                        .hidden_users
                        .entry(name)
                        .or_default()
                        .push(response.mechanism);
                }
            }
        }
        Ok(target)
    }
}

/// Returns the default configuration of a new topic, or an empty map if the cluster does not
/// disclose it.
fn defaults(cluster: &mut Cluster) -> Outcome<Configs> {
    let probe = topics::new_topic("ottla-restore-defaults", 1, 1, &[]);
    let response = topics::create_all(cluster, vec![probe], true)?.topics;
    let configs = response
        .into_iter()
        .filter_map(|topic| topic.configs)
        .flatten();
    Ok(configs
        .filter_map(|one| Some((one.name.to_string(), one.value?.to_string())))
        .collect())
}
