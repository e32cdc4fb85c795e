//! Runs the [comparison](crate::differences) of a link, in the command or in the brokers.

use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::error::{ErrorKind, Outcome};
use ottla_platform::{now, sleep};
use ottla_protocol::link::CHECK_SUFFIX;

use super::status::{POLL_INTERVAL, fresh_round, late_writes};
use super::{stored, supports_moves};
use crate::definition::{CHECK, Link, State};
use crate::differences::{Difference, Kind, Verdict, compare_records};
use crate::moved::Promoted;
use crate::report::CheckLine;

/// The comparison sends several requests for each of the source's groups.
const WAIT_TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// Lists what differs between the link's source and this cluster, or cannot be seen. Without
/// `source`, the brokers compare with the link's credentials. A comparison that cannot be made is
/// an entry of the list, and no error.
pub fn differences(
    here: &mut Cluster,
    name: &str,
    source: Option<&mut Cluster>,
) -> Outcome<Vec<Difference>> {
    let link = stored::existing(here, name)?;
    let found = compare(here, &link, source);
    let mut found = found.unwrap_or_else(|error| vec![Difference::not_compared(&error.summary())]);
    found.retain(|one| one.verdict != Verdict::Note);
    Ok(found)
}

/// Like [`differences`], with the notes, the gaps and the later writes. It first lets the link copy
/// the latest topics, settings and groups.
pub fn check(
    here: &mut Cluster,
    name: &str,
    source: Option<&mut Cluster>,
) -> Outcome<Vec<Difference>> {
    let link = stored::existing(here, name)?;
    if link.state == State::Following {
        match fresh_round(here, name) {
            // A user who may only read can still compare with own credentials for the source.
            Err(error) if error.kind != ErrorKind::AccessDenied => return Err(error),
            _ => {}
        }
    }
    let mut found = compare(here, &link, source)?;
    let gaps = Vec::from_iter(stored::gaps(here, name)?.iter().map(ToString::to_string));
    for text in [gaps, late_writes(here, &link)?].concat() {
        found.push(Difference::new(
            Verdict::Differs,
            Kind::Records,
            None,
            &text,
        ));
    }
    Ok(found)
}

/// Compares the contents of the link's topics, also of those that it has promoted.
pub fn check_records(
    here: &mut Cluster,
    name: &str,
    source: &mut Cluster,
) -> Outcome<Vec<Difference>> {
    let link = stored::existing(here, name)?;
    let mut topics = stored::copies(here, name)?;
    if link.state.has_ended() {
        topics.extend(link.followed.clone());
    }
    topics.extend(link.promoted.clone());
    let mut found = Vec::new();
    topics.retain(|topic, _| {
        let is_returned = Promoted::of(&link, topic).is_some_and(|it| it.is_returned);
        if is_returned {
            let text = format!(
                "topic \"{topic}\" is not compared: it was returned, so the source has only its \
                 committed records"
            );
            found.push(Difference::new(
                Verdict::Note,
                Kind::Records,
                Some(topic),
                &text,
            ));
        }
        !is_returned
    });
    for some in Vec::from_iter(topics.into_keys()).chunks(stored::TOPICS_PER_REQUEST) {
        found.extend(compare_records(source, here, some)?);
    }
    Ok(found)
}

fn compare(
    here: &mut Cluster,
    link: &Link,
    source: Option<&mut Cluster>,
) -> Outcome<Vec<Difference>> {
    match source {
        Some(source) => crate::differences::compare(source, here, link),
        None if supports_moves(here)? => ask_brokers(here, link),
        None => Ok(vec![Difference::not_compared(
            "the brokers compare only after `ottla cluster upgrade --finalize`; until then, use \
             `ottla link check` with --source-config",
        )]),
    }
}

fn ask_brokers(here: &mut Cluster, link: &Link) -> Outcome<Vec<Difference>> {
    let name = &link.name;
    let number = link.check.saturating_add(1);
    stored::change(here, name, [(CHECK.to_owned(), Some(number.to_string()))])?;
    let resource = format!("{name}{CHECK_SUFFIX}");
    let give_up_at = now() + here.timeout().max(WAIT_TIMEOUT_MIN);
    while now() < give_up_at {
        for broker in here.broker_ids()? {
            // If this broker is down, another one takes over.
            let lines = stored::read_lines(here, Some(broker), &resource);
            let mut found = Vec::new();
            for line in lines.map(|(_, lines)| lines).unwrap_or_default() {
                match serde_json::from_str(&line) {
                    Ok(CheckLine::Answers(answered)) if answered >= number => return Ok(found),
                    Ok(CheckLine::Answers(_)) => {}
                    Ok(CheckLine::Difference(one)) => found.push(one),
                    // A later release may know more kinds.
                    Err(_) => found.push(Difference::not_compared(&line)),
                }
            }
        }
        sleep(POLL_INTERVAL);
    }
    let what = format!("timed out waiting for the brokers to compare link \"{name}\"");
    Err(stored::timed_out(what).hint("raise --timeout, or compare with --source-config"))
}
