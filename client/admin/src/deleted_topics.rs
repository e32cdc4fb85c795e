//! Lists, purges and undeletes the hidden topics of an Ottla cluster, which were deleted and are
//! still kept.

use bytes::Bytes;
use ottla_client::cluster::{Cluster, accepted};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::topics::{self, create_all, new_topic};
use ottla_controller::image::PartitionImage;
use ottla_controller::record::Deletion;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::delete_topics_request::DeleteTopicState;
use ottla_protocol::private_tags::{HIDDEN_TOPICS_TAG, PURGE_TAG, UNDELETE_TAG};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::TopicId;

pub type Hidden = (TopicId, Vec<PartitionImage>, Deletion);

/// Returns `None` if the broker does not know of such topics, or does not tell this user.
pub fn read(cluster: &mut Cluster) -> Outcome<Option<Vec<Hidden>>> {
    let request = api::DescribeClusterRequest::default()
        .with_unknown_tagged_field(HIDDEN_TOPICS_TAG, Bytes::new());
    let response = cluster.on_controller(|_| request)?;
    let json = response.unknown_tagged_fields.get(&HIDDEN_TOPICS_TAG);
    Ok(json.and_then(|json| serde_json::from_slice(json).ok()))
}

/// Like [`read`], but fails if the broker does not list the topics.
pub fn kept(cluster: &mut Cluster) -> Outcome<Vec<Hidden>> {
    read(cluster)?.ok_or_else(|| {
        not_kept("the broker does not list deleted topics".to_owned())
            .why("it is not a current Ottla broker, or you lack DESCRIBE on the cluster")
    })
}

pub fn not_kept(what: String) -> Error {
    Error::new(Reason::NoDeletedTopic, ErrorKind::NotFound, what)
}

/// Brings a topic back, and returns its partitions. `wanted` chooses among several of that name.
pub fn undelete(
    cluster: &mut Cluster,
    name: &str,
    wanted: Option<TopicId>,
    dry_run: bool,
) -> Outcome<Vec<PartitionImage>> {
    let is_meant = |(id, _, deletion): &Hidden| {
        *deletion.name == *name && wanted.is_none_or(|wanted| wanted == *id)
    };
    let Some((_, partitions, _)) = kept(cluster)?.into_iter().find(is_meant) else {
        let with_id = wanted.map(|id| format!(" with the id {id}"));
        let with_id = with_id.unwrap_or_default();
        return Err(
            not_kept(format!("no deleted topic \"{name}\"{with_id} is kept")).hint(
                "`ottla topic deleted` lists those that ottla.deleted.topics.retention.ms keeps",
            ),
        );
    };
    // A broker that ignored the tag would refuse a topic without partitions.
    let id = Bytes::copy_from_slice(wanted.unwrap_or(TopicId::ZERO).0.as_bytes());
    let topic = new_topic(name, 0, -1, &[]).with_unknown_tagged_field(UNDELETE_TAG, id);
    for result in create_all(cluster, vec![topic], dry_run)?.topics {
        let message = result.error_message.as_ref();
        topics::accepted("undeleting", name, result.error_code, message).map_err(|fault| {
            match ErrorCode(result.error_code) {
                ErrorCode::TOPIC_ALREADY_EXISTS => fault.hint(
                    "stop its producers and consumers, copy what you need with `ottla topic \
                     copy`, and delete the topic that has the name now",
                ),
                ErrorCode::INVALID_REQUEST => {
                    fault.hint("add --id; `ottla topic deleted` lists the ids")
                }
                _ => fault,
            }
        })?;
    }
    Ok(partitions)
}

/// Removes a deleted topic for good.
pub fn purge(cluster: &mut Cluster, id: TopicId) -> Outcome {
    let request = api::DeleteTopicsRequest::default()
        .with_timeout_ms(cluster.timeout_ms())
        .with_topics(vec![DeleteTopicState::default().with_topic_id(id.0)])
        .with_unknown_tagged_field(PURGE_TAG, Bytes::from_static(&[1]));
    for result in cluster.on_controller(|_| request)?.responses {
        accepted("purging the topic", result.error_code, result.error_message)?;
    }
    Ok(())
}

/// Brings back the registry's topic that was deleted first, and removes those that clients have
/// created in its place. They have no schemas, because the registry has not written since.
pub fn undelete_schemas(cluster: &mut Cluster) -> Outcome {
    let mut hidden = kept(cluster)?;
    hidden.retain(|(.., deletion)| *deletion.name == *SCHEMAS_TOPIC);
    hidden.sort_by_key(|(.., deletion)| deletion.deleted_ms);
    let Some(((first, ..), later)) = hidden.split_first() else {
        return Ok(());
    };
    for (id, ..) in later {
        purge(cluster, *id)?;
    }
    match undelete(cluster, SCHEMAS_TOPIC, Some(*first), false) {
        Err(error) if error.code == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {
            // Another broker may have undeleted the topic just now, so it must be empty.
            crate::own_topics::check_copy_to(cluster, SCHEMAS_TOPIC).map_err(|_| error)?;
            topics::purge_all(cluster, &[SCHEMAS_TOPIC.to_owned()])?;
            undelete(cluster, SCHEMAS_TOPIC, Some(*first), false).map(drop)
        }
        result => result.map(drop),
    }
}
