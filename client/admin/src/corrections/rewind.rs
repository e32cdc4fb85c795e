//! A rewind puts the states of topics and the committed offsets of groups back to one time, in one
//! transaction.

mod positions;
mod reads;

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::At as PartitionKey;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, Outcome};
use ottla_protocol::batch::Compression;
use ottla_state::{At, Brokers};

pub use positions::Move;
pub use reads::Reads;

use super::revert::{Keys, Revert};
use super::transaction::{Transaction, warning_if_uncompacted};
use positions::{Positions, require_empty};
use reads::is_of;

/// The topics and the groups of an application.
pub struct Application<'a> {
    pub topics: BTreeSet<&'a String>,
    pub groups: BTreeSet<&'a String>,
    /// The topics that the application both writes and reads.
    pub intermediate: &'a [String],
}

pub struct Rewind {
    pub time_ms: i64,
    /// There is one for each topic.
    pub reverts: Vec<Revert>,
    positions: Positions,
}

impl Application<'_> {
    /// Plans a rewind. With a compression for its records, it also begins the transaction.
    pub fn plan(
        &self,
        reads: &mut Reads<'_>,
        at: &At,
        compression: Option<Compression>,
    ) -> Outcome<(Rewind, Option<Transaction>)> {
        let first = self.topics.first().map_or("", |it| it);
        let time_ms = match at {
            At::Time(time_ms) => Some(*time_ms),
            At::Age(_) => reads.cut(first, at)?.time_ms,
            At::Latest | At::Offsets(_) => None,
        };
        let time_ms = time_ms.ok_or_else(|| {
            Error::invalid_input("a revert of several topics or of groups needs a time")
                .why("only a time cuts several topics consistently")
        })?;
        for group in &self.groups {
            require_empty(reads.cluster, group)?;
        }
        let begin = |compression| Transaction::begin(reads.cluster.another(), first, compression);
        let transaction = compression.map(begin).transpose()?;
        let reverts = self
            .topics
            .iter()
            .map(|topic| revert(reads, topic, time_ms));
        let reverts = reverts.collect::<Outcome<_>>()?;
        let positions = Positions::find(reads, &self.groups, self.intermediate, time_ms)?;
        if let Some(topic) = self.topics.iter().find(|it| positions.reads(it)) {
            let what =
                format!("\"{topic}\" is read by one of the groups, so it cannot be reverted");
            let hint = "leave it out, and name it with --intermediate if the application writes it";
            return Err(Error::invalid_input(what).hint(hint));
        }
        warn_of_changelogs(reads.cluster, &self.topics, &self.groups)?;
        let rewind = Rewind {
            time_ms,
            reverts,
            positions,
        };
        Ok((rewind, transaction))
    }
}

impl Rewind {
    /// Returns the moves of each group.
    pub fn moves(&self) -> &BTreeMap<String, BTreeMap<PartitionKey, Move>> {
        &self.positions.groups
    }

    /// Adds all records and offsets to the transaction.
    pub fn write(&mut self, brokers: &mut dyn Brokers, transaction: &mut Transaction) -> Outcome {
        for revert in &mut self.reverts {
            while revert.next(brokers, Some(transaction))?.is_some() {}
        }
        for pending in self.positions.pending() {
            pending.repeat(transaction.writer(pending.topic())?)?;
        }
        self.positions.commit(transaction.producer())
    }
}

fn revert(reads: &mut Reads<'_>, topic: &str, time_ms: i64) -> Outcome<Revert> {
    let wanted = reads
        .exactly_at(topic, time_ms)?
        .state(reads.brokers, b"")?;
    let latest = reads.settled_state(topic)?;
    let revert = Revert::plan(reads.brokers, latest, &wanted, Keys::default())?;
    if let Some(notice) = revert.forgotten_notice() {
        reads.cluster.log_notice(&notice);
    }
    if revert.differing() > 0 {
        if let Some(warning) = warning_if_uncompacted(reads.cluster, topic) {
            reads.cluster.log_notice(&format!("warning: {warning}"));
        }
        warn_of_windows(reads.cluster, topic);
    }
    Ok(revert)
}

/// Names the changelogs of Kafka Streams that are left out and seem to belong to one of the groups.
fn warn_of_changelogs(
    cluster: &mut Cluster,
    topics: &BTreeSet<&String>,
    groups: &BTreeSet<&String>,
) -> Outcome {
    ottla_client::visibility::note_if_partial(cluster)?;
    for topic in cluster.metadata(None, false)?.topics {
        let name = name_of(&topic).to_owned();
        let owner = groups.iter().find(|it| is_of(&name, it, "-changelog"));
        if let Some(group) = owner.filter(|_| !topics.contains(&name)) {
            cluster.log_notice(&format!(
                "warning: \"{name}\" is not reverted, and may be a store of \"{group}\""
            ));
        }
    }
    Ok(())
}

/// Kafka Streams gives the changelog of a windowed store both cleanup policies. It restores the
/// store's time from the latest window in the changelog, even if that window is deleted.
fn warn_of_windows(cluster: &mut Cluster, topic: &str) {
    let has_both = |policy: String| policy.contains("compact") && policy.contains("delete");
    if topic.ends_with("-changelog")
        && (cluster.topic_config(topic, "cleanup.policy")).is_some_and(has_both)
    {
        cluster.log_notice(&format!(
            "warning: \"{topic}\" seems to be a windowed store, whose time does not go back. \
             Raise the store's retention by the event time that the application will process \
             again, or Kafka Streams drops updates of those windows"
        ));
    }
}
