//! Compares a source with this cluster, and lists what differs or cannot be seen. Without a link,
//! the same comparison says what would stop or change in a move.
//!
//! It only reads. A part that cannot be read becomes an entry of the list, so an empty list always
//! means that everything was compared.

mod activity;
mod groups;
mod records;
mod security;
mod topics;

use std::collections::BTreeSet;
use std::fmt;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome};
use ottla_client::visibility::Visibility;
use serde::{Deserialize, Serialize};

use crate::definition::Link;
use crate::layout::Layout;
pub use records::compare_records;

/// The most entries of one kind that are listed. A further entry counts the others.
const ENTRIES_OF_KIND_MAX: usize = 1_000;
/// Parts of a text come from the other cluster, and an entry must fit into a Kafka protocol string.
const TEXT_CHARS_MAX: usize = 800;

/// What a [`Difference`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The comparison as a whole.
    Cluster,
    Topic,
    Replicas,
    Setting,
    Records,
    Schemas,
    /// A group's positions or settings.
    Group,
    Acl,
    Quota,
    User,
    /// A group that has members at the source.
    Members,
    /// A topic that is written at the source.
    Writer,
    Transaction,
    /// A topic that is fenced at the source, but not promoted.
    Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Differs,
    /// It could not be compared.
    Unknown,
    /// The operator has chosen it, or a step of the move takes care of it.
    Note,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Difference {
    pub verdict: Verdict,
    pub kind: Kind,
    pub topic: Option<String>,
    /// A sentence that is complete without the other fields.
    pub text: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

impl Difference {
    pub(crate) fn new(verdict: Verdict, kind: Kind, topic: Option<&str>, text: &str) -> Difference {
        let cut = |text: &str| String::from_iter(text.chars().take(TEXT_CHARS_MAX));
        Difference {
            verdict,
            kind,
            topic: topic.map(cut),
            text: cut(text),
        }
    }

    /// Returns the entry that stands for a whole comparison.
    pub(crate) fn not_compared(why: &str) -> Difference {
        let text = format!("the clusters could not be compared: {why}");
        Difference::new(Verdict::Unknown, Kind::Cluster, None, &text)
    }
}

#[derive(Default)]
struct List(Vec<Difference>);

impl List {
    fn add(&mut self, verdict: Verdict, kind: Kind, topic: Option<&str>, text: &str) {
        self.0.push(Difference::new(verdict, kind, topic, text));
    }

    fn unknown(&mut self, kind: Kind, topic: Option<&str>, what: &str, error: &Error) {
        let text = format!("{what} cannot be compared: {}", error.summary());
        self.add(Verdict::Unknown, kind, topic, &text);
    }

    fn finish(mut self) -> Vec<Difference> {
        self.0.sort();
        self.0.dedup();
        let mut all = Vec::new();
        for same in (self.0).chunk_by(|a, b| (a.verdict, a.kind) == (b.verdict, b.kind)) {
            let (listed, rest) = same.split_at(same.len().min(ENTRIES_OF_KIND_MAX));
            all.extend_from_slice(listed);
            all.extend(rest.first().map(|first| {
                let text = format!("{} more are not listed, such as: {first}", rest.len());
                Difference::new(first.verdict, first.kind, None, &text)
            }));
        }
        all
    }
}

/// Returns whether Ottla accepts a key and a value as a topic's setting.
pub type Accepts = fn(&str, &str) -> bool;

struct Check<'a> {
    source: &'a mut Cluster,
    /// `None` if an assessment has no destination yet.
    here: Option<&'a mut Cluster>,
    link: &'a Link,
    /// `Some` if `link` does not exist, and only selects the topics of an assessment.
    assessment: Option<Accepts>,
    /// The source's topics that the link copies.
    theirs: Layout,
    /// Those of them that have a copy.
    copied: BTreeSet<String>,
    /// What the user may see at the source, if that is known.
    visibility: Option<Visibility>,
    list: List,
}

/// Lists what differs between the source of `link` and this cluster.
pub fn compare(source: &mut Cluster, here: &mut Cluster, link: &Link) -> Outcome<Vec<Difference>> {
    run(source, Some(here), link, None)
}

/// Lists what would stop or change if `link` were created, and promoted later.
pub fn assess<'a>(
    source: &'a mut Cluster,
    here: Option<&'a mut Cluster>,
    link: &'a Link,
    accepts: Accepts,
) -> Outcome<Vec<Difference>> {
    run(source, here, link, Some(accepts))
}

fn run<'a>(
    source: &'a mut Cluster,
    here: Option<&'a mut Cluster>,
    link: &'a Link,
    assessment: Option<Accepts>,
) -> Outcome<Vec<Difference>> {
    link.matcher().map(drop)?;
    let metadata = source.metadata(None, false)?;
    let theirs = Layout::from(metadata.clone());
    if let Some(failure) = theirs.wrong_cluster(link).filter(|_| assessment.is_none()) {
        return Ok(vec![Difference::not_compared(&failure.cause)]);
    }
    let mut check = Check {
        source,
        here,
        link,
        assessment,
        theirs,
        copied: BTreeSet::new(),
        visibility: None,
        list: List::default(),
    };
    check.part(Kind::Schemas, "the schemas", Check::schemas);
    check.select();
    check.part(Kind::Cluster, "hidden topics and groups", Check::visibility);
    let ends = check.source_ends();
    check.part(Kind::Topic, "the topics", |it| it.topics(&metadata));
    check.part(Kind::Records, "the records", |it| it.offsets(&ends));
    check.part(Kind::Group, "the groups", |it| it.groups(&ends));
    check.part(Kind::Acl, "the ACLs", Check::acls);
    check.part(Kind::Quota, "the quotas", Check::quotas);
    check.part(Kind::User, "the users", Check::users);
    check.part(Kind::Transaction, "open transactions", |it| {
        it.transactions(&ends)
    });
    check.part(Kind::Writer, "recent writes", |it| it.writers(&ends));
    check.unfinished_fences();
    Ok(check.list.finish())
}

impl Check<'_> {
    fn part(&mut self, kind: Kind, what: &str, compare: impl FnOnce(&mut Self) -> Outcome) {
        if let Err(error) = compare(self) {
            self.list.unknown(kind, None, what, &error);
        }
    }

    /// The verdict on something that is normal before a move, and must have ended at its last step.
    fn pending(&self) -> Verdict {
        match self.assessment {
            Some(_) => Verdict::Note,
            None => Verdict::Differs,
        }
    }

    /// Leaves only the link's topics in `theirs`.
    fn select(&mut self) {
        let link = self.link;
        let is_left_out = |name: &&String| {
            !name.starts_with("__") && !link.matches(name) && !link.promoted.contains_key(*name)
        };
        let left_out = Vec::from_iter(self.theirs.topics.keys().filter(is_left_out).cloned());
        if !left_out.is_empty() {
            let (count, names) = (left_out.len(), left_out.join(", "));
            let text = format!("the link's patterns leave out {count} topic(s): {names}");
            self.list.add(Verdict::Note, Kind::Topic, None, &text);
        }
        self.theirs.topics.retain(|name, _| link.matches(name));
    }

    fn visibility(&mut self) -> Outcome {
        let visibility = self.visibility.insert(Visibility::of(self.source)?);
        if let Some(right) = visibility.missing_right() {
            let text = format!(
                "the source may hide topics and groups, which a link does not copy: the user \
                 there lacks {right}"
            );
            self.list.add(Verdict::Unknown, Kind::Cluster, None, &text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_one_kind_is_counted_and_hides_no_other_kind() {
        let mut list = List::default();
        for number in 0..ENTRIES_OF_KIND_MAX + 7 {
            list.add(Verdict::Differs, Kind::Acl, None, &format!("{number:05}"));
        }
        list.add(Verdict::Differs, Kind::User, None, &"x".repeat(100_000));
        let all = list.finish();
        let [.., more, user] = &all[..] else {
            panic!("the list is too short");
        };
        assert_eq!(all.len(), ENTRIES_OF_KIND_MAX + 2);
        assert_eq!(more.text, "7 more are not listed, such as: 01000");
        assert_eq!((user.kind, user.text.len()), (Kind::User, TEXT_CHARS_MAX));
    }
}
