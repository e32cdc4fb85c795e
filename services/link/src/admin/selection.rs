//! The topics of a link that a promotion or a return applies to.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};

use crate::definition::Link;

#[derive(Default)]
pub struct Selection(Option<Link>);

impl Selection {
    /// Selects the topics that match one of the patterns, or all topics if there is none.
    pub fn new(patterns: &[String]) -> Outcome<Selection> {
        let matching = (!patterns.is_empty()).then(|| Link {
            topics: patterns.join("|"),
            ..Link::default()
        });
        matching.iter().try_for_each(|it| it.matcher().map(drop))?;
        Ok(Selection(matching))
    }

    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub fn has(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|it| it.matches(topic))
    }

    /// Fails if there are patterns, and none of the link's `topics` matches them.
    pub(super) fn require_any<'a>(
        &self,
        link: &str,
        mut topics: impl Iterator<Item = &'a String>,
    ) -> Outcome {
        match &self.0 {
            Some(matching) if !topics.any(|it| self.has(it)) => {
                let what = format!("no topic of link \"{link}\" matches '{}'", matching.topics);
                let reason = Reason::UnknownTopicOrPartition;
                Err(Error::new(reason, ErrorKind::NotFound, what)
                    .hint("--topics is a regular expression that must match the whole name"))
            }
            _ => Ok(()),
        }
    }
}
