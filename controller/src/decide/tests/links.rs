//! Tests of the own settings of copies, and of the truncations of a failback.

use ottla_protocol::link::{BY_LINK, OWN_KEYS, STORED_PREFIX, TRUNCATE_PREFIX, frozen_mark};
use ottla_protocol::mirror::MIRROR_OF;

use super::*;
use crate::tier::{TierChange, TierIndex};
use crate::version::{Level, OTTLA_VERSION};

/// Sets keys. A key without `=` is reset.
fn change(cluster: &mut Cluster, resource: ConfigResource, pairs: &str) {
    let ops = pairs.split(' ').map(|pair| match pair.split_once('=') {
        Some((key, value)) => (Arc::from(key), ConfigOp::Set(value.into())),
        None => (Arc::from(pair), ConfigOp::Delete),
    });
    let change = ConfigChange::Incremental(ops.collect());
    cluster.alter(resource, change).1.unwrap();
}

fn configure(cluster: &mut Cluster, pairs: &str) {
    change(cluster, ConfigResource::Topic("a".into()), pairs);
}

#[test]
fn a_link_cannot_change_a_key_that_was_set_on_its_copy_until_it_is_reset() {
    let mut cluster = Cluster::with_brokers(3);
    cluster.create(topic("a")).unwrap();
    let copy = format!("{MIRROR_OF}=link:l:x {OWN_KEYS}= retention.ms=-1");
    configure(&mut cluster, &copy);
    configure(&mut cluster, "retention.ms=-1");
    let follow = format!("{BY_LINK} retention.ms=5 cleanup.policy=compact segment.ms=7");
    configure(&mut cluster, &follow);
    assert_eq!(cluster.config("a", OWN_KEYS), Some("retention.ms"));
    assert_eq!(cluster.config("a", "retention.ms"), Some("-1"));
    assert_eq!(cluster.config("a", "cleanup.policy"), None);
    assert_eq!(cluster.config("a", "segment.ms"), Some("7"));

    configure(&mut cluster, "retention.ms");
    configure(&mut cluster, &follow);
    assert_eq!(cluster.config("a", "retention.ms"), Some("5"));
    configure(&mut cluster, MIRROR_OF);
    configure(&mut cluster, "segment.ms=8");
    assert_eq!(cluster.config("a", OWN_KEYS), Some("segment.ms"));
    configure(&mut cluster, OWN_KEYS);
    assert_eq!(cluster.config("a", OWN_KEYS), None);
}

#[test]
fn a_truncation_needs_a_frozen_topic_and_lets_its_tier_end_earlier_once() {
    let mut cluster = Cluster::with_brokers(3);
    cluster.image.apply(&MetadataRecord::Feature {
        name: OTTLA_VERSION.into(),
        level: Level::FAILBACKS.0,
        epoch: 100,
    });
    let topic_id = cluster.create(topic("a")).unwrap().topic_id;
    let partition = |cluster: &Cluster| cluster.image.topics.partition(topic_id, 0).cloned();
    let commit = |cluster: &mut Cluster, version: u64, end: i64| {
        let index = TierIndex {
            version,
            end: Offset(end),
            ..TierIndex::default()
        };
        let command = Command::AlterTier(TierChange {
            topic_id,
            partition: 0,
            leader_epoch: partition(cluster).unwrap().leader_epoch,
            start: Offset::ZERO,
            index: Some((version - 1, index)),
        });
        !cluster.run(&command).0.is_empty()
    };
    let truncate = |cluster: &mut Cluster| {
        let link = ConfigResource::Group(format!("{STORED_PREFIX}l").into());
        change(cluster, link, &format!("{TRUNCATE_PREFIX}{topic_id}.0=6"));
        partition(cluster).unwrap()
    };
    assert!(commit(&mut cluster, 1, 10));
    configure(&mut cluster, &format!("{MIRROR_OF}=link:l:x"));
    let before = truncate(&mut cluster);
    assert_eq!(before.truncation(), None);

    configure(&mut cluster, &format!("{MIRROR_OF}={}", frozen_mark("l")));
    let after = truncate(&mut cluster);
    assert_eq!(after.leader_epoch, before.leader_epoch.successor());
    assert_eq!(after.truncation().map(|it| it.offset), Some(Offset(6)));
    assert!(!commit(&mut cluster, 2, 10));
    assert!(commit(&mut cluster, 2, 6));
    assert!(!commit(&mut cluster, 3, 5));
    assert!(commit(&mut cluster, 3, 8));
}

#[test]
fn a_truncation_replaces_one_at_a_lower_offset_only_if_all_replicas_are_in_the_isr() {
    let mut cluster = Cluster::with_brokers(3);
    cluster.image.apply(&MetadataRecord::Feature {
        name: OTTLA_VERSION.into(),
        level: Level::FAILBACKS.0,
        epoch: 100,
    });
    let replicated = NewTopic {
        replication_factor: 3,
        ..topic("a")
    };
    let topic_id = cluster.create(replicated).unwrap().topic_id;
    configure(&mut cluster, &format!("{MIRROR_OF}={}", frozen_mark("l")));
    let set_isr = |cluster: &mut Cluster, size: usize| {
        let p = cluster.image.topics.partition(topic_id, 0).unwrap();
        let change = PartitionChangeRecord {
            topic_id,
            partition: 0,
            isr: p.replicas[..size].to_vec(),
            elr: Vec::new(),
            leader: p.leader,
            leader_epoch: p.leader_epoch,
            partition_epoch: PartitionEpoch(p.partition_epoch.0 + 1),
        };
        cluster
            .image
            .apply(&MetadataRecord::PartitionChange(change));
    };
    // Returns whether the request is accepted, and the offset of the partition's truncation.
    let truncate = |cluster: &mut Cluster, offset: &str| {
        let link = ConfigResource::Group(format!("{STORED_PREFIX}l").into());
        let key: Arc<str> = format!("{TRUNCATE_PREFIX}{topic_id}.0").into();
        let ops = std::iter::once((key, ConfigOp::Set(offset.into())));
        let result = cluster
            .alter(link, ConfigChange::Incremental(ops.collect()))
            .1;
        let p = cluster.image.topics.partition(topic_id, 0).unwrap();
        (result.is_ok(), p.truncation().unwrap().offset.0)
    };
    set_isr(&mut cluster, 2);
    assert_eq!(truncate(&mut cluster, "6"), (true, 6));
    assert_eq!(truncate(&mut cluster, "6"), (true, 6));
    assert_eq!(truncate(&mut cluster, "3"), (true, 3));
    assert_eq!(truncate(&mut cluster, "7"), (false, 3));
    set_isr(&mut cluster, 3);
    assert_eq!(truncate(&mut cluster, "7"), (true, 7));
}

#[test]
fn a_new_address_gets_none_of_the_stored_credentials() {
    let mut cluster = Cluster::with_brokers(1);
    let link = ConfigResource::Group(format!("{STORED_PREFIX}l").into());
    let mut keys_after = |pairs: &str| {
        change(&mut cluster, link.clone(), pairs);
        let keys = cluster.image.configs.of(&link).keys();
        Vec::from_iter(keys.map(|key| &**key)).join(" ")
    };
    keys_after("from=a client.user=u client.password=p");
    assert_eq!(
        keys_after("round=1"),
        "client.password client.user from round"
    );
    assert_eq!(keys_after("from=b client.user=u"), "client.user from round");
}

#[test]
fn a_link_has_room_for_the_keys_of_thousands_of_topics() {
    let mut cluster = Cluster::with_brokers(1);
    let link = ConfigResource::Group(format!("{STORED_PREFIX}l").into());
    let keys = Vec::from_iter((0..5_000).map(|topic| format!("began.{topic}=0")));
    change(&mut cluster, link.clone(), &keys.join(" "));
    assert_eq!(cluster.image.configs.of(&link).len(), keys.len());
}
