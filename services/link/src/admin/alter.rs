//! Changes a link in place: its connection, its topics, and whether it copies ACLs and quotas.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome};
use ottla_protocol::link::{ACLS, CLIENT_PREFIX, FROM, QUOTAS};

use super::create::{detach_unmatched, require_access, require_reached};
use super::status::{Status, fresh_round, status};
use super::{not_promoted, require_moves, stored};
use crate::definition::{EXCLUDE, Keys, Link, State, TOPICS};
use crate::layout::Layout;

/// No topic that starts with two underscores is ever copied.
const NO_TOPIC: &str = "__none";

/// What to change. `None` leaves a part as it is.
#[derive(Default)]
pub struct Change<'a> {
    pub connection: Option<Connection<'a>>,
    pub topics: Option<String>,
    pub exclude: Option<String>,
    pub copies_acls: Option<bool>,
    pub copies_quotas: Option<bool>,
}

/// The addresses and the client properties change together, so that stored credentials never go to
/// a new address.
pub struct Connection<'a> {
    pub from: String,
    pub client: Keys,
    /// The command's own client with these settings.
    pub source: &'a mut Cluster,
}

pub fn alter(here: &mut Cluster, name: &str, change: Change<'_>) -> Outcome<Status> {
    require_moves(here, "`link alter`")?;
    let mut link = stored::existing(here, name)?;
    let mut keys = Vec::new();
    let changes_topics = change.topics.is_some() || change.exclude.is_some();
    for (key, new, value) in [
        (TOPICS, change.topics, &mut link.topics),
        (EXCLUDE, change.exclude, &mut link.exclude),
    ] {
        if let Some(new) = new {
            keys.push((key.to_owned(), Some(new.clone())));
            *value = new;
        }
    }
    link.matcher().map(drop)?;
    for (key, new) in [(ACLS, change.copies_acls), (QUOTAS, change.copies_quotas)] {
        keys.extend(new.map(|is_on| (key.to_owned(), is_on.then(|| true.to_string()))));
    }
    if !keys.is_empty() {
        not_promoted(here, name)?;
    }
    link.copies_acls = change.copies_acls == Some(true);
    link.copies_quotas = change.copies_quotas == Some(true);
    match change.connection {
        Some(connection) => {
            require_access(here, Some(&mut *connection.source), &link)?;
            let probe = test(here, &link, connection)?.first_keys().into_iter();
            let is_of_connection = |key: &str| key == FROM || key.starts_with(CLIENT_PREFIX);
            let connection = probe.filter(|(key, _)| is_of_connection(key));
            keys.extend(connection.map(|(key, value)| (key, Some(value))));
        }
        None => require_access(here, None, &link)?,
    }
    stored::change(here, name, keys)?;
    if changes_topics {
        detach_unmatched(here, &link)?;
        attach_matched(here, &link)?;
    }
    if link.state == State::Following {
        fresh_round(here, name)?;
    }
    status(here, name)
}

/// Fails unless the command and the brokers reach the link's source with `connection`. The brokers
/// try it in a temporary link, because the old credentials could not be put back.
fn test(here: &mut Cluster, link: &Link, connection: Connection<'_>) -> Outcome<Link> {
    let probe = Link {
        name: format!("{:.200}.alter", link.name),
        created_ms: ottla_platform::wall_ms(),
        from: connection.from,
        topics: NO_TOPIC.to_owned(),
        source_cluster_id: link.source_cluster_id.clone(),
        client: connection.client,
        ..Link::default()
    };
    let theirs = Layout::from(connection.source.metadata(Some(&[]), false)?);
    if let Some(failure) = theirs.wrong_cluster(&probe) {
        return Err(Error::invalid_input(failure.cause).hint("a link cannot change its source"));
    }
    let name = &probe.name;
    // An interrupted command may have left it.
    if stored::existing(here, name).is_ok_and(|left| left.topics == NO_TOPIC) {
        stored::replace(here, name, &Keys::new(), false)?;
    }
    stored::replace(here, name, &probe.first_keys(), false)?;
    let reached = require_reached(here, &probe);
    stored::replace(here, name, &Keys::new(), false)?;
    reached.map(|()| probe)
}

/// Takes back the copies that an earlier change has detached, if they match again.
fn attach_matched(here: &mut Cluster, link: &Link) -> Outcome {
    let name = &link.name;
    let detached = stored::copies(here, &format!("{name}+old"))?.into_keys();
    let matched = Vec::from_iter(detached.filter(|topic| link.matches(topic)));
    for (topic, mark) in stored::marks(here, &matched)? {
        let mark = mark.replacen(&format!(":{name}+old:"), &format!(":{name}:"), 1);
        stored::set_mark(here, &topic, mark)?;
        here.log_notice(&format!("topic \"{topic}\" is followed again"));
    }
    Ok(())
}
