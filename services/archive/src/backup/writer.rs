//! Decides whether a command may write a cluster's backup into an archive. It must not mix two
//! clusters in one branch, or put an empty cluster's backup behind the last one of a lost cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::owner::ownership;
use ottla_client::retry::Backoff;
use ottla_client::visibility::Visibility;
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;
use ottla_store::MarkerKind;
use ottla_store::owner::{Ownership, Record, Role};

use crate::catalog::Catalog;
use crate::format::Manifest;

/// How long a broker's metadata may lag behind the owner record.
const LAG_MAX: Duration = Duration::from_secs(2);

/// Fails unless the catalog's branch is this cluster's.
pub(super) fn check(cluster: &mut Cluster, catalog: &Catalog) -> Outcome {
    catalog.check_no_conflict()?;
    catalog.check_not_deposed(cluster)?;
    let Some(record) = catalog.owner() else {
        return check_without_owner(cluster, catalog);
    };
    let mut backoff = Backoff::within(LAG_MAX);
    loop {
        let own = match ownership(cluster, MarkerKind::Archive) {
            // The topic ids identify the cluster, as long as no other has written here.
            Err(error) if error.code == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                let last = catalog.last_intact(i64::MAX)?;
                let is_own = last.topics.is_empty() || shares_topic(&last, &topics(cluster)?);
                let is_own = is_own && record.claims.is_empty();
                return if is_own { Ok(()) } else { Err(error) };
            }
            own => own?.unwrap_or_default(),
        };
        if is_owner(&own, record) {
            return Ok(());
        }
        if !backoff.wait() {
            return Err(not_owned(catalog));
        }
    }
}

/// Fails if the archive has changed its owner since `catalog` was opened.
pub(super) fn check_again(cluster: &mut Cluster, catalog: &Catalog) -> Outcome {
    if catalog.owner().is_none() {
        return Ok(());
    }
    let current = Catalog::open(catalog.store.clone())?;
    current.check_no_conflict()?;
    if current.branch() != catalog.branch() {
        return Err(not_owned(catalog));
    }
    check(cluster, &current)
}

fn is_owner(own: &Ownership, record: &Record) -> bool {
    let is_intended = |token: u64| record.writers.contains(&(record.owner, token));
    let is_confirmed = own.last.as_ref().is_some_and(|last| {
        (last.lineage, own.branch) == (record.lineage, record.owner)
            && (last.sequence > record.sequence || last.writers == record.writers)
    });
    own.intent.is_some_and(is_intended) || is_confirmed && own.dispute().is_none()
}

fn not_owned(catalog: &Catalog) -> Error {
    let what = format!("this cluster does not own {}", catalog.url());
    Error::new(Reason::ForeignArchive, ErrorKind::Conflict, what)
        .why("its backup would be mixed with those of the archive's owner")
        .hint(
            "back up to another location; if the owner is lost for good, see `ottla backup \
             take-over --help`",
        )
}

/// Only commands, or brokers below feature level 2, have written to such an archive.
fn check_without_owner(cluster: &mut Cluster, catalog: &Catalog) -> Outcome {
    let last = catalog.last_intact(i64::MAX)?;
    if last.topics.is_empty() {
        return Ok(());
    }
    let topics = topics(cluster)?;
    if shares_topic(&last, &topics) {
        return Ok(());
    }
    let names = catalog.store.list("keeper", None)?;
    if names.iter().any(|name| name.starts_with("mark-"))
        && let Ok(Some(own)) = ownership(cluster, MarkerKind::Archive)
        && own.role == Role::Stranger
    {
        return Err(not_owned(catalog));
    }
    match unrestored(&last, &topics) {
        Some(name) if Visibility::of(cluster)?.caveat().is_none() => {
            let what = format!("{} has the backups of a lost cluster", catalog.url());
            let why = format!("this cluster has the same id, but it lacks the topic \"{name}\"");
            Err(
                Error::new(Reason::ForeignArchive, ErrorKind::Conflict, what)
                    .why(why)
                    .hint("restore or create the missing topics, or back up to another location"),
            )
        }
        _ => Ok(()),
    }
}

fn topics(cluster: &mut Cluster) -> Outcome<Vec<(TopicId, String)>> {
    let all = cluster.metadata(None, false)?.topics;
    let all = all.iter();
    Ok(all
        .map(|topic| (TopicId(topic.topic_id), name_of(topic).to_owned()))
        .collect())
}

fn shares_topic(last: &Manifest, topics: &[(TopicId, String)]) -> bool {
    let mut known = BTreeSet::from_iter(last.topics.iter().map(|topic| topic.id));
    known.extend(last.existing.iter().flatten());
    topics.iter().any(|(id, _)| known.contains(id))
}

/// Returns a topic of the backup that a cluster with none of its topic ids lacks. A cluster keeps
/// its topic for offsets for ever, so only that topic proves that the backup is of another one.
fn unrestored<'a>(last: &'a Manifest, topics: &[(TopicId, String)]) -> Option<&'a str> {
    let names = Vec::from_iter(last.current().map(|topic| topic.name.as_str()));
    let present = BTreeSet::from_iter(topics.iter().map(|(_, name)| name.as_str()));
    let is_missing = |name: &&str| !name.starts_with("__") && !present.contains(name);
    let missing = names.iter().copied().find(is_missing);
    missing.filter(|_| names.contains(&OFFSETS_TOPIC))
}

#[cfg(test)]
mod tests {
    use ottla_store::owner::Branch;

    use super::*;
    use crate::format::Topic;

    #[test]
    fn only_the_cluster_with_the_token_of_the_record_is_its_owner() {
        let record = |sequence, token| Record {
            sequence,
            writers: vec![(Branch::FIRST, token)],
            ..Record::default()
        };
        let mut own = Ownership {
            role: Role::Writer,
            last: Some(record(2, 20)),
            ..Ownership::default()
        };
        assert!(is_owner(&own, &record(1, 10)) && is_owner(&own, &record(2, 20)));
        assert!(!is_owner(&own, &record(3, 30)));
        assert!(!is_owner(&Ownership::default(), &record(3, 30)));
        own.intent = Some(30);
        assert!(is_owner(&own, &record(3, 30)));
        own.role = Role::Stranger;
        assert!(!is_owner(&own, &record(1, 10)));
    }

    #[test]
    fn a_rebuilt_cluster_must_have_the_topics_of_the_lost_one() {
        let backup = |names: &[&str]| Manifest {
            topics: Vec::from_iter(names.iter().map(|name| Topic {
                name: (*name).to_owned(),
                ..Topic::default()
            })),
            ..Manifest::default()
        };
        let has = [(TopicId::default(), "a".to_owned())];
        let lost = backup(&[OFFSETS_TOPIC, "a", "b"]);
        assert_eq!(unrestored(&lost, &has), Some("b"));
        assert_eq!(unrestored(&backup(&[OFFSETS_TOPIC, "a"]), &has), None);
        assert_eq!(unrestored(&backup(&["b"]), &has), None);
    }
}
