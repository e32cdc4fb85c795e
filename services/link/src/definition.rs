//! A link as stored in the cluster metadata, and the mark that assigns a topic to a link.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use ottla_client::error::{Error, Outcome};
use ottla_protocol::link::{
    ACLS, CLIENT_PREFIX, FOLLOWED_PREFIX, FROM, KEPT_PREFIX, PROMOTED, QUOTAS, STATE,
};
use ottla_protocol::types::TopicId;
use regex::Regex;

pub type Keys = BTreeMap<String, String>;

const CREATED: &str = ottla_protocol::link::CREATED;
pub(crate) const TOPICS: &str = "topics";
pub(crate) const EXCLUDE: &str = "exclude";
const WHOLE: &str = "whole";
pub(crate) const CHECK: &str = "check";
pub(crate) const MADE_PREFIX: &str = "made.";
const SOURCE: &str = "source.cluster.id";
pub(crate) const ROUND: &str = "round";
pub(crate) const STOPPED_PREFIX: &str = "stopped.";
pub(crate) const MISSED_PREFIX: &str = "missed.";
pub const BEGAN_PREFIX: &str = "began.";
pub(crate) const FIRST_FETCH_PREFIX: &str = "first.";
pub const CHECKED_PREFIX: &str = "checked.";
pub(crate) const COMPLETE_PREFIX: &str = "complete.";
pub(crate) const TRUNCATED_PREFIX: &str = "truncated.";
pub(crate) const LACKS_PREFIX: &str = "lacks.";
pub(crate) const SWITCHING: &str = "switching";
pub(crate) const RETURNING: &str = "returning";
pub const FENCE_PREFIX: &str = "fence.";
pub const PROMOTED_PREFIX: &str = "promoted.";
/// The `max.message.bytes` that stops producers at a source. A transaction marker still fits.
pub const FENCE_MESSAGE_BYTES: &str = "78";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Following,
    Paused,
    /// Copying has stopped, and some topics may already be writable.
    Promoting,
    Promoted,
}

impl State {
    /// Treats an unknown state, written by a later version, as paused.
    fn of(name: &str) -> State {
        let mut states = [State::Following, State::Promoting, State::Promoted].into_iter();
        states
            .find(|one| one.name() == name)
            .unwrap_or(State::Paused)
    }

    pub fn name(self) -> &'static str {
        match self {
            State::Following => "following",
            State::Paused => "paused",
            State::Promoting => "promoting",
            State::Promoted => PROMOTED,
        }
    }

    pub fn has_ended(self) -> bool {
        matches!(self, State::Promoting | State::Promoted)
    }
}

/// The definition and state of a link. It does not implement `Debug`, because inside a broker it
/// contains passwords.
#[derive(Clone, Default)]
pub struct Link {
    pub name: String,
    /// The creation time, which distinguishes this link from an earlier one of the same name.
    pub created_ms: i64,
    pub from: String,
    /// A regular expression that must match the whole topic name.
    pub topics: String,
    /// Like `topics`, for the topics that are left out.
    pub exclude: String,
    /// Whether copies get the source's replicas and all its effective settings. Links from before
    /// feature level 3 copy less.
    pub is_whole: bool,
    pub copies_acls: bool,
    pub copies_quotas: bool,
    /// The hashes of the ACLs and quotas that the link has created.
    pub made: Keys,
    /// A counter that a command increments to request a comparison.
    pub check: i64,
    pub source_cluster_id: String,
    pub client: Keys,
    pub state: State,
    /// A counter that a command increments to request a fresh check of the source. Reports echo it.
    pub round: i64,
    /// The reasons why topics were stopped, for causes that could not be detected again later.
    /// Keyed by the local topic id.
    pub stopped: Keys,
    /// A note about each copy's first loss of each kind, which earlier versions can read.
    /// Keyed by the local topic id, a dot, and the kind of loss.
    pub missed: Keys,
    /// The data that was not copied at the time of the promotion, as JSON lists of report lines.
    pub lacks: Keys,
    /// For each topic name, the [`crate::follow::record`] of the settings last copied from the
    /// source.
    pub followed: Keys,
    /// For each name of a topic that was set aside and is not yet created again: the settings that
    /// the new copy keeps, as a JSON object.
    pub kept: Keys,
    /// For each topic name, the source's start offsets when copying [began](crate::gaps::began).
    pub began: Keys,
    /// For each compacted partition whose first copy took several fetches: the offset below which
    /// the source was compacted at the first one, a comma, and its time. Keyed by the local topic
    /// id, a dot, and the partition.
    pub first_fetches: Keys,
    /// For each partition: a leader epoch in which the source continued the copy, the source's log
    /// start offset then, and the source's epoch of the last copied record or -1, with commas.
    /// Keyed like `first_fetches`.
    pub checked: Keys,
    /// For each partition that has caught up with Apache Kafka: when it first did. Keyed like
    /// `first_fetches`.
    pub complete: Keys,
    /// For each partition whose source was found truncated and has passed no check since: the end
    /// of the copy. Keyed like `first_fetches`.
    pub truncated: Keys,
    /// For each topic name, the fence that a promotion has set at the source, or is about to set.
    pub fences: Keys,
    /// For each name of a topic that was promoted, what was copied of it.
    pub promoted: Keys,
    /// `topics` and `exclude`, compiled when they are first needed.
    pub patterns: OnceLock<Outcome<[Regex; 2]>>,
    /// While a promotion with a fence or of some topics is unfinished: the state in which the link
    /// goes on. The promotion pauses the link for a moment.
    pub switching: Option<State>,
    /// A random name of the return that has begun last. No other return may append.
    pub returning: String,
}

impl Link {
    pub fn from_keys(name: &str, keys: &Keys) -> Link {
        let text = |key| keys.get(key).cloned().unwrap_or_default();
        let below = |prefix| {
            let all = keys.iter();
            all.filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.into(), value.clone())))
                .collect()
        };
        Link {
            name: name.to_owned(),
            created_ms: text(CREATED).parse().unwrap_or(0),
            from: text(FROM),
            topics: text(TOPICS),
            exclude: text(EXCLUDE),
            is_whole: text(WHOLE) == "true",
            copies_acls: text(ACLS) == "true",
            copies_quotas: text(QUOTAS) == "true",
            made: below(MADE_PREFIX),
            check: text(CHECK).parse().unwrap_or(0),
            source_cluster_id: text(SOURCE),
            client: below(CLIENT_PREFIX),
            state: State::of(&text(STATE)),
            round: text(ROUND).parse().unwrap_or(0),
            stopped: below(STOPPED_PREFIX),
            missed: below(MISSED_PREFIX),
            lacks: below(LACKS_PREFIX),
            followed: below(FOLLOWED_PREFIX),
            kept: below(KEPT_PREFIX),
            began: below(BEGAN_PREFIX),
            first_fetches: below(FIRST_FETCH_PREFIX),
            checked: below(CHECKED_PREFIX),
            complete: below(COMPLETE_PREFIX),
            truncated: below(TRUNCATED_PREFIX),
            fences: below(FENCE_PREFIX),
            promoted: below(PROMOTED_PREFIX),
            patterns: OnceLock::new(),
            returning: text(RETURNING),
            switching: keys.get(SWITCHING).map(|name| State::of(name)),
        }
    }

    /// Returns the metadata keys of a new link.
    pub(crate) fn first_keys(&self) -> Keys {
        let own = [
            (CREATED, self.created_ms.to_string()),
            (FROM, self.from.clone()),
            (TOPICS, self.topics.clone()),
            (SOURCE, self.source_cluster_id.clone()),
            (STATE, self.state.name().to_owned()),
        ];
        let flags = [
            (WHOLE, self.is_whole),
            (ACLS, self.copies_acls),
            (QUOTAS, self.copies_quotas),
        ];
        let flags = flags.into_iter().filter(|(_, is_on)| *is_on);
        let flags = flags.map(|(key, _)| (key, true.to_string()));
        let exclude = (!self.exclude.is_empty()).then(|| (EXCLUDE, self.exclude.clone()));
        let own = own.into_iter().chain(flags).chain(exclude);
        let client = self.client.iter();
        let client = client.map(|(key, value)| (format!("{CLIENT_PREFIX}{key}"), value.clone()));
        client
            .chain(own.map(|(key, value)| (key.to_owned(), value)))
            .collect()
    }

    /// Returns the notes about skipped data for these topics, given as names and ids. A recreated
    /// copy has a different id.
    pub(crate) fn missed_of(&self, copies: &Keys) -> Vec<String> {
        let exists = |key: &str| copies.values().any(|id| key.starts_with(id));
        let missed = self.missed.iter().filter(|(key, _)| exists(key));
        missed.map(|(_, note)| note.clone()).collect()
    }

    fn compiled(&self) -> &Outcome<[Regex; 2]> {
        let compile = |pattern: &String| {
            Regex::new(&format!("^(?:{pattern})$")).map_err(|error| {
                Error::invalid_input(format!("\"{pattern}\" is not a regular expression"))
                    .why(error.to_string())
                    .hint("use '.*' to match all topics")
            })
        };
        let compile_both = || Ok([compile(&self.topics)?, compile(&self.exclude)?]);
        self.patterns.get_or_init(compile_both)
    }

    /// Returns whether the link follows this topic. Topics that start with two underscores are
    /// internal to each cluster, and never match. Neither does a topic that was promoted before
    /// the others.
    pub fn matches(&self, name: &str) -> bool {
        !name.starts_with("__")
            && (self.state.has_ended() || !self.promoted.contains_key(name))
            && self
                .compiled()
                .as_ref()
                .is_ok_and(|[topics, exclude]| topics.is_match(name) && !exclude.is_match(name))
    }

    /// Returns [`Link::matches`] as a closure, or an error if the pattern is invalid.
    pub fn matcher(&self) -> Outcome<impl Fn(&str) -> bool> {
        self.compiled().as_ref().map_err(Error::clone)?;
        Ok(|name: &str| self.matches(name))
    }
}

/// Returns the value of `ottla.mirror.of`. It includes the source's topic id, so that a copy never
/// exists without that id.
pub fn mark(link: &str, source_topic: TopicId) -> String {
    format!("link:{link}:{source_topic}")
}

/// Returns a value of `ottla.mirror.of` that blocks producers, and blocks every link until the
/// topic has been compared with its source.
pub(crate) fn unproven_mark(link: &str) -> String {
    format!("link:{link}:")
}

pub fn link_of(mark: &str) -> Option<&str> {
    Some(mark.strip_prefix("link:")?.split_once(':')?.0)
}
