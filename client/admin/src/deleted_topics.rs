//! Lists and undeletes the hidden topics of an Ottla cluster, which were deleted and are still
//! kept.

use bytes::Bytes;
use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::topics::{self, create_all, new_topic};
use ottla_controller::image::PartitionImage;
use ottla_controller::record::Deletion;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::private_tags::{HIDDEN_TOPICS_TAG, UNDELETE_TAG};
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
