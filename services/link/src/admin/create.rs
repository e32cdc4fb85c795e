//! Creates a link. No existing topic is taken over until all topics have been checked and a broker
//! has reached the source.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::retry::Backoff;
use ottla_client::visibility::Visibility;
use ottla_protocol::schema_id::SCHEMAS_TOPIC;

use super::failback::{ClusterPair, Existing};
use super::status::{Status, fresh_round, status};
use super::{require_moves, stored, supports_moves};
use crate::access;
use crate::definition::{Keys, Link, State, link_of, mark, unproven_mark};
use crate::layout::Layout;

/// Creates a link. With `set_aside`, a topic that is not a prefix of the source's topic loses its
/// diverging records to another topic. If the same link exists, this finishes what an interrupted
/// command has left undone.
pub fn create(
    here: &mut Cluster,
    source: &mut Cluster,
    mut link: Link,
    set_aside: bool,
) -> Outcome<Status> {
    let name = &link.name.clone();
    let is_repeated = stored::names(here)?.contains(name);
    if is_repeated && (set_aside || !is_unchanged(&stored::existing(here, name)?, &link)) {
        let what = format!("link \"{name}\" exists already");
        return Err(Error::new(Reason::LinkExists, ErrorKind::Conflict, what));
    }
    let ours = Layout::from(here.metadata(None, false)?);
    let theirs = Layout::from(source.metadata(None, false)?);
    if ours.cluster_id == theirs.cluster_id {
        let what = format!("{} is this cluster", link.from);
        let why = format!("both have the cluster id {}", ours.cluster_id);
        return Err(Error::new(Reason::LinkToSelf, ErrorKind::InvalidInput, what).why(why));
    }
    if let Some(right) = Visibility::of(source)?.missing_right() {
        here.log_notice(&format!(
            "the link copies only the topics and groups that its user may describe in the source; \
             that user lacks {right}"
        ));
    }
    if link.copies_acls || link.copies_quotas || !link.exclude.is_empty() {
        require_moves(here, "a link with --acls, --quotas or --exclude")?;
    }
    require_access(here, Some(&mut *source), &link)?;
    link.is_whole = supports_moves(here)?;
    link.created_ms = ottla_platform::wall_ms();
    link.source_cluster_id.clone_from(&theirs.cluster_id);
    if !is_repeated {
        stored::replace(here, name, &link.first_keys(), true)?;
    }
    let mut clusters = ClusterPair {
        can_truncate: super::truncate::is_supported(here)?,
        here,
        source,
        from: link.from.clone(),
        ours,
        theirs,
    };
    let existing = examine(&mut clusters, &link, set_aside)?;
    refuse_diverged(&mut clusters, &link, &existing, set_aside)?;
    if is_repeated {
        clusters.here.log_notice(&format!(
            "link \"{name}\" exists already, and keeps its client properties; `ottla link alter` \
             changes them"
        ));
        begin(&mut clusters, &link, &existing, false)?;
        return status(here, name);
    }
    // A topic that would lose its tier is refused before anything has changed.
    for topic in existing.iter().filter(|it| !it.objections.is_empty()) {
        clusters.keeps(topic)?;
    }
    detach_unmatched(clusters.here, &link)?;
    // The link would stop such a copy before it is truncated, and remember that.
    let is_diverged_copy = |it: &&Existing| it.is_copy && !it.objections.is_empty();
    for topic in existing.iter().filter(is_diverged_copy) {
        clusters.make_read_only(topic, name)?;
    }
    stored::replace(clusters.here, name, &link.first_keys(), false)?;
    let deleted = match begin(&mut clusters, &link, &existing, set_aside) {
        Ok(deleted) => deleted,
        Err(error) => {
            stored::replace(clusters.here, name, &Keys::new(), false)?;
            return Err(error);
        }
    };
    // The link stays if this fails, because it has the settings of the deleted topics.
    for topic in &deleted {
        await_copy(here, name, topic)?;
    }
    status(here, name)
}

/// Whether a stored link is what creating `wanted` leaves. Client properties cannot be read back.
fn is_unchanged(stored: &Link, wanted: &Link) -> bool {
    (&stored.from, &stored.topics, &stored.exclude)
        == (&wanted.from, &wanted.topics, &wanted.exclude)
        && (stored.copies_acls, stored.copies_quotas) == (wanted.copies_acls, wanted.copies_quotas)
        && stored.state == State::Following
        && stored.fences.is_empty()
        && stored.promoted.is_empty()
}

/// Fails if the link is asked for ACLs or quotas that it could not copy.
pub(super) fn require_access(
    here: &mut Cluster,
    source: Option<&mut Cluster>,
    link: &Link,
) -> Outcome {
    if link.copies_acls && access::read_acls(here)?.is_none() {
        let hint = "set authorizer.class.name and super.users on the nodes of this cluster";
        return Err(Error::invalid_input("--acls needs an authorizer in this cluster").hint(hint));
    }
    let Some(source) = source else {
        return Ok(());
    };
    let needing = |flag: &str, right: &str, error: Error| match error.kind {
        ErrorKind::AccessDenied => error.why(format!(
            "for {flag}, the link's user needs {right} on the source cluster"
        )),
        _ => error,
    };
    if link.copies_acls {
        access::read_acls(source).map_err(|error| needing("--acls", "DESCRIBE", error))?;
    }
    if link.copies_quotas {
        let quotas = ottla_client::quotas::all(source);
        quotas.map_err(|error| needing("--quotas", "DESCRIBE_CONFIGS", error))?;
    }
    Ok(())
}

/// Fails unless a broker reaches the source of a stored link.
pub(super) fn require_reached(here: &mut Cluster, link: &Link) -> Outcome {
    let round = fresh_round(here, &link.name)?;
    let Some(cause) = round.last_error.filter(|_| !round.has_reached_source) else {
        return Ok(());
    };
    let from = &link.from;
    let what = format!("the brokers cannot reach {from}, although this command can");
    Err(Error::new(Reason::LinkSourceUnreachable, ErrorKind::Unavailable, what).why(cause))
}

/// Waits until the link has created a topic again that this command has deleted.
fn await_copy(here: &mut Cluster, link: &str, topic: &str) -> Outcome {
    let is_copy = |mark: &String| link_of(mark) == Some(link) && *mark != unproven_mark(link);
    let mut backoff = Backoff::within(here.timeout());
    loop {
        let error = match stored::marks(here, &[topic.to_owned()]) {
            Ok(marks) if marks.values().any(is_copy) => return Ok(()),
            Ok(_) => {
                let what = format!("link \"{link}\" exists, but does not copy topic \"{topic}\"");
                Error::new(Reason::LinkTopicInUse, ErrorKind::Conflict, what)
                    .why("a client has created a topic of that name since the old one was deleted")
                    .hint(stored::NAME_TAKEN_HINT)
            }
            Err(error) => {
                let what = format!("link \"{link}\" has not created topic \"{topic}\" again yet");
                let hint = format!("the link keeps trying; see `ottla link status {link}`");
                stored::timed_out(what).why(error.what).hint(hint)
            }
        };
        if !backoff.wait() {
            return Err(error);
        }
    }
}

/// Fails if a topic has diverged and may not be set aside.
fn refuse_diverged(
    clusters: &mut ClusterPair<'_>,
    link: &Link,
    existing: &[Existing],
    set_aside: bool,
) -> Outcome {
    protect_schemas(link, existing)?;
    let mut objections = Vec::from_iter(existing.iter().flat_map(|one| one.objections.clone()));
    if objections.is_empty() || set_aside {
        return Ok(());
    }
    for topic in existing.iter().filter(|it| !it.objections.is_empty()) {
        objections.extend(clusters.forecast(topic)?);
    }
    let hint = "leave the topic out with --exclude, or add --set-aside to move the records that \
        are only here to another topic; a truncated topic keeps those that cannot be compared";
    let what = "topics in this cluster have the same names as the source's, but different records";
    let error = Error::new(Reason::LinkTopicDiverged, ErrorKind::Conflict, what);
    Err(error.why(objections.join("\n")).hint(hint))
}

/// Fails if the link would replace the schemas of this cluster without naming their topic. Records
/// in this cluster carry their ids, and would be decoded with the source's schemas.
fn protect_schemas(link: &Link, existing: &[Existing]) -> Outcome {
    let is_named = link.topics.split('|').any(|one| one == SCHEMAS_TOPIC);
    let schemas = existing.iter().find(|one| one.name == SCHEMAS_TOPIC);
    match schemas.filter(|it| it.has_records && !it.objections.is_empty()) {
        Some(schemas) if !is_named => {
            let what = "the registry of this cluster has other schemas than the source's";
            let hint = format!(
                "choose --topics that do not match {SCHEMAS_TOPIC}; a pattern never replaces that \
                 topic, because records in this cluster would be decoded with the wrong schemas"
            );
            let error = Error::new(Reason::LinkTopicDiverged, ErrorKind::Conflict, what);
            Err(error.why(schemas.objections.join("\n")).hint(hint))
        }
        _ => Ok(()),
    }
}

/// Checks the topics that exist in both clusters.
fn examine(clusters: &mut ClusterPair<'_>, link: &Link, set_aside: bool) -> Outcome<Vec<Existing>> {
    let matches = link.matcher()?;
    let mut names = Vec::from_iter(
        clusters
            .theirs
            .topics
            .keys()
            .filter(|it| matches(it))
            .cloned(),
    );
    let marks_there = stored::marks(clusters.source, &names)?;
    names.retain(|name| clusters.ours.topics.contains_key(name));
    let marks = stored::marks(clusters.here, &names)?;
    let links = stored::names(clusters.here)?;
    let is_orphan = |mark| link_of(mark).is_some_and(|of| links.iter().all(|link| link != of));
    let mut existing = Vec::new();
    for name in names {
        let id = clusters.theirs.topics[&name].id;
        let is_copy = marks.get(&name) == Some(&mark(&link.name, id));
        let why = match marks.get(&name) {
            Some(mark) if !is_orphan(mark) => match link_of(mark) {
                Some(own) if own == link.name => continue,
                Some(other) => format!("it belongs to link \"{other}\""),
                None => format!("it is being written by {mark}"),
            },
            Some(old) if !set_aside && ottla_protocol::link::is_returned(old) => {
                "it was returned to the source, whose log has other batches; delete it here, and \
                 the link copies it again"
                    .to_owned()
            }
            // A copy of this same source topic resumes as after a restart, without being compared.
            Some(old) if !set_aside && link_of(old).is_some_and(|of| mark(of, id) == *old) => {
                existing.push(Existing {
                    name,
                    is_copy,
                    ..Existing::default()
                });
                continue;
            }
            None if marks_there.contains_key(&name) => {
                "the source topic is itself a read-only copy: promote it in the source cluster \
                 first"
                    .to_owned()
            }
            _ => {
                let topic = clusters.compare(&name, !marks.contains_key(&name))?;
                existing.push(Existing { is_copy, ..topic });
                continue;
            }
        };
        let what = format!("the name of topic \"{name}\" is taken");
        return Err(Error::new(Reason::LinkTopicInUse, ErrorKind::Conflict, what).why(why));
    }
    Ok(existing)
}

/// Detaches the copies that the link's patterns no longer match, by marking them with a name that
/// no link can have.
pub(super) fn detach_unmatched(here: &mut Cluster, link: &Link) -> Outcome {
    let name = &link.name;
    let matches = link.matcher()?;
    let copies = stored::copies(here, name)?.into_keys();
    let unmatched = copies.filter(|it| !matches(it) && !link.promoted.contains_key(it));
    for (topic, mark) in stored::marks(here, &Vec::from_iter(unmatched))? {
        let mark = mark.replacen(&format!(":{name}:"), &format!(":{name}+old:"), 1);
        stored::set_mark(here, &topic, mark)?;
        here.log_notice(&format!(
            "topic \"{topic}\" is not followed any more; `ottla link promote {name}+old --now` \
            makes it writable"
        ));
    }
    Ok(())
}

/// Hands the existing topics to the link. Returns the names of those that it has deleted.
fn begin(
    clusters: &mut ClusterPair<'_>,
    link: &Link,
    existing: &[Existing],
    set_aside: bool,
) -> Outcome<Vec<String>> {
    require_reached(clusters.here, link)?;
    let mut deleted = Vec::new();
    for topic in existing {
        let mut again = None;
        if topic.objections.is_empty() && !topic.parts.is_empty() && !topic.is_copy {
            again = clusters.freeze(topic, &link.name)?;
        }
        if let Err(error) = refuse_diverged(clusters, link, again.as_slice(), set_aside) {
            clusters.here.log_notice(&format!(
                "topic \"{}\" has changed since it was compared, and stays read-only; `ottla link \
                 promote {}+new --now` makes it writable",
                topic.name, link.name
            ));
            return Err(error);
        }
        let topic = again.as_ref().unwrap_or(topic);
        if topic.objections.is_empty() {
            clusters.resume(topic, &link.name)?;
        } else if clusters.keeps(topic)? {
            clusters.truncate(topic, &link.name)?;
            clusters.resume(topic, &link.name)?;
        } else {
            clusters.replace(topic, &link.name)?;
            deleted.push(topic.name.clone());
        }
    }
    // From this second round on, the link reports a name that is still taken.
    fresh_round(clusters.here, &link.name)?;
    Ok(deleted)
}
