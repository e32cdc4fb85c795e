//! How cluster links are managed through the configuration APIs.
//!
//! AlterConfigs creates a link, or deletes it if the request has no keys. IncrementalAlterConfigs
//! changes a link's state. DescribeConfigs returns a link's keys, or the names of all links for the
//! empty name.

/// The resource type of links: the next bit after Kafka's resource types.
pub const RESOURCE_TYPE: i8 = 64;
/// The key for the source cluster's addresses. A link exists as long as it has this key. A change
/// that sets it removes the client properties that it does not set too.
pub const FROM: &str = "from";
/// The key for the time at which the link was created.
pub const CREATED: &str = "created.ms";
/// The key for the link's state.
pub const STATE: &str = "state";
/// The state of a link whose topics have become ordinary topics.
pub const PROMOTED: &str = "promoted";
/// The prefix of the keys that have, for each topic name, the settings that the link last copied.
pub const FOLLOWED_PREFIX: &str = "followed.";
/// The prefix of the keys that have the settings of the topics that a failback deletes, by name.
pub const KEPT_PREFIX: &str = "kept.";
/// The prefix of the client properties for connecting to the source. They are never returned.
pub const CLIENT_PREFIX: &str = "client.";
/// The key that makes a link copy ACLs. Only a super user may set it, because no ACL of the source
/// can lock such a user out.
pub const ACLS: &str = "acls";
/// The key that makes a link copy quotas. Setting it needs the right to change quotas.
pub const QUOTAS: &str = "quotas";
/// A link's name with this suffix describes the result of its last comparison. That shows what the
/// link's credentials can see, so reading it needs the right to change links.
pub const CHECK_SUFFIX: &str = "+check";
/// A name that no link can have. Its keys are the offsets that the copies of all links have missed.
/// They can be changed like those of a link, and are returned only as lines of a report.
pub const LOSSES: &str = "+losses";
/// A key that is not stored. Each entry with this name is one line of the responding broker's
/// report.
pub const REPORT: &str = "report";
/// The prefix of the keys that ask the controller to truncate a partition of a topic that has the
/// link's [`frozen_mark`]. The topic id, a dot and the partition follow, and the value is the
/// offset. These keys are not stored.
pub const TRUNCATE_PREFIX: &str = "truncate.";
/// Like telemetry subscriptions, a link is stored as the config of a group with this name prefix,
/// which earlier versions can read.
pub const STORED_PREFIX: &str = "\0link/";
/// The topic key that lists a copy's own settings, with commas. While a copy has this key, the
/// controller adds each key that a user sets, and removes each key that a user resets.
pub const OWN_KEYS: &str = "ottla.mirror.own.keys";
/// A topic key that does not exist. A link deletes it in each of its changes, which tells them from
/// those of users.
pub const BY_LINK: &str = "ottla.mirror.by.link";

/// Returns the `ottla.mirror.of` of a topic that a failback is about to hand to a link. No link can
/// have the name in it, so nothing is copied yet.
pub fn frozen_mark(link: &str) -> String {
    format!("link:{link}+new:")
}

/// What follows the link's name in the `ottla.mirror.of` of a topic that goes back to its source.
pub const RETURNED: &str = "+returned";

/// Whether this `ottla.mirror.of` is that of a topic that goes back to its source. Such a topic
/// refuses producers, but is no mirror, so its open transactions can still end.
pub fn is_returned(mark: &str) -> bool {
    let link = mark.trim().strip_suffix(':');
    link.is_some_and(|it| it.starts_with("link:") && it.ends_with(RETURNED))
}

/// Splits the value of [`OWN_KEYS`].
pub fn own_keys(listed: &str) -> impl Iterator<Item = &str> {
    let keys = listed.split(',').map(str::trim);
    keys.filter(|key| !key.is_empty())
}

/// Whether a copy with these own keys decides by itself how much history it keeps.
pub fn has_own_retention(listed: &str) -> bool {
    own_keys(listed).any(|key| key.starts_with("retention."))
}

/// Whether a link must not change `key` on a copy with these own keys. A copy with its own
/// retention takes no other limit from its source, and no compaction.
pub fn is_kept(listed: &str, key: &str) -> bool {
    let removes_records = key.starts_with("retention.") || key == "cleanup.policy";
    own_keys(listed).any(|own| own == key) || removes_records && has_own_retention(listed)
}
