//! What a link stores about each topic that has moved to this cluster, or is about to.

use ottla_client::configuration::Changed;
use ottla_security::Principal;
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use serde::{Deserialize, Serialize};

use crate::definition::{FENCE_MESSAGE_BYTES, FENCE_PREFIX, Link, PROMOTED_PREFIX};

pub(crate) const MESSAGE_BYTES: &str = "max.message.bytes";
/// A metadata value holds at most 32 kB.
const VALUE_BYTES_MAX: usize = 30_000;

/// A change of a link's keys.
pub(crate) type Key = (String, Option<String>);

/// The changes at the source that stop the producers of a topic. Neither stops all of them: a super
/// user passes the ACL, and a record of up to ten bytes passes the limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fence {
    /// Whether the promotion denies WRITE to all users.
    pub has_acl: bool,
    /// Whether the promotion lowers `max.message.bytes`.
    pub has_limit: bool,
    /// The value that was set on the topic itself before.
    pub own_limit: Option<String>,
    /// The limit that was in effect before.
    pub effective_limit: Option<usize>,
}

/// A topic that was made writable here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Promoted {
    pub(crate) at_ms: i64,
    /// The ids of the topic here and of the source's topic.
    pub(crate) id: String,
    pub(crate) source_id: String,
    /// The offset up to which each partition was copied or returned, if that is known.
    pub(crate) ends: Option<Vec<i64>>,
    /// Whether the promotion has aborted transactions, which the source may have committed.
    pub(crate) has_aborts: bool,
    /// Whether a return may have appended to the source's topic beyond `ends`.
    pub(crate) has_appended: bool,
    /// Whether a return has given the source all records and group positions.
    pub(crate) is_returned: bool,
}

impl Fence {
    pub(crate) fn of(link: &Link, topic: &str) -> Option<Fence> {
        serde_json::from_str(link.fences.get(topic)?).ok()
    }

    pub(crate) fn key(topic: &str, fence: Option<&Fence>) -> Key {
        let value = fence.and_then(|it| serde_json::to_string(it).ok());
        (format!("{FENCE_PREFIX}{topic}"), value)
    }

    pub(crate) fn acl(topic: &str) -> Acl {
        Acl {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            name: topic.into(),
            principal: Principal("User:*".into()),
            host: "*".into(),
            operation: Operation::Write,
            permission: Permission::Deny,
        }
    }

    /// Returns the change of the topic's settings that sets the fence, or that lifts it.
    pub(crate) fn limit(&self, is_set: bool) -> Changed {
        let value = match is_set {
            true => Some(FENCE_MESSAGE_BYTES.to_owned()),
            false => self.own_limit.clone(),
        };
        [(MESSAGE_BYTES.to_owned(), value)].into()
    }

    /// Describes the changes at the source.
    pub fn changes(&self) -> String {
        let before = self.own_limit.as_deref().unwrap_or("not set");
        let acl = self.has_acl.then(|| "DENY WRITE for User:*".to_owned());
        let limit = self
            .has_limit
            .then(|| format!("{MESSAGE_BYTES}={FENCE_MESSAGE_BYTES} (before: {before})"));
        Vec::from_iter(acl.into_iter().chain(limit)).join(", and ")
    }
}

impl Promoted {
    pub(crate) fn of(link: &Link, topic: &str) -> Option<Promoted> {
        serde_json::from_str(link.promoted.get(topic)?).ok()
    }

    pub(crate) fn key(topic: &str, promoted: Option<&Promoted>) -> Key {
        let json = |promoted: &Promoted| {
            let whole = serde_json::to_string(promoted).ok();
            whole.filter(|it| it.len() <= VALUE_BYTES_MAX).or_else(|| {
                let ends = None;
                let brief = Promoted {
                    ends,
                    ..promoted.clone()
                };
                serde_json::to_string(&brief).ok()
            })
        };
        (format!("{PROMOTED_PREFIX}{topic}"), promoted.and_then(json))
    }

    /// Returns the offset up to which a partition was copied. A later partition has 0.
    pub(crate) fn end(&self, partition: i32) -> Option<i64> {
        let index = usize::try_from(partition).ok()?;
        Some(self.ends.as_ref()?.get(index).copied().unwrap_or(0))
    }
}

impl Link {
    /// Returns the topics that are fenced at the source, and are still copies here.
    pub(crate) fn unpromoted_fences(&self) -> impl Iterator<Item = &str> {
        let topics = self.fences.keys().map(String::as_str);
        topics.filter(|topic| !self.promoted.contains_key(*topic))
    }

    /// Returns sentences about the topics that are fenced but not promoted, or that were returned.
    pub fn move_notes(&self) -> Vec<String> {
        let name = &self.name;
        let mut notes = Vec::new();
        let fenced = Vec::from_iter(self.unpromoted_fences()).join(", ");
        if !fenced.is_empty() {
            notes.push(format!(
                "a promotion has fenced these topics at the source, and has not finished: \
                 {fenced:.500}; if it has ended, repeat it, or lift the fence with `ottla link \
                 return {name} --yes`"
            ));
        }
        let is_returned = |it: &&String| Promoted::of(self, it).is_some_and(|it| it.is_returned);
        let returned = self.promoted.keys().filter(is_returned);
        let returned = Vec::from_iter(returned.map(String::as_str)).join(", ");
        if !returned.is_empty() {
            notes.push(format!(
                "these topics were returned to the source: {returned:.500}"
            ));
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::Keys;

    fn stored((key, value): Key) -> Link {
        Link::from_keys("old", &Keys::from([(key, value.unwrap())]))
    }

    #[test]
    fn the_ends_of_a_topic_with_too_many_partitions_are_unknown() {
        let with = |count| Promoted {
            ends: Some(vec![1_000_000_000; count]),
            ..Promoted::default()
        };
        let read = |count| Promoted::of(&stored(Promoted::key("t", Some(&with(count)))), "t");
        assert_eq!(read(2).unwrap().end(1), Some(1_000_000_000));
        assert_eq!(read(2).unwrap().end(2), Some(0));
        assert_eq!(read(5_000).unwrap().end(1), None);
    }
}
