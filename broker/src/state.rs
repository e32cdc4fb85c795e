//! This broker's part in rebuilding states: it answers [`ottla_state`]'s questions about its
//! replicas, and keeps their snapshots and indexes of keys.
//!
//! Everything here may wait for the disk. Questions from the network queue in [`jobs`].

mod indexes;
pub mod jobs;
pub mod keeper;
mod replica;
#[cfg(test)]
mod tests;
pub mod tombstones;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use ottla_controller::image::{PartitionImage, TopicImage};
use ottla_replica::partition::Partition;
use ottla_state::question::{Answer, Ask, Question, Via, Want};
use ottla_state::topic::{decided, torn};
use ottla_state::{Brokers, Refusal, Replicas, StateError, TopicLayout};
use ottla_state_engine::archive::Archive;
use ottla_state_engine::partition::{Desk, Expiry, Limits, Snapshots};
use ottla_storage::image::ImageHome;
use parking_lot::Mutex;
use rand::Rng;

use crate::broker::Broker;
use indexes::Indexes;
use jobs::Jobs;
use replica::{Hosted, Watch};
use tombstones::TombstoneChecks;

/// The way to all brokers, for as long as the answer is wanted.
pub type Reach = for<'a> fn(&'a Broker, Watch<'a>) -> Box<dyn Brokers + 'a>;

pub struct States {
    /// Set where ACLs may hide topics from clients.
    pub reach: OnceLock<Reach>,
    pub(crate) archive: Option<Arc<dyn Archive>>,
    /// Held by the one I/O thread that may wait for its store: the others are for the logs.
    pub(crate) archive_turn: Mutex<()>,
    pub jobs: Jobs,
    pub tombstones: TombstoneChecks,
    snapshots: Snapshots,
    indexes: Indexes,
    is_stopping: AtomicBool,
}

impl States {
    pub(crate) fn new(images: Option<&dyn ImageHome>, archive: Option<Arc<dyn Archive>>) -> States {
        States {
            reach: OnceLock::new(),
            archive,
            archive_turn: Mutex::default(),
            jobs: Jobs::default(),
            tombstones: TombstoneChecks::default(),
            snapshots: Snapshots::default(),
            indexes: Indexes::new(images.and_then(ImageHome::for_keys)),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// All work ends at its next read.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.archive.as_ref().inspect(|archive| archive.stop());
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// After [`States::stop`].
    pub fn close(&self) {
        self.indexes.close();
    }
}

/// Of one topic or of all, as this broker knows them.
pub fn layout(broker: &Broker, topic: Option<&str>) -> Vec<TopicLayout> {
    let image = broker.metadata.image();
    let replicas = |one: &PartitionImage| Replicas {
        leader: one.leader,
        all: one.replicas.clone(),
        in_sync: one.isr.clone(),
    };
    let layout = |one: &Arc<TopicImage>| TopicLayout {
        name: one.name.to_string(),
        id: one.id,
        partitions: one.partitions.iter().map(replicas).collect(),
    };
    match topic {
        Some(name) => Vec::from_iter(image.topics.by_name(name).map(layout)),
        None => image.topics.iter().map(layout).collect(),
    }
}

/// On the caller's thread, past the queue.
pub fn answer(broker: &Broker, question: &Question) -> Result<Answer, Refusal> {
    by_index(broker, question, &|_| true).unwrap_or_else(|| by_log(broker, question, &|_| true))
}

/// `None`: no index has the answer.
fn by_index(
    broker: &Broker,
    question: &Question,
    watch: Watch<'_>,
) -> Option<Result<Answer, Refusal>> {
    // Their lanes have no threads then.
    if (matches!(question.ask, Ask::Torn(..) | Ask::Decided(_))
        && broker.states.reach.get().is_none())
        || (question.ask.is_for_archive() && broker.states.archive.as_ref().is_none())
    {
        return Some(Err(Refusal::NoShortcut));
    }
    let Ask::State(basis, via @ (Via::Best | Via::Index), want @ (Want::Key(_) | Want::Digest)) =
        &question.ask
    else {
        return None;
    };
    let partition = hosted(broker, question).ok()?;
    let answer = broker.states.indexes.with(&partition, |index| {
        let ask = Ask::State(basis.clone(), Via::Index, want.clone());
        at_desk(broker, &partition, watch, |desk| {
            Desk {
                index: Some(index),
                ..*desk
            }
            .answer(&ask)
        })
    })?;
    match (answer, via) {
        (Err(Refusal::NoShortcut | Refusal::BadIndex(_)), Via::Best) => None,
        (answer, _) => Some(answer),
    }
}

fn by_log(broker: &Broker, question: &Question, watch: Watch<'_>) -> Result<Answer, Refusal> {
    let partition = hosted(broker, question)?;
    match &question.ask {
        Ask::Committing(topic) => {
            let commits = broker
                .coordinators
                .transactions
                .committing(&partition, topic);
            commits
                .map(Answer::Committing)
                .ok_or_else(|| not_now("its coordinator is not here"))
        }
        Ask::Torn(time_ms, bases) => {
            let reach = broker.states.reach.get().ok_or(Refusal::NoShortcut)?;
            let topic = layout(broker, Some(&partition.topic)).pop();
            let topic = topic.filter(|topic| topic.partitions.len() >= bases.len());
            let mut topic = topic.ok_or_else(|| not_now("the broker knows fewer partitions"))?;
            topic.partitions.truncate(bases.len());
            let mut bases = bases.clone();
            let found = torn::find(&mut *reach(broker, watch), &topic, *time_ms, &mut bases);
            found.map_err(|error| hidden(&topic, &error))?;
            Ok(Answer::Torn(bases))
        }
        Ask::Decided(time_ms) => {
            let reach = broker.states.reach.get().ok_or(Refusal::NoShortcut)?;
            let topic = layout(broker, Some(&partition.topic)).pop();
            let topic = topic.ok_or_else(|| not_now("the broker does not know it"))?;
            let waited = decided::wait(&mut *reach(broker, watch), &topic, *time_ms);
            waited
                .map(Answer::Decided)
                .map_err(|error| hidden(&topic, &error))
        }
        ask if ask.is_for_archive() => {
            let archive = broker.states.archive.as_ref().ok_or(Refusal::NoShortcut)?;
            let goes_on = |offset| !broker.states.is_stopping() && watch(offset);
            match archive.answer(&partition.topic, question, limits(broker), &goes_on) {
                Err(_) if !goes_on(0) => Err(not_now("the broker has ended the work")),
                answer => answer,
            }
        }
        ask => at_desk(broker, &partition, watch, |desk| desk.answer(ask)),
    }
}

/// The error may name a topic that is hidden from who asks.
fn hidden(topic: &TopicLayout, error: &StateError) -> Refusal {
    tracing::info!(topic = topic.name, %error, "a cut cannot be made");
    not_now("the transactions at the cut are not known; the broker's log says why")
}

fn hosted(broker: &Broker, question: &Question) -> Result<Arc<Partition>, Refusal> {
    let topic = broker.replicas.partitions.topic_by_id(question.topic_id);
    let partition = topic.and_then(|topic| topic.partition(question.partition).cloned());
    partition.ok_or_else(|| not_now(format!("broker {} does not have it", broker.node_id)))
}

fn at_desk<T>(
    broker: &Broker,
    partition: &Partition,
    watch: Watch<'_>,
    work: impl FnOnce(&Desk<'_>) -> T,
) -> T {
    let topic = partition.config();
    work(&Desk {
        replica: &Hosted {
            broker,
            partition,
            watch,
            last_view: Default::default(),
            pinned: Default::default(),
            courtesy: Default::default(),
        },
        snapshots: &broker.states.snapshots,
        index: None,
        limits: limits(broker),
        expiry: Expiry {
            count_max: topic.state_snapshot_count as usize,
            age_max_ms: topic.state_snapshot_retention_ms,
        },
    })
}

fn limits(broker: &Broker) -> Limits {
    Limits {
        memory_bytes: broker.live_config().state_memory_bytes,
        hash_key: broker.rng.lock().random(),
    }
}

fn not_now(why: impl ToString) -> Refusal {
    Refusal::NotNow(why.to_string())
}
