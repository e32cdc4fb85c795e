//! Properties that hold for any sequence of commands: snapshots, deltas and determinism.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::record::tests::any_services;
use crate::version::{Level, OTTLA_VERSION};

const NAMES: [&str; 6] = ["a", "b.c", "b_c", "d", "e.f.g", "bad name"];

pub(crate) fn any_command() -> impl Strategy<Value = Command> {
    let name = || prop::sample::select(&NAMES[..]).prop_map(Arc::<str>::from);
    let key = || prop::sample::select(&["k1", "k2", "k3"][..]).prop_map(Arc::<str>::from);
    let value = || prop::sample::select(&["", "x", "x,y", "z"][..]).prop_map(Arc::<str>::from);
    let new_topic = (name(), -1i32..5, -1i16..4, vec((key(), value()), 0..3)).prop_map(
        |(name, partitions, replication_factor, configs)| NewTopic {
            name,
            partitions,
            replication_factor,
            assignments: Vec::new(),
            configs: configs.into_iter().collect(),
        },
    );
    let resource = prop_oneof![
        name().prop_map(ConfigResource::Topic),
        (0i32..4).prop_map(|id| ConfigResource::Broker(BrokerId(id))),
        Just(ConfigResource::BrokerDefault),
        name().prop_map(ConfigResource::Group),
    ];
    let op = prop_oneof![
        value().prop_map(ConfigOp::Set),
        Just(ConfigOp::Delete),
        (value(), value()).prop_map(|(element, default)| ConfigOp::Append {
            elements: vec![element],
            default
        }),
        (value(), value()).prop_map(|(element, default)| ConfigOp::Subtract {
            elements: vec![element],
            default
        }),
    ];
    let change = prop_oneof![
        vec((key(), value()), 0..3).prop_map(ConfigChange::Replace),
        vec((key(), op), 0..3).prop_map(ConfigChange::Incremental),
    ];
    let alteration =
        (resource, change).prop_map(|(resource, change)| ConfigAlteration { resource, change });
    prop_oneof![
        3 => (0i32..4, 0u128..4).prop_map(|(id, incarnation)| {
            Command::RegisterBroker(registration(id, incarnation))
        }),
        1 => (0i32..4).prop_map(|id| Command::UnregisterBroker { broker_id: BrokerId(id) }),
        4 => vec(new_topic, 1..3).prop_map(create),
        2 => vec(name().prop_map(TopicRef::Name), 1..3)
            .prop_map(|topics| Command::DeleteTopics { topics }),
        2 => vec(name().prop_map(TopicRef::Name), 1..3)
            .prop_map(|topics| Command::HideTopics { topics, retention_ms: 1 }),
        2 => name().prop_map(|name| {
            Command::UndeleteTopic { name, topic_id: None, validate_only: false }
        }),
        2 => (name(), 0i32..8).prop_map(|(name, count)| Command::CreatePartitions {
            topics: vec![MorePartitions { name, count, assignments: None }],
            validate_only: false,
        }),
        3 => vec(alteration, 1..3).prop_map(|resources| Command::AlterConfigs {
            resources,
            validate_only: false,
        }),
        1 => (0i32..4, 0i64..20).prop_map(|(id, epoch)| Command::AllocateProducerIds {
            broker_id: BrokerId(id),
            broker_epoch: BrokerEpoch(epoch),
        }),
        3 => (0i32..4, 3i64..8, any_services()).prop_map(|(id, epoch, services)| {
            let broker_epoch = BrokerEpoch(epoch);
            Command::ReportServices { broker_id: BrokerId(id), broker_epoch, services }
        }),
        1 => (7i16..34).prop_map(|level| Command::UpdateFeatures {
            updates: vec![FeatureUpdate {
                name: Arc::from("metadata.version"),
                level,
                mode: FeatureUpdateMode::UnsafeDowngrade,
            }],
            validate_only: false,
        }),
    ]
}

proptest! {
    /// An image built from a snapshot and the later records equals the image built from all
    /// records. After every command, `Cluster::run` also checks that the delta lists every
    /// difference and that the image's invariants hold.
    #[test]
    fn a_snapshot_and_the_records_after_it_make_the_same_image(
        commands in vec(any_command(), 1..40),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut cluster = Cluster::new();
        let cut = cut.index(commands.len());
        let mut restored = None;
        for (position, command) in commands.iter().enumerate() {
            if position == cut {
                let snapshot = crate::record::encode_batch(&cluster.image.snapshot());
                let records = crate::record::decode_batch(&snapshot).unwrap();
                let (applied, term) = (cluster.image.applied, cluster.image.term);
                restored = Some(MetadataImage::from_snapshot(&records, applied, term));
                prop_assert_eq!(restored.as_ref(), Some(&cluster.image));
            }
            let (records, _) = cluster.run(command);
            if let Some(restored) = &mut restored {
                records.iter().for_each(|record| restored.apply(record));
                restored.applied = cluster.image.applied;
            }
        }
        prop_assert_eq!(restored, Some(cluster.image));
    }

    /// A single delta over many commands still lists every difference between the first and last
    /// image.
    #[test]
    fn a_delta_over_many_entries_names_every_difference(commands in vec(any_command(), 1..30)) {
        let mut cluster = Cluster::with_brokers(2);
        let before = cluster.image.clone();
        let mut delta = MetadataDelta::default();
        let mut image = before.clone();
        for command in &commands {
            for record in cluster.run(command).0 {
                delta.replay(&mut image, &record);
            }
        }
        let exact = MetadataDelta::between(&before, &image);
        prop_assert!(delta.covers(&exact), "{:?} misses some of {:?}", delta, exact);
        // Deleted topics exist only in the old image, and created topics only in the new one.
        for id in delta.topics_deleted.keys() {
            prop_assert!(before.topics.by_id(*id).is_some() && image.topics.by_id(*id).is_none());
        }
        for id in &delta.topics_created {
            prop_assert!(before.topics.by_id(*id).is_none() && image.topics.by_id(*id).is_some());
        }
    }

    /// The controller would reject a decision with a newer record, so the command would fail during
    /// an upgrade.
    #[test]
    fn before_finalising_no_command_needs_a_newer_record(commands in vec(any_command(), 1..30)) {
        let mut cluster = Cluster::with_brokers(3);
        let name = Arc::from(OTTLA_VERSION);
        cluster.image.apply(&MetadataRecord::Feature { name, level: Level::BASE.0, epoch: 9 });
        for command in commands.iter().filter(|command| command.level() == Level::BASE) {
            for record in cluster.run(command).0.iter().chain(&cluster.image.snapshot()) {
                prop_assert_eq!(record.level(), Level::BASE, "{:?}", record);
            }
        }
    }

    #[test]
    fn equal_seeds_decide_equally(commands in vec(any_command(), 1..20)) {
        let (mut one, mut two) = (Cluster::with_brokers(3), Cluster::with_brokers(3));
        for command in &commands {
            prop_assert_eq!(one.run(command), two.run(command));
        }
        prop_assert_eq!(one.image, two.image);
    }
}
