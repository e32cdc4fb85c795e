//! Plans a restore, without I/O: the actions to take, the differences from the source cluster, and
//! the obstacles.

mod groups;

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::group::offsets::OffsetKind;
use ottla_client::mirror::MIRROR_OF;
use ottla_client::users::User;
use ottla_state::time_text;

use super::RestoreRequest;
use super::attach::Attached;
use super::kafka::IntoKafka;
use super::source::{Log, Source, SourceTopic};
use super::target::{Mark, Target};
use crate::settings::{Configs, KEYS_HIDDEN, SECRET, Settings};
pub use groups::GroupPlan;

const DAY_MS: i64 = 86_400_000;
const ELSEWHERE: &str = "restore under another name with --suffix or --rename, or --exclude it";
const MIN_INSYNC: &str = "min.insync.replicas";

#[derive(Debug, Default)]
pub struct Plan {
    pub time_ms: i64,
    pub topics: Vec<TopicPlan>,
    pub groups: BTreeMap<String, GroupPlan>,
    /// The keys to set on each group, unless the cluster has its own values for them.
    pub group_configs: BTreeMap<String, Configs>,
    /// The cluster-wide settings that the target cluster does not have yet.
    pub settings: Settings,
    pub notes: Vec<String>,
    /// Descriptions of the missing data that the restore skips.
    pub missing: Vec<String>,
    /// Errors that block the restore. If there is any, nothing is changed.
    pub obstacles: Vec<Error>,
    /// This is set if the target is not Ottla.
    pub(super) kafka: Option<IntoKafka>,
    pub wait: Wait,
}

/// What becomes of a new cluster's wait for a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wait {
    #[default]
    None,
    Continues,
    Ends,
}

#[derive(Debug)]
pub struct TopicPlan {
    pub name: String,
    pub source: SourceTopic,
    pub mark: Mark,
    pub stage: Stage,
    pub replication_factor: i16,
    pub configs: Configs,
    /// The objects that the topic reads in place.
    pub attached: Option<Attached>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    New,
    Begun,
    Filled,
    InTheWay,
}

impl Plan {
    pub fn new(source: Source, target: &Target, request: &RestoreRequest, now_ms: i64) -> Plan {
        let mut plan = Plan {
            time_ms: source.time_ms,
            notes: source.notes,
            missing: source.missing,
            obstacles: source.obstacles,
            ..Plan::default()
        };
        for topic in source.topics {
            let name = request.new_name(&topic.name);
            let mark = Mark {
                topic_id: topic.id,
                time_ms: plan.time_ms,
                all_records: request.all_records,
            };
            let possible = topic.settings.replication_factor.min(target.brokers);
            let mut topic = TopicPlan {
                stage: plan.stage(&name, mark, target),
                replication_factor: request.replication_factor.unwrap_or(possible),
                configs: configs(&topic, target),
                source: topic,
                name,
                mark,
                attached: None,
            };
            continue_table(&mut topic, target);
            plan.fit_replicas(&mut topic, target);
            if !request.keep_retention {
                plan.lift_retention(&mut topic, now_ms);
            }
            plan.report_flaws(&topic.source, request);
            plan.topics.push(topic);
        }
        let groups = [
            (OffsetKind::ShareStart, source.share_groups),
            (OffsetKind::Committed, source.groups),
        ];
        plan.add_groups(groups, source.group_configs, target, request);
        plan.add_configs(&source.settings.cluster, target);
        plan.add_acls_users_and_quotas(source.settings, target);
        plan
    }

    fn stage(&mut self, name: &str, mark: Mark, target: &Target) -> Stage {
        let exists = Error::new(
            Reason::RestoreTopicExists,
            ErrorKind::Conflict,
            format!("topic \"{name}\" exists"),
        );
        let obstacle = match target.marks.get(name) {
            _ if self.topics.iter().any(|other| other.name == name) => {
                Error::invalid_input(format!("two topics would be named \"{name}\""))
            }
            _ if !target.topics.contains(name) => return Stage::New,
            Some(its) if *its == mark && target.filled.contains(name) => return Stage::Filled,
            Some(its) if *its == mark => return Stage::Begun,
            Some(its) if its.topic_id == mark.topic_id => {
                let with = if its.all_records { "with" } else { "without" };
                let time = time_text(its.time_ms);
                let resume = format!("resume it with --at {time} and {with} --all-records");
                // An attached topic has the archived id, and may have the only copy of its records.
                let hint = match target.topic_ids.contains(&mark.topic_id) {
                    true => format!("{resume}, and with --attach"),
                    false => format!("{resume}, or delete the topic"),
                };
                exists
                    .why("another restore of this topic has not finished")
                    .hint(hint)
            }
            _ if target.topic_ids.contains(&mark.topic_id) => exists.hint(ELSEWHERE),
            _ => exists
                .why(
                    "it is not the archived topic; if a running client has created it, deleting \
                     it loses that client's records",
                )
                .hint(ELSEWHERE),
        };
        self.obstacles.push(obstacle);
        Stage::InTheWay
    }

    fn fit_replicas(&mut self, topic: &mut TopicPlan, target: &Target) {
        let name = &topic.name;
        let count = topic.replication_factor;
        let before = topic.source.settings.replication_factor;
        if count < before {
            self.notes
                .push(format!("\"{name}\" gets {count} of its {before} replicas"));
        }
        let least = topic
            .configs
            .get(MIN_INSYNC)
            .or_else(|| target.defaults.get(MIN_INSYNC));
        if least.and_then(|text| text.parse().ok()) > Some(count) {
            topic
                .configs
                .insert(MIN_INSYNC.to_owned(), count.to_string());
            self.notes
                .push(format!("\"{name}\" gets {MIN_INSYNC}={count}"));
        }
    }

    /// Disables retention where necessary. Restored records keep their timestamps, so the next
    /// retention check would delete the old ones.
    fn lift_retention(&mut self, topic: &mut TopicPlan, now_ms: i64) {
        let name = &topic.name;
        let SourceTopic { settings, logs, .. } = &topic.source;
        let too_old = settings.limit("retention.ms").filter(|limit_ms| {
            let safe_ms = now_ms - limit_ms + DAY_MS.min(limit_ms / 2);
            logs.iter()
                .any(|log| !log.offsets.is_empty() && log.timestamp_ms < Some(safe_ms))
        });
        let largest = logs.iter().map(Log::size_bytes).max().unwrap_or(0);
        let too_large = settings
            .limit("retention.bytes")
            .filter(|limit| largest > *limit as u64);
        for (key, limit) in [("retention.ms", too_old), ("retention.bytes", too_large)] {
            let Some(limit) = limit else { continue };
            topic.configs.insert(key.to_owned(), "-1".to_owned());
            self.notes.push(format!(
                "\"{name}\" gets {key}=-1, or restored records could soon be deleted; \
                 `ottla topic config {name} --set {key}={limit}` puts the limit back"
            ));
        }
        if settings.get("cleanup.policy").is_none() {
            let for_ever = [
                ("cleanup.policy", "delete"),
                ("retention.ms", "-1"),
                ("retention.bytes", "-1"),
            ];
            topic
                .configs
                .extend(for_ever.map(|(key, value)| (key.to_owned(), value.to_owned())));
            self.notes.push(format!(
                "\"{name}\" gets unlimited retention: the backup does not have its settings"
            ));
        }
    }

    fn report_flaws(&mut self, topic: &SourceTopic, request: &RestoreRequest) {
        for (partition, flaw) in &topic.flaws {
            let mut error = lacking(&topic.name, *partition, flaw);
            error.why = topic.window.as_ref().map(|window| {
                let [from, to] = [window.from_ms, window.to_ms].map(time_text);
                format!(
                    "the oldest time that can be restored exactly is {from}, and the newest \
                     is {to}"
                )
            });
            if request.allow_missing {
                self.missing.push(error.what)
            } else {
                self.obstacles.push(error)
            }
        }
    }

    fn add_configs(&mut self, configs: &Configs, target: &Target) {
        let own = BTreeSet::from_iter(self.topics.iter().map(|topic| &topic.name));
        let has_others = target
            .topics
            .iter()
            .any(|name| !own.contains(name) && !name.starts_with("__"));
        for (key, value) in configs {
            let why = match target.settings.cluster.get(key) {
                Some(its) if its == value => continue,
                _ if key.starts_with("ottla.archive.") => {
                    "an archive can belong to only one cluster"
                }
                _ if key == "ottla.table.id" => "it names the location of another cluster's tables",
                Some(_) => "the cluster already has a different value",
                None if has_others && key.starts_with("log.") => "it would affect other topics",
                None if key == MIN_INSYNC && value.parse().ok() > Some(target.brokers) => {
                    "there are too few brokers"
                }
                None => {
                    self.settings.cluster.insert(key.clone(), value.clone());
                    continue;
                }
            };
            self.notes.push(format!("{key}={value} is not set: {why}"));
        }
    }

    fn add_acls_users_and_quotas(&mut self, mut then: Settings, target: &Target) {
        let now = &target.settings;
        for lack in now
            .lacks
            .iter()
            .filter(|lack| !lack.ends_with(SECRET) && !lack.ends_with(KEYS_HIDDEN))
        {
            let what = "this user is not authorized to read the settings that a restore of the \
                 whole cluster would overwrite";
            self.obstacles
                .push(Error::new(Reason::NotAuthorized, ErrorKind::AccessDenied, what).why(lack));
        }
        self.add_users(then.users, target);
        then.quotas.retain(|quota| {
            let its = now
                .quotas
                .iter()
                .find(|its| its.entity == quota.entity && its.key == quota.key);
            if let Some(its) = its.filter(|its| *its != quota) {
                let key = &its.key;
                let value = its.value;
                self.notes.push(format!(
                    "the quota {key} keeps its value {value}; the backup has {}",
                    quota.value
                ));
            }
            its.is_none()
        });
        let known = BTreeSet::from_iter(&now.acls);
        then.acls.retain(|acl| !known.contains(acl));
        if !target.has_authorizer && !then.acls.is_empty() {
            let count = std::mem::take(&mut then.acls).len();
            self.notes.push(format!(
                "ACLs are left out ({count}): without an authorizer all operations are allowed"
            ));
        }
        if !then.acls.is_empty() && self.topics.iter().any(|one| one.stage == Stage::InTheWay) {
            self.notes.push(format!(
                "the cluster is missing some ACLs of the backup; {}",
                self.without_topics()
            ));
        }
        self.settings.quotas = then.quotas;
        self.settings.acls = then.acls;
    }

    pub(super) fn without_topics(&self) -> String {
        format!(
            "--exclude '.*' --at {} restores them without topics",
            time_text(self.time_ms)
        )
    }

    fn add_users(&mut self, mut then: Vec<User>, target: &Target) {
        let now = &target.settings.users;
        let hidden = &target.hidden_users;
        // If an interrupted restore stored one SCRAM mechanism of a user, that user gets the other
        // one. Without access to the keys, the user cannot be distinguished from another user of
        // the same name, who must not get a second password.
        let is_resumed = self.topics.iter().any(|one| one.stage == Stage::Filled);
        for User {
            name, mechanism, ..
        } in &then
        {
            if is_resumed
                && hidden
                    .get(name)
                    .is_some_and(|its| !its.contains(&(*mechanism as i8)))
            {
                self.missing.push(format!(
                    "the {} credential of the existing user \"{name}\"; set the password again",
                    mechanism.name()
                ));
            }
        }
        let others = now.iter().filter(|user| !then.contains(user));
        for name in BTreeSet::from_iter(others.map(|user| &user.name).chain(hidden.keys())) {
            if then.extract_if(.., |user| user.name == *name).count() > 0 {
                self.notes
                    .push(format!("user \"{name}\" exists, and keeps its password"));
            }
        }
        then.retain(|user| !now.contains(user));
        self.settings.users = then;
    }
}

fn configs(topic: &SourceTopic, target: &Target) -> Configs {
    let mut configs = topic.settings.inherited.clone();
    configs.retain(|key, value| target.defaults.get(key) != Some(value));
    configs.extend(topic.settings.configs.clone());
    // These settings refer to a link or to brokers of the source cluster.
    configs.retain(|key, _| {
        key != MIRROR_OF
            && key != ottla_protocol::link::OWN_KEYS
            && !key.ends_with(".throttled.replicas")
    });
    configs
}

/// Lets a topic begin with the rows of its old table, or, under a new name, use the schemas of the
/// old one. An earlier release does not know the key.
fn continue_table(topic: &mut TopicPlan, target: &Target) {
    const KEY: &str = "ottla.table.continues";
    const IDS_MAX: usize = 16;
    // A table that was turned off by resetting `ottla.table` may have left only its other keys.
    let had_table = topic.configs.keys().any(|it| it.starts_with("ottla.table"));
    // The source may itself be a restored topic whose table has had no commit.
    let earlier = topic.configs.remove(KEY).unwrap_or_default();
    if had_table && target.defaults.contains_key(KEY) {
        let source = topic.source.id.0.to_string();
        let ids = [source.as_str()]
            .into_iter()
            .chain(earlier.split_terminator(','));
        let ids = Vec::from_iter(ids.take(IDS_MAX));
        topic.configs.insert(KEY.to_owned(), ids.join(","));
    }
}

pub(super) fn lacking(topic: &str, partition: i32, flaw: &str) -> Error {
    let what = format!("\"{topic}\" partition {partition}: {flaw}");
    Error::new(Reason::RestoreRecordsMissing, ErrorKind::Corrupt, what)
        .hint("--allow-missing restores the rest")
}
