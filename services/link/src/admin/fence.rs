//! Chooses, sets and lifts the fences at a link's source. See [`Fence`].

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::acls;
use ottla_client::cluster::{Cluster, accepted};
use ottla_client::configuration::{self, Resource, SOURCE_TOPIC};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::retry::Backoff;
use ottla_client::visibility::may_on_cluster;
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Acls, Operation, ResourceType};

use super::stored;
use crate::definition::{FENCE_MESSAGE_BYTES, Link};
use crate::layout::Layout;
use crate::moved::{Fence, MESSAGE_BYTES};

pub(super) type Fences = BTreeMap<String, Fence>;

/// Fails unless `source` is the link's source. Returns its topics.
pub(super) fn layout_of(source: &mut Cluster, link: &Link) -> Outcome<Layout> {
    let layout = Layout::from(source.metadata(None, false)?);
    match layout.wrong_cluster(link) {
        None => Ok(layout),
        Some(failure) => Err(Error::new(
            Reason::LinkSourceUnreachable,
            ErrorKind::Conflict,
            failure.cause,
        )
        .hint("`ottla link alter` gives the link another address of its source")),
    }
}

/// Returns the fences that the link has recorded for these topics.
pub(super) fn recorded<'a>(link: &Link, topics: impl IntoIterator<Item = &'a String>) -> Fences {
    let of_topic = |topic: &String| Some((topic.clone(), Fence::of(link, topic)?));
    topics.into_iter().filter_map(of_topic).collect()
}

/// Returns the fence for each topic: both parts, as far as they are safe and this user may.
pub(super) fn choose(
    source: &mut Cluster,
    link: &Link,
    topics: &BTreeSet<String>,
) -> Outcome<Fences> {
    let mut fences = recorded(link, topics);
    let new = Vec::from_iter(
        topics
            .iter()
            .filter(|it| !fences.contains_key(*it))
            .cloned(),
    );
    if new.is_empty() {
        return Ok(fences);
    }
    let acls = alterable_acls(source)?;
    let mut chosen = Fences::new();
    for described in stored::describe_topics(source, &new, Some(MESSAGE_BYTES))? {
        let topic = described.resource_name.to_string();
        let doing = format!("reading the settings of topic \"{topic}\" at the source");
        accepted(&doing, described.error_code, described.error_message)
            .map_err(|error| source.lacking(error, "DESCRIBE_CONFIGS", &topic))?;
        let limit = described.configs.into_iter().next();
        let limit = limit.filter(|it| it.value.as_deref() != Some(FENCE_MESSAGE_BYTES));
        let value = limit.as_ref().and_then(|it| it.value.as_deref());
        let is_own = limit.iter().any(|it| it.config_source == SOURCE_TOPIC);
        let fence = Fence {
            has_acl: takes_acl(&acls, &topic),
            has_limit: true,
            own_limit: value.filter(|_| is_own).map(str::to_owned),
            effective_limit: value.and_then(|it| it.parse().ok()),
        };
        chosen.insert(topic, fence);
    }
    if change_limits(source, &chosen, true, true).is_err() {
        for (topic, fence) in &mut chosen {
            match configuration::change(&Resource::Topic(topic), &fence.limit(true), true, source) {
                Ok(()) => {}
                Err(error) if error.is_retriable() => return Err(error),
                Err(_) if fence.has_acl => fence.has_limit = false,
                Err(error) => return Err(cannot_fence(topic, &error)),
            }
        }
    }
    fences.extend(chosen);
    Ok(fences)
}

/// Whether the ACL is added to a topic. It is not if no ACL matches the topic yet: then either only
/// super users write to it, or `allow.everyone.if.no.acl.found` lets in readers whom the first ACL
/// would lock out. An equal ACL of the operator's own must never be lifted.
fn takes_acl(acls: &Acls, topic: &str) -> bool {
    acls.of(ResourceType::Topic, topic).next().is_some() && !acls.contains(&Fence::acl(topic))
}

fn cannot_fence(topic: &str, cause: &Error) -> Error {
    let what = format!("this user cannot stop the writes to topic \"{topic}\" at the source");
    let hint = "give --source-config the credentials of a user with ALTER_CONFIGS on the topics, \
        and with DESCRIBE and ALTER on the cluster";
    Error::new(Reason::WritesNotStopped, cause.kind, what)
        .why(cause.summary())
        .hint(hint)
}

/// Returns the source's ACLs, or none if it has no authorizer or this user may not change them.
fn alterable_acls(source: &mut Cluster) -> Outcome<Acls> {
    let mut all = Acls::default();
    if !may_on_cluster(source, Operation::Alter)? {
        return Ok(all);
    }
    match acls::describe(source) {
        Ok(listed) => listed.into_iter().for_each(|acl| all.insert(acl)),
        Err(error)
            if error.code == Some(ErrorCode::SECURITY_DISABLED)
                || error.kind == ErrorKind::AccessDenied
                || error.reason == Reason::UnsupportedApi => {}
        Err(error) => return Err(error),
    }
    Ok(all)
}

/// Sets the fences, and waits until the topics' leaders know them.
pub(super) fn set(source: &mut Cluster, fences: &Fences) -> Outcome {
    Backoff::within(source.timeout()).retry(Error::is_retriable, || {
        let denied = acls_of(fences);
        if !denied.is_empty() {
            acls::create(source, &denied)?;
        }
        change_limits(source, fences, true, false)
    })?;
    await_leaders(source, fences, true)
}

/// Lifts the fences, and waits until the topics' leaders know that.
pub(super) fn lift(source: &mut Cluster, fences: &Fences) -> Outcome {
    Backoff::within(source.timeout()).retry(Error::is_retriable, || {
        // A topic may have been deleted, and an operator may have chosen another limit since.
        let mut limited = Fences::new();
        let names = Vec::from_iter(fences.keys().cloned());
        for one in stored::describe_topics(source, &names, Some(MESSAGE_BYTES))? {
            if one.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0 {
                accepted("reading a fence", one.error_code, one.error_message)?;
            }
            let mut values = one.configs.iter().map(|it| it.value.as_deref());
            if values.any(|value| value == Some(FENCE_MESSAGE_BYTES)) {
                let fence = fences.get_key_value(one.resource_name.as_str());
                limited.extend(fence.map(|(topic, it)| (topic.clone(), it.clone())));
            }
        }
        change_limits(source, &limited, false, false)?;
        acls::delete(source, &acls_of(fences))
    })?;
    await_leaders(source, fences, false)
}

fn acls_of(fences: &Fences) -> Vec<ottla_security::acl::Acl> {
    let denied = fences.iter().filter(|(_, fence)| fence.has_acl);
    denied.map(|(topic, _)| Fence::acl(topic)).collect()
}

fn change_limits(source: &mut Cluster, fences: &Fences, is_set: bool, dry_run: bool) -> Outcome {
    let limited = fences.iter().filter(|(_, fence)| fence.has_limit);
    let changes = limited.map(|(topic, fence)| (topic.as_str(), fence.limit(is_set)));
    configuration::change_topics(&Vec::from_iter(changes), dry_run, source)
}

/// Kafka acknowledges a change before its brokers have applied it.
fn await_leaders(source: &mut Cluster, fences: &Fences, is_set: bool) -> Outcome {
    let denied = acls_of(fences);
    let limited = fences.iter().filter(|(_, fence)| fence.has_limit);
    let limited = Vec::from_iter(limited.map(|(topic, _)| topic.clone()));
    let topics = fences.keys().cloned().collect();
    await_each_leader(source, &topics, |source, broker| {
        if !denied.is_empty() {
            let known = acls::describe_on(source, Some(broker))?;
            if !denied
                .iter()
                .all(|it| known.binary_search(it).is_ok() == is_set)
            {
                return Ok(false);
            }
        }
        let limits = source.topics_config_on(broker, &limited, MESSAGE_BYTES)?;
        let is_limited = |topic| {
            limits
                .get(topic)
                .is_some_and(|it| it == FENCE_MESSAGE_BYTES)
        };
        Ok(limited.iter().all(|topic| is_limited(topic) == is_set))
    })
}

/// Waits until `knows` holds for each broker that leads a partition of the topics.
pub(super) fn await_each_leader(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    knows: impl Fn(&mut Cluster, i32) -> Outcome<bool>,
) -> Outcome {
    // A broker that has failed is replaced within the brokers' session timeout.
    Backoff::within(cluster.timeout() * 3).retry(Error::is_retriable, || {
        for broker in BTreeSet::from_iter(cluster.leaders(topics)?.into_values()) {
            if !knows(cluster, broker)? {
                let what = format!("broker {broker} has not applied a change of the topics");
                return Err(Error::new(Reason::TimedOut, ErrorKind::Unavailable, what));
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use ottla_security::acl::{Acl, PatternType, Permission};

    use super::*;

    #[test]
    fn the_acl_is_never_a_topics_first_one_or_one_that_exists() {
        let mut acls = Acls::default();
        acls.insert(Acl {
            pattern_type: PatternType::Prefixed,
            operation: Operation::Read,
            permission: Permission::Allow,
            ..Fence::acl("shop.")
        });
        acls.insert(Fence::acl("shop.closed"));
        assert!(takes_acl(&acls, "shop.orders"));
        assert!(!takes_acl(&acls, "open-to-everyone"));
        assert!(!takes_acl(&acls, "shop.closed"));
    }
}
