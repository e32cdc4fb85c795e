//! Creates and appends to the topic `_schemas`, and checks that its configuration is safe for
//! schemas. An existing topic is never altered.

use ottla_client::cluster::Cluster;
use ottla_client::error::Error as ClientError;
use ottla_client::topics;
use ottla_protocol::error::ErrorCode;

use crate::error::{Code, Error};
use crate::records::Encoded;
use crate::{MAX_SCHEMA_BYTES, TOPIC};

/// Twice the schema limit and some slack, because a schema is stored as a JSON string, in which
/// quotes and newlines take two bytes.
const MAX_MESSAGE_BYTES: usize = 2 * MAX_SCHEMA_BYTES + (1 << 20);

pub(crate) enum Failure {
    /// Nothing was stored, and a retry would fail in the same way.
    Refused(Error),
    /// Nothing was stored, and a retry may succeed.
    Retriable(String),
    /// The batch may or may not be in the log.
    Unknown(String),
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        match error.code {
            Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE) => {
                let message = format!(
                    "The record is too large for topic {TOPIC}; raise the topic's \
                         max.message.bytes"
                );
                Failure::Refused(Error::new(Code::TOO_LARGE, message))
            }
            // The topic is a read-only mirror. Do not use status 500, which clients would retry.
            Some(ErrorCode::POLICY_VIOLATION) => {
                let message = format!("The registry is in read-only mode: {}", error.summary());
                Failure::Refused(Error::new(Code::NOT_PERMITTED, message))
            }
            Some(code) if !code.retriable() => refused(&error.summary()),
            _ => Failure::Retriable(error.summary()),
        }
    }
}

fn refused(why: &str) -> Failure {
    Failure::Refused(Error::new(
        Code::STORE,
        format!("Topic {TOPIC} cannot be written: {why}"),
    ))
}

pub(crate) fn deleted() -> Failure {
    let message = format!(
        "Topic {TOPIC} was deleted, and records may still carry its ids; `ottla topic undelete \
         {TOPIC}` brings it back, and `ottla cluster health` says more"
    );
    Failure::Refused(Error::new(Code::NOT_PERMITTED, message))
}

pub(crate) fn create(cluster: &mut Cluster, replication_factor: i16) -> Result<(), Failure> {
    let configs = [
        ("cleanup.policy", "compact"),
        ("max.message.bytes", &MAX_MESSAGE_BYTES.to_string()),
        // A lost id would be assigned to another schema while records still carry it.
        ("unclean.leader.election.enable", "false"),
        ("ottla.durability", "commit"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let mut create = |configs| {
        let topic = topics::new_topic(TOPIC, 1, replication_factor, configs);
        topics::create(cluster, topic, false)
    };
    let created = create(&configs).or_else(|error| match error.code {
        // With ottla.strict.requests, a broker takes only Kafka's keys.
        Some(ErrorCode::INVALID_CONFIG) => create(&configs[..configs.len() - 1]),
        _ => Err(error),
    });
    match created {
        Err(error) if error.code != Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Appends the batch at offset `end`. Returns false if the log does not end there.
pub(crate) fn append(cluster: &mut Cluster, end: i64, batch: &[Encoded]) -> Result<bool, Failure> {
    let topics = cluster.existing_topics(&[TOPIC.to_owned()])?;
    if let Some(count @ 2..) = topics.first().map(|topic| topic.partitions.len()) {
        return Err(refused(&format!(
            "it has {count} partitions; save its records with `ottla topic copy`, purge it, and \
             copy them back"
        )));
    }
    let policy = cluster.topic_config(TOPIC, "cleanup.policy");
    let policy = policy
        .ok_or_else(|| Failure::Retriable("its cleanup.policy could not be read".to_owned()))?;
    if policy.trim() != "compact" {
        let why =
            format!("cleanup.policy={policy} lets schemas expire; set cleanup.policy=compact");
        return Err(refused(&why));
    }
    cluster
        .append_at(TOPIC, 0, end, batch)
        .map_err(|error| match error.into() {
            Failure::Retriable(why) => Failure::Unknown(why),
            failure => failure,
        })
}
