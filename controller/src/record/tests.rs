//! Tests of the record encoding: round trips of arbitrary records, and hostile input.

use ottla_protocol::types::Offset;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::codec::RecordError;
use super::*;
use crate::services::ServiceState;
use crate::tier::TierIndex;

pub(crate) fn any_record() -> impl Strategy<Value = MetadataRecord> {
    prop_oneof![
        name().prop_map(|cluster_id| MetadataRecord::Cluster { cluster_id }),
        (name(), any::<i16>(), any::<i64>())
            .prop_map(|(name, level, epoch)| MetadataRecord::Feature { name, level, epoch }),
        any_registration().prop_map(MetadataRecord::BrokerRegistration),
        broker().prop_map(|broker_id| MetadataRecord::BrokerUnregistered { broker_id }),
        broker().prop_map(|broker_id| MetadataRecord::LeaderEpochsBumped { broker_id }),
        (broker(), any::<bool>())
            .prop_map(|(broker_id, fenced)| MetadataRecord::BrokerFencing { broker_id, fenced }),
        (topic_id(), name()).prop_map(|(topic_id, name)| MetadataRecord::Topic { topic_id, name }),
        topic_id().prop_map(|topic_id| MetadataRecord::RemoveTopic { topic_id }),
        any_partition().prop_map(MetadataRecord::Partition),
        (topic_id(), 0i32..).prop_map(|(topic_id, partition)| MetadataRecord::LimitedMove {
            topic_id,
            partition
        }),
        (topic_id(), 0i32.., any_tier()).prop_map(|(topic_id, partition, state)| {
            MetadataRecord::Tier {
                topic_id,
                partition,
                state,
            }
        }),
        (topic_id(), 0i32.., any::<i32>(), any::<i64>()).prop_map(
            |(topic_id, partition, epoch, before)| MetadataRecord::DeletedRecords {
                topic_id,
                partition,
                deleted: DeletedRecords {
                    leader_epoch: LeaderEpoch(epoch),
                    before: Offset(before),
                },
            }
        ),
        (broker(), any_services()).prop_map(|(broker_id, services)| MetadataRecord::Services {
            broker_id,
            services
        }),
        (broker(), any_node_state())
            .prop_map(|(node_id, state)| MetadataRecord::Node { node_id, state }),
        (topic_id(), option::of(any_deletion()))
            .prop_map(|(topic_id, deletion)| MetadataRecord::TopicDeletion { topic_id, deletion }),
        any_partition().prop_map(|p| MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id: p.topic_id,
            partition: p.partition,
            isr: p.isr,
            elr: p.elr,
            leader: p.leader,
            leader_epoch: p.leader_epoch,
            partition_epoch: p.partition_epoch,
        })),
        (resource(), name(), option::of(name())).prop_map(|(resource, name, value)| {
            MetadataRecord::Config {
                resource,
                name,
                value,
            }
        }),
        any::<i64>().prop_map(|id| MetadataRecord::ProducerIds {
            next_producer_id: ProducerId(id)
        }),
    ]
}

fn any_tier() -> impl Strategy<Value = TierState> {
    let numbers = any::<([u64; 4], [i64; 5], Option<i32>)>();
    (numbers, option::of(name())).prop_map(|((unsigned, signed, epoch), root)| TierState {
        start: Offset(signed[0]),
        index: TierIndex {
            version: unsigned[0],
            root,
            end: Offset(signed[1]),
            last_epoch: epoch.map(LeaderEpoch),
            size_bytes: unsigned[1],
            objects: unsigned[2],
            oldest_ms: signed[2],
            oldest_bytes: unsigned[3],
            dropped_to: Offset(signed[3]),
            swept_to: Offset(signed[4]),
        },
    })
}

pub(crate) fn any_services() -> impl Strategy<Value = BrokerServices> {
    let states = vec![ServiceState::Off, ServiceState::On, ServiceState::Failing];
    let states = vec(prop::sample::select(states), 3);
    (states, option::of(name()), option::of(name())).prop_map(
        |(states, archive_topics, archive_excluded)| BrokerServices {
            archive: states[0],
            tables: states[1],
            tier: states[2],
            archive_topics,
            archive_excluded,
        },
    )
}

fn any_deletion() -> impl Strategy<Value = Deletion> {
    (name(), any::<i64>(), any::<i64>()).prop_map(|(name, deleted_ms, purge_ms)| Deletion {
        name,
        deleted_ms,
        purge_ms,
    })
}

fn any_node_state() -> impl Strategy<Value = NodeState> {
    let dirs = option::of(vec(any::<u128>().prop_map(Uuid::from_u128), 0..3));
    let address = (name(), any::<u16>()).prop_map(|(host, port)| ControllerAddress { host, port });
    (
        any::<(Option<bool>, [bool; 3])>(),
        dirs,
        option::of(address),
    )
        .prop_map(
            |((votes, flags), decommissioned_dirs, controller_address)| NodeState {
                votes,
                is_drained: flags[0],
                is_cordoned: flags[1],
                is_decommissioning: flags[2],
                decommissioned_dirs,
                controller_address,
            },
        )
}

fn name() -> impl Strategy<Value = Arc<str>> {
    "\\PC{0,12}".prop_map(Arc::from)
}

fn broker() -> impl Strategy<Value = BrokerId> {
    any::<i32>().prop_map(BrokerId)
}

fn topic_id() -> impl Strategy<Value = TopicId> {
    any::<u128>().prop_map(|id| TopicId(Uuid::from_u128(id)))
}

fn resource() -> impl Strategy<Value = ConfigResource> {
    prop_oneof![
        name().prop_map(ConfigResource::Topic),
        broker().prop_map(ConfigResource::Broker),
        Just(ConfigResource::BrokerDefault),
        name().prop_map(ConfigResource::Group),
    ]
}

fn any_partition() -> impl Strategy<Value = PartitionRecord> {
    let brokers = || vec(broker(), 0..4);
    (
        topic_id(),
        0i32..,
        brokers(),
        (brokers(), brokers(), brokers(), brokers()),
        broker(),
        any::<i32>(),
        any::<i32>(),
    )
        .prop_map(
            |(topic_id, partition, replicas, sets, leader, leader_epoch, partition_epoch)| {
                let (isr, elr, adding, removing) = sets;
                PartitionRecord {
                    topic_id,
                    partition,
                    replicas,
                    isr,
                    elr,
                    adding,
                    removing,
                    leader,
                    leader_epoch: LeaderEpoch(leader_epoch),
                    partition_epoch: PartitionEpoch(partition_epoch),
                }
            },
        )
}

fn any_registration() -> impl Strategy<Value = BrokerRegistrationRecord> {
    let endpoint = (name(), name(), any::<u16>(), any::<i16>()).prop_map(
        |(listener, host, port, security_protocol)| BrokerEndpoint {
            listener,
            host,
            port,
            security_protocol,
        },
    );
    let feature = (name(), any::<i16>(), any::<i16>()).prop_map(|(name, min, max)| FeatureRange {
        name,
        min,
        max,
    });
    let uuid = || any::<u128>().prop_map(Uuid::from_u128);
    (
        (broker(), any::<i64>(), uuid()),
        vec(endpoint, 0..3),
        vec(feature, 0..3),
        option::of(name()),
        vec(uuid(), 0..3),
        any::<bool>(),
    )
        .prop_map(|(ids, endpoints, features, rack, log_dirs, fenced)| {
            BrokerRegistrationRecord {
                broker_id: ids.0,
                broker_epoch: BrokerEpoch(ids.1),
                incarnation_id: ids.2,
                endpoints,
                features,
                rack,
                log_dirs,
                fenced,
            }
        })
}

proptest! {
    #[test]
    fn records_survive_encoding_and_decoding(records in vec(any_record(), 0..8)) {
        prop_assert_eq!(decode_batch(&encode_batch(&records)), Ok(records));
    }

    #[test]
    fn a_batch_cut_anywhere_is_an_error(records in vec(any_record(), 1..4), cut in any::<usize>()) {
        let bytes = encode_batch(&records);
        prop_assert!(decode_batch(&bytes[..cut % bytes.len()]).is_err());
    }

    #[test]
    fn damaged_batches_are_decoded_or_refused_but_never_panic(
        records in vec(any_record(), 1..4),
        at in any::<usize>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode_batch(&records);
        let at = at % bytes.len();
        bytes[at] = byte;
        // If the damaged bytes still decode, the result must survive a round trip.
        if let Ok(decoded) = decode_batch(&bytes) {
            prop_assert_eq!(decode_batch(&encode_batch(&decoded)), Ok(decoded));
        }
    }

    #[test]
    fn noise_never_panics(bytes in vec(any::<u8>(), 0..64)) {
        let _ = decode_batch(&bytes);
    }
}

#[test]
fn counts_beyond_the_bytes_at_hand_are_refused_before_anything_is_allocated() {
    // Format, then a count of 2^60 records.
    let bytes = [1, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10];
    assert_eq!(decode_batch(&bytes), Err(RecordError::Truncated));
    // A varint that never ends, and one with too many bits.
    assert_eq!(
        decode_batch(&[&[1][..], &[0xff; 12]].concat()),
        Err(RecordError::InvalidValue("varint"))
    );
}

#[test]
fn records_of_a_later_release_are_named() {
    let record = MetadataRecord::BrokerUnregistered {
        broker_id: BrokerId(1),
    };
    let bytes = encode_batch(&[record]);
    let changed = |at: usize, to: u8| {
        let mut bytes = bytes.clone();
        bytes[at] = to;
        decode_batch(&bytes)
    };
    assert_eq!(changed(0, 2), Err(RecordError::UnknownFormat(2)));
    assert_eq!(
        changed(3, 9),
        Err(RecordError::UnknownRecord {
            record_type: 4,
            version: 9
        })
    );
    assert_eq!(
        changed(4, 99),
        Err(RecordError::UnknownRecord {
            record_type: 99,
            version: 1
        })
    );
}
