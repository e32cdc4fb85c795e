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
    assert_eq!(before.truncation, None);

    configure(&mut cluster, &format!("{MIRROR_OF}={}", frozen_mark("l")));
    let after = truncate(&mut cluster);
    assert_eq!(after.leader_epoch, before.leader_epoch.successor());
    assert_eq!(after.truncation.map(|it| it.offset), Some(Offset(6)));
    assert!(!commit(&mut cluster, 2, 10));
    assert!(commit(&mut cluster, 2, 6));
    assert!(!commit(&mut cluster, 3, 5));
    assert!(commit(&mut cluster, 3, 8));
}
