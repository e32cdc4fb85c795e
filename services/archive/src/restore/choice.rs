//! Chooses the time to restore and the archived topics. One name may have belonged to several
//! topics over time.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_state::time_text;

use super::RestoreRequest;
use super::target::Target;
use crate::catalog::Catalog;
use crate::format::Topic;
use crate::names::holders;

const TOPICS_NAMED_MAX: usize = 10;

#[derive(Debug)]
pub struct Choice {
    pub time_ms: i64,
    pub topics: Vec<Topic>,
    /// Selected topics whose last backup is older than the chosen time.
    pub ended: Vec<Topic>,
}

pub fn choose(
    catalog: &Catalog,
    archived: &[Topic],
    target: &Target,
    request: &RestoreRequest,
) -> Outcome<Choice> {
    let wanted = Vec::from_iter(archived.iter().filter(|one| is_wanted(&one.name, request)));
    let begun = wanted.iter().find_map(|topic| {
        let mark = target.marks.get(&request.new_name(&topic.name))?;
        (mark.topic_id == topic.id).then_some(mark.time_ms)
    });
    // Even with all topics excluded, the cluster-wide settings are restored.
    let timed = if wanted.is_empty() && request.is_whole() {
        Vec::from_iter(archived)
    } else {
        wanted.clone()
    };
    let last = timed.iter().map(|topic| topic.until_ms).max();
    let time_ms = request.time_ms.or(begun).or(last).unwrap_or(0);
    for (text, matches) in &request.topics {
        check(&wanted, time_ms, &format!("topic \"{text}\""), matches)?;
    }
    for old in request.renames.keys() {
        check(&wanted, time_ms, &format!("topic \"{old}\""), |name| {
            name == old
        })?;
    }
    check(&timed, time_ms, "topic", |_| true)?;
    let (topics, ended) = holders(catalog, wanted, time_ms)?
        .into_iter()
        .cloned()
        .partition(|one| one.until_ms >= time_ms);
    Ok(Choice {
        time_ms,
        topics,
        ended,
    })
}

pub(super) fn is_wanted(name: &str, request: &RestoreRequest) -> bool {
    let is_asked = if request.topics.is_empty() && request.renames.is_empty() {
        name != SCHEMAS_TOPIC || request.is_whole()
    } else {
        request.renames.contains_key(name) || request.topics.iter().any(|one| one.1(name))
    };
    // The positions in these topics are restored through requests to the coordinators.
    let is_internal = [OFFSETS_TOPIC, SHARE_STATE_TOPIC].contains(&name);
    is_asked && !is_internal && !request.exclude.as_ref().is_some_and(|is| is(name))
}

/// Checks that a name or pattern given by the user selects at least one topic at that time.
fn check(wanted: &[&Topic], time_ms: i64, what: &str, matches: impl Fn(&str) -> bool) -> Outcome {
    let meant = Vec::from_iter(wanted.iter().filter(|topic| matches(&topic.name)));
    if meant
        .iter()
        .any(|topic| (topic.created_ms()..=topic.until_ms).contains(&time_ms))
    {
        return Ok(());
    }
    if meant.is_empty() {
        return Err(Error::new(
            Reason::NothingToRestore,
            ErrorKind::NotFound,
            format!("the archive has no {what} to restore"),
        )
        .hint("`ottla backup list` shows what the archive contains"));
    }
    let times = meant.iter().take(TOPICS_NAMED_MAX).map(|topic| {
        let [from, to] = [topic.created_ms(), topic.until_ms].map(time_text);
        format!("the archive has \"{}\" from {from} to {to}", topic.name)
    });
    let what = format!("the archive has no {what} as of {}", time_text(time_ms));
    Err(
        Error::new(Reason::NoBackupAtTime, ErrorKind::NotFound, what)
            .why(Vec::from_iter(times).join("\n"))
            .hint("pass one of these times to --at"),
    )
}
