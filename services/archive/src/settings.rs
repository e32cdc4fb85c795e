//! A snapshot of everything a cluster stores apart from records. It is part of every manifest, so
//! its fields are a stored format: new fields need a default.
//!
//! Anything that this user is not allowed to read, or that the cluster does not offer, is
//! listed in `lacks`.

use std::collections::BTreeMap;

use ottla_client::cluster::{Cluster, ListedGroup, name_of};
use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Outcome, Reason};
use ottla_client::group::configs;
use ottla_client::group::offsets::OffsetKind;
use ottla_client::quotas::{self, Quota};
use ottla_client::topics::Factors;
use ottla_client::users::User;
use ottla_client::visibility::Visibility;
use ottla_client::{acls, users};
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::Acl;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The settings through which a cluster with different defaults would delete restored records.
const DELETING: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];
const HIDDEN_TOPICS: &str = "topics that this user may not describe";
pub(crate) const SECRET: &str = "it is a secret";
pub(crate) const KEYS_HIDDEN: &str = "without an authorizer only super.users get their keys";

pub type Configs = BTreeMap<String, String>;
pub type Groups = BTreeMap<String, Vec<Position>>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub topics: BTreeMap<String, TopicSettings>,
    /// The tiered topics that the backup excludes. A restore reads them from their tiers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tiers: BTreeMap<String, TopicSettings>,
    /// The names of all topics that a backup of the whole cluster excludes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// Whether the cluster-wide settings were requested.
    pub is_whole: bool,
    /// The dynamic configuration that applies to all brokers.
    pub cluster: Configs,
    /// The committed offsets of consumer groups and streams groups.
    pub groups: Groups,
    /// The start offsets of share groups. A partition that has none yet has the offset -1.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub share_groups: Groups,
    /// The keys that are set on groups.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub group_configs: BTreeMap<String, Configs>,
    pub users: Vec<User>,
    pub acls: Vec<Acl>,
    pub quotas: Vec<Quota>,
    /// One sentence for each thing that could not be read.
    pub lacks: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicSettings {
    pub id: Uuid,
    pub partitions: i32,
    pub replication_factor: i16,
    /// The settings made on the topic itself.
    pub configs: Configs,
    /// The settings that delete records and that the topic inherits from the brokers.
    pub inherited: Configs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
}

/// Returns whether a topic's own keys turn tiered storage on.
pub(crate) fn is_tiered(configs: &Configs) -> bool {
    let value = configs.get("remote.storage.enable");
    value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}

/// Returns those of the topics that have tiered storage turned on.
pub(crate) fn tiered_among(cluster: &mut Cluster, topics: &[String]) -> Vec<String> {
    if topics.is_empty() {
        return Vec::new();
    }
    let mut values = cluster.topics_config(topics, "remote.storage.enable");
    values.retain(|_, value| value.trim().eq_ignore_ascii_case("true"));
    values.into_keys().collect()
}

impl TopicSettings {
    pub(crate) fn get(&self, key: &str) -> Option<&String> {
        self.configs.get(key).or_else(|| self.inherited.get(key))
    }

    /// Returns a retention limit, if it is in effect.
    pub(crate) fn limit(&self, key: &str) -> Option<i64> {
        let limit = self.get(key)?.trim().parse().ok()?;
        (limit >= 0 && self.get("cleanup.policy")?.contains("delete")).then_some(limit)
    }
}

impl Settings {
    /// Reads the settings of these topics, and the positions and keys of their groups. With
    /// `whole`, also reads the cluster-wide settings and the keys of all groups.
    pub fn of(cluster: &mut Cluster, topics: &[String], whole: bool) -> Outcome<Settings> {
        let mut settings = if whole {
            Settings::of_cluster(cluster)?
        } else {
            Settings::default()
        };
        // A prune must not conclude from this backup that the hidden topics were deleted.
        if whole && let Some(right) = Visibility::of(cluster)?.missing_right() {
            settings.lack(HIDDEN_TOPICS, &format!("this user lacks {right}"));
        }
        settings.read_topics(cluster, topics)?;
        // An unavailable group coordinator must not prevent the backup of the records.
        let listed = cluster.list_groups(&[], &[]).unwrap_or_else(|error| {
            settings.lack("positions of some groups", &error.what);
            Vec::new()
        });
        if let Err(error) = settings.read_groups(cluster, &listed) {
            settings.lack("positions of some groups", &error.what);
        }
        if let Err(error) = settings.read_share_groups(cluster, &listed) {
            settings.lack("start offsets of some share groups", &error.what);
        }
        if let Err(error) = settings.read_group_configs(cluster, &listed) {
            settings.lack("settings of some groups", &error.what);
        }
        Ok(settings)
    }

    /// Notes the topics that the backup excludes, and reads the settings of the tiered ones.
    pub(crate) fn read_tiers(&mut self, cluster: &mut Cluster, excluded: &[String]) -> Outcome {
        self.excluded = excluded.to_vec();
        let tiered = tiered_among(cluster, excluded);
        if !tiered.is_empty() {
            let mut read = Settings::default();
            read.read_topics(cluster, &tiered)?;
            self.tiers = read.topics;
        }
        Ok(())
    }

    /// Returns whether the backup has positions of this group.
    pub(crate) fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group) || self.share_groups.contains_key(group)
    }

    /// Reads the cluster-wide settings: configuration, ACLs, quotas and users.
    pub(crate) fn of_cluster(cluster: &mut Cluster) -> Outcome<Settings> {
        let mut all = Settings {
            is_whole: true,
            ..Settings::default()
        };
        all.cluster = all.configs(cluster, &Resource::Cluster)?.0;
        all.acls = all.readable("ACLs", acls::describe(cluster))?;
        all.quotas = all.readable("quotas", quotas::all(cluster))?;
        match users::export(cluster).transpose() {
            Some(users) => all.users = all.readable("users", users)?,
            None => all.lack("users", KEYS_HIDDEN),
        }
        Ok(all)
    }

    /// Returns whether an entry of `lacks` concerns cluster-wide settings or hidden topics that
    /// another user could have backed up.
    pub(crate) fn is_lack_of_cluster(lack: &str) -> bool {
        let configs = format!("settings of {}", Resource::Cluster.shown());
        ["users", "ACLs", "quotas", HIDDEN_TOPICS, &configs]
            .iter()
            .any(|what| lack.starts_with(&format!("no {what}:")))
    }

    fn read_topics(&mut self, cluster: &mut Cluster, names: &[String]) -> Outcome {
        let topics = cluster.metadata(Some(names), false)?.topics;
        let factors = Factors::read(cluster, &topics);
        for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            let (configs, inherited) = self.configs(cluster, &Resource::Topic(name_of(topic)))?;
            let settings = TopicSettings {
                id: topic.topic_id,
                partitions: topic.partitions.len() as i32,
                replication_factor: factors.of_topic(topic).unwrap_or(1) as i16,
                configs,
                inherited,
            };
            self.topics.insert(name_of(topic).to_owned(), settings);
        }
        Ok(())
    }

    fn read_groups(&mut self, cluster: &mut Cluster, all: &[ListedGroup]) -> Outcome {
        for listed in all.iter().filter(|listed| !is_share(listed)) {
            let what = format!("positions of group \"{}\"", listed.group);
            let mut readable =
                self.readable(&what, cluster.committed_with_metadata(&listed.group))?;
            readable.retain(|(topic, _), _| self.topics.contains_key(topic));
            let position = |((topic, partition), (offset, metadata))| Position {
                topic,
                partition,
                offset,
                metadata,
            };
            if !readable.is_empty() {
                let positions = readable.into_iter().map(position).collect();
                self.groups.insert(listed.group.clone(), positions);
            }
        }
        Ok(())
    }

    fn read_share_groups(&mut self, cluster: &mut Cluster, all: &[ListedGroup]) -> Outcome {
        for ListedGroup { group, .. } in all.iter().filter(|listed| is_share(listed)) {
            let what = format!("start offsets of group \"{group}\"");
            for ((topic, partition), found) in self.readable(&what, cluster.share_offsets(group))? {
                if self.topics.contains_key(&topic) {
                    let positions = self.share_groups.entry(group.clone()).or_default();
                    positions.push(Position {
                        topic,
                        partition,
                        offset: found.start_offset.unwrap_or(-1),
                        metadata: String::new(),
                    });
                }
            }
        }
        Ok(())
    }

    fn read_group_configs(&mut self, cluster: &mut Cluster, all: &[ListedGroup]) -> Outcome {
        // Listing the configured groups needs a right on the cluster. Without it, ask only about
        // the groups that depend on their keys, because there may be thousands of others.
        let mut groups = configs::configured(cluster).unwrap_or_else(|_| {
            let dependent = all.iter().filter(|listed| configs::depends_on_keys(listed));
            dependent.map(|listed| listed.group.clone()).collect()
        });
        groups.retain(|group| self.is_whole || self.has_group(group));
        for group in groups {
            let (own, _) = self.configs(cluster, &Resource::Group(&group))?;
            if !own.is_empty() {
                self.group_configs.insert(group, own);
            }
        }
        Ok(())
    }

    /// Returns the resource's own settings, and the inherited settings that delete records.
    fn configs(&mut self, cluster: &mut Cluster, of: &Resource<'_>) -> Outcome<(Configs, Configs)> {
        let what = format!("settings of {}", of.shown());
        let readable = self.readable(&what, configuration::describe(of, cluster))?;
        let mut own = Configs::new();
        let mut inherited = Configs::new();
        for config in readable.into_iter().flat_map(|result| result.configs) {
            let key = config.name.to_string();
            let is_own = config.config_source == of.own_source();
            match config.value.map(|value| value.to_string()) {
                Some(value) if is_own => own.extend([(key, value)]),
                Some(value) if DELETING.contains(&&*key) => inherited.extend([(key, value)]),
                None if is_own => self.lack(&key, SECRET),
                _ => {}
            }
        }
        Ok((own, inherited))
    }

    fn readable<T: Default>(&mut self, what: &str, answer: Outcome<T>) -> Outcome<T> {
        let Err(error) = answer else { return answer };
        match error.code {
            // A cluster without an authorizer has no ACLs.
            Some(ErrorCode::SECURITY_DISABLED) => {}
            // Hosted services leave out the APIs for what they manage themselves.
            code if error.reason == Reason::UnsupportedApi
                || code == Some(ErrorCode::UNSUPPORTED_VERSION) =>
            {
                self.lack(what, &error.what);
            }
            Some(
                code @ (ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                | ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::GROUP_AUTHORIZATION_FAILED
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            ) => self.lack(what, error.why.as_deref().unwrap_or_else(|| code.name())),
            _ => return Err(error),
        }
        Ok(T::default())
    }

    fn lack(&mut self, what: &str, why: &str) {
        self.lacks.push(format!("no {what}: {why}"));
    }
}

fn is_share(listed: &ListedGroup) -> bool {
    OffsetKind::of_type(listed.kind.as_deref()) == OffsetKind::ShareStart
}
