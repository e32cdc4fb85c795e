//! Tests of topics that are created on the tiers of lost ones.

use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::tiering::{AttachedTier, Attachment};

use super::*;

fn request(name: &str, last_epoch: LeaderEpoch) -> AttachTopic {
    let tier = AttachedTier {
        version: 8,
        root: Some("root".to_owned()),
        start: Offset(3),
        end: Offset(10),
        last_epoch: Some(LeaderEpoch(2)),
        ..AttachedTier::default()
    };
    AttachTopic {
        topic: NewTopic {
            partitions: 1,
            replication_factor: 2,
            configs: [(MIRROR_OF.into(), "restore:x".into())].into(),
            ..topic(name)
        },
        attachment: Attachment {
            topic_id: TopicId(Uuid::from_u128(77)),
            last_epoch,
            tiers: vec![tier],
        },
        validate_only: false,
    }
}

fn attach(cluster: &mut Cluster, request: AttachTopic) -> Result<TopicId, String> {
    let is_dry_run = request.validate_only;
    let command = Command::AttachTopic(Box::new(request));
    let (records, CommandReply::TopicsCreated(mut results)) = cluster.run(&command) else {
        panic!("the reply is of another command");
    };
    let result = results.remove(0).1;
    assert_eq!(records.is_empty(), is_dry_run || result.is_err());
    result.map(|it| it.topic_id).map_err(|it| it.to_string())
}

#[test]
fn an_attached_topic_has_the_lost_id_its_tier_and_a_later_epoch_of_a_mirror() {
    let released = LeaderEpoch::FIRST_OF_MIRROR.of_other_kind().unwrap();
    for last in [LeaderEpoch(-1), LeaderEpoch::FIRST_OF_MIRROR, released] {
        let mut cluster = Cluster::with_brokers(3);
        let request = request("a", last);
        let dry_run = AttachTopic {
            validate_only: true,
            ..request.clone()
        };
        let id = attach(&mut cluster, dry_run).unwrap();
        assert_eq!(id, request.attachment.topic_id);
        assert_eq!(attach(&mut cluster, request.clone()), Ok(id));
        let partition = cluster.image.topics.partition(id, 0).unwrap();
        assert!(partition.leader_epoch.is_of_mirror() && partition.leader_epoch > last);
        let tier = partition.tier.as_ref().unwrap();
        assert_eq!((tier.start, tier.covered_to()), (Offset(3), Offset(10)));
        assert_eq!(tier.index.version, 8);
    }
}

#[test]
fn objects_that_a_topic_uses_and_malformed_requests_are_refused() {
    let mut cluster = Cluster::with_brokers(3);
    let mut ordinary = request("a", LeaderEpoch(0));
    ordinary.topic.configs.clear();
    let mut short = request("a", LeaderEpoch(0));
    short.topic.partitions = 2;
    for bad in [ordinary, short, request("a", LeaderEpoch(i32::MAX))] {
        attach(&mut cluster, bad).unwrap_err();
    }
    attach(&mut cluster, request("a", LeaderEpoch(0))).unwrap();
    let refusal = attach(&mut cluster, request("b", LeaderEpoch(0))).unwrap_err();
    assert!(refusal.contains("uses them"), "{refusal}");
}
