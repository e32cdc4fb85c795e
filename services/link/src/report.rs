//! How far a link has come: what each broker keeps in memory, and tells when it is asked.

use ottla_client::cluster::offsets::At;
use ottla_client::error::Error;
use serde::{Deserialize, Serialize};

/// The other cluster chooses some of the words, and a line has to fit into one of Kafka's strings.
const SENTENCE_CHARS_MAX: usize = 500;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Line {
    /// Begins each report. A broker that is starting has none.
    Ready,
    /// A topic with the link's mark, also one that the asking user may not see.
    Copy {
        id: String,
        name: String,
    },
    Partition(Progress),
    Round(Round),
    /// Something that the link leaves out.
    Note(String),
    /// The broker is changing this cluster for the link right now.
    Writing,
}

/// The last look at topics, settings and groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    pub number: i64,
    pub trouble: Option<String>,
    pub has_reached_source: bool,
    /// Nobody answers at the source's addresses, or another cluster.
    pub is_source_gone: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub at: At,
    /// Where the copy ends.
    pub end: Option<i64>,
    /// The source's high watermark, when it was heard, and in which round.
    pub source_end: Option<i64>,
    pub heard_ms: Option<i64>,
    pub round: i64,
    /// The copy has what the source had at this time.
    pub as_of_ms: Option<i64>,
    /// When the copy last had no record that waits for an older tombstone or marker.
    #[serde(skip)]
    pub fresh_ms: Option<i64>,
    /// When a fetch was sent whose answer showed that the copy had everything.
    #[serde(skip)]
    pub copied_ms: Option<i64>,
    /// Up to this time the source's topic had no partition that the copy lacks. It is 0 while
    /// every look at the source has shown such a partition.
    #[serde(skip)]
    pub counted_ms: Option<i64>,
    /// The link has followed without a break since the copy was empty or whole.
    #[serde(skip)]
    pub is_watched: bool,
    /// Below here a source that tells it was compacted before the copy got its first record.
    #[serde(skip)]
    pub compacted_below: i64,
    /// The lag counts from here while nothing else is known.
    pub led_since_ms: i64,
    /// Filled in when it is told, by the broker's clock.
    pub lag_ms: i64,
    pub health: Health,
    /// The last one, with its time; it may be over.
    pub trouble: Option<(i64, String)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    #[default]
    Starting,
    Well,
    Retrying,
    Stopped,
}

impl Progress {
    pub(crate) fn unknown(at: At) -> Progress {
        Progress {
            at,
            ..Progress::default()
        }
    }

    pub fn lag_records(&self) -> Option<i64> {
        Some(self.source_end?.saturating_sub(self.end?).max(0))
    }

    pub fn is_whole(&self) -> bool {
        self.health == Health::Well && self.lag_records() == Some(0)
    }

    /// `stamp_ms` is of the newest record just copied: all that tells the age of a backlog.
    pub fn advance(&mut self, end: i64, source_end: i64, stamp_ms: Option<i64>, now_ms: i64) {
        let had_all_at = match self.source_end {
            _ if end >= source_end => Some(now_ms),
            Some(earlier) if end >= earlier => self.heard_ms,
            _ => stamp_ms.filter(|stamp| (0..=now_ms).contains(stamp)),
        };
        self.as_of_ms = self.as_of_ms.max(had_all_at);
        (self.end, self.source_end, self.heard_ms) = (Some(end), Some(source_end), Some(now_ms));
        self.health = Health::Well;
    }

    /// Whether it is news.
    pub fn fail(&mut self, health: Health, cause: &str, now_ms: i64) -> bool {
        let is_known = self.trouble.as_ref().is_some_and(|(_, last)| last == cause);
        let is_news = self.health != health || !is_known;
        if is_news {
            (self.health, self.trouble) = (health, Some((now_ms, cause.to_owned())));
        }
        is_news
    }

    pub fn told(&self, now_ms: i64) -> Progress {
        let age_ms = (now_ms - self.as_of_ms.unwrap_or(self.led_since_ms)).max(0);
        let lag_ms = if self.is_whole() { 0 } else { age_ms };
        Progress {
            lag_ms,
            ..self.clone()
        }
    }
}

pub(crate) fn sentence(fault: &Error) -> String {
    let why = fault
        .why
        .iter()
        .flat_map(|why| ": ".chars().chain(why.chars()));
    fault
        .what
        .chars()
        .chain(why)
        .take(SENTENCE_CHARS_MAX)
        .collect()
}
