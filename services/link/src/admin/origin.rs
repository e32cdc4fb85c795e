//! Finds the source of copies, for a command that writes there with the user's own credentials.

use std::collections::BTreeMap;

use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::plain::log_ends;
use ottla_client::retry::Backoff;
use ottla_protocol::types::TopicId;

use super::stored;
use crate::definition::{Keys, Link, State, link_of, mark};

/// The link that fills some copies.
pub struct Origin {
    pub link: Link,
    /// The value of `ottla.mirror.of`, by topic.
    marks: Keys,
}

fn differs(what: String) -> Error {
    Error::new(Reason::SourceDiffers, ErrorKind::Conflict, what)
}

impl Origin {
    /// Fails unless one link copies all the topics.
    pub fn of(here: &mut Cluster, topics: &[String]) -> Outcome<Origin> {
        let marks = stored::marks(here, topics)?;
        let mut name = "";
        for topic in topics {
            let Some(its) = marks.get(topic).and_then(|mark| link_of(mark)) else {
                let what = format!("\"{topic}\" is not a link's copy, so it has no source");
                return Err(Error::invalid_input(what).hint("leave out --at-source"));
            };
            if marks[topic].ends_with(':') {
                return Err(differs(format!("no link follows \"{topic}\" at present")));
            }
            if !name.is_empty() && name != its {
                let what = format!("the topics are copies of two links, \"{name}\" and \"{its}\"");
                return Err(Error::invalid_input(what).hint("name the topics of one link"));
            }
            name = its;
        }
        let link = stored::existing(here, name)?;
        if link.state.has_ended() {
            return Err(differs(format!("link \"{name}\" is {}", link.state.name())));
        }
        for topic in here.existing_topics(topics)? {
            let id = TopicId(topic.topic_id).to_string();
            let mut keys = link.stopped.keys().chain(link.truncated.keys());
            if keys.any(|key| key.starts_with(&id)) {
                let what = format!("the source does not continue \"{}\"", name_of(&topic));
                return Err(differs(what).hint(format!("see `ottla link status {name}`")));
            }
        }
        Ok(Origin { link, marks })
    }

    /// Checks that `source` is the link's cluster and still has the copied topics. Returns their
    /// ids there.
    pub fn check(&self, source: &mut Cluster) -> Outcome<BTreeMap<String, TopicId>> {
        let Link { name, from, .. } = &self.link;
        let found = source.metadata(Some(&[]), false)?.cluster_id;
        let (found, id) = (found.as_deref().unwrap_or(""), &self.link.source_cluster_id);
        if found != id {
            let what = format!("{from} does not lead to the source of link \"{name}\"");
            return Err(differs(what).why(format!("the cluster's id is {found}, and not {id}")));
        }
        let mut ids = BTreeMap::new();
        for topic in source.existing_topics(&Vec::from_iter(self.marks.keys().cloned()))? {
            let (topic, id) = (name_of(&topic), TopicId(topic.topic_id));
            if self.marks.get(topic) != Some(&mark(name, id)) {
                let what = format!("\"{topic}\" is not the topic that was copied from the source");
                return Err(differs(what).why("the source's topic was deleted and created again"));
            }
            ids.insert(topic.to_owned(), id);
        }
        Ok(ids)
    }

    /// Waits until the copies have what the source has now. Returns a sentence if they do not.
    pub fn catch_up(&self, here: &mut Cluster, source: &mut Cluster) -> Outcome<Option<String>> {
        let topics = self.marks.keys().cloned().collect();
        let theirs = log_ends(source, &topics)?;
        let mut backoff = Backoff::within(here.timeout());
        loop {
            let ours = log_ends(here, &topics)?;
            let lags = theirs
                .iter()
                .map(|(at, end)| (end.stable - ours.get(at).map_or(0, |it| it.log)).max(0));
            let (lag, name) = (lags.sum::<i64>(), &self.link.name);
            if lag == 0 {
                return Ok(None);
            }
            if self.link.state != State::Following || !backoff.wait() {
                return Ok(Some(format!(
                    "link \"{name}\" has not copied {lag} offset(s) yet"
                )));
            }
        }
    }
}
