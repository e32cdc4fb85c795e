//! Tests of the feature level: its initial value, when it may be raised, and which records it keeps
//! out of the log.

use ottla_storage::disk::memory::Crash;
use ottla_storage::disk::write_file_atomically;

use super::cluster::Bus;
use super::*;
use crate::decide::bootstrap_at;
use crate::raft::versions::snapshot_records;
use crate::version::{Level, OTTLA_VERSION, Version};

/// Announces every node's version to every other running node. The nodes in `old` announce none.
pub(super) fn announce(bus: &mut Bus, old: &[usize]) {
    for node in 0..bus.nodes.len() {
        if bus.nodes[node].controller.is_none() {
            continue;
        }
        let version = match old.contains(&node) {
            true => Version::unannounced(),
            false => Version::current(),
        };
        for other in bus.nodes.iter_mut().filter_map(|n| n.controller.as_mut()) {
            other.note_version(BrokerId(node as i32), version.clone());
        }
    }
}

fn update(level: Level, mode: FeatureUpdateMode) -> Command {
    Command::UpdateFeatures {
        updates: vec![FeatureUpdate {
            name: Arc::from(OTTLA_VERSION),
            level: level.0,
            mode,
        }],
        validate_only: false,
    }
}

/// Tries to finalise the newest level; returns the node that prevents it.
pub(super) fn finalize(bus: &mut Bus) -> Option<usize> {
    match bus.run(&update(Level::NEWEST, FeatureUpdateMode::Upgrade)) {
        CommandReply::FeaturesUpdated(Ok(())) => None,
        CommandReply::FeaturesUpdated(Err(UpdateFeaturesError::UnsupportedByBroker {
            broker,
            ..
        })) => Some(broker.0 as usize),
        other => panic!("{other:?}"),
    }
}

/// Returns three controllers without brokers, bootstrapped at level 0, and one of the followers.
fn mixed_cluster() -> (Bus, usize) {
    let mut bus = Bus::new(1, 3);
    announce(&mut bus, &[0, 1, 2]);
    bus.wait_for_leader();
    bus.run_ms(500);
    let image = bus.settle();
    assert!(!image.cluster_id.is_empty());
    assert_eq!(Level::of(&image), Level::BASE);
    let follower = (bus.wait_for_leader() + 1) % 3;
    (bus, follower)
}

fn feature(level: Level) -> MetadataRecord {
    MetadataRecord::Feature {
        name: Arc::from(OTTLA_VERSION),
        level: level.0,
        epoch: 9,
    }
}

fn disk_at(level: Level) -> MemoryDisk {
    let mut records = bootstrap_at(&Arc::from("cluster"), Level::BASE);
    records.push(feature(level));
    let disk = MemoryDisk::new();
    disk.create_dir("ottla-metadata").unwrap();
    for (name, bytes) in metadata_files(BrokerId(0), &records).unwrap() {
        write_file_atomically(&disk, &format!("ottla-metadata/{name}"), &bytes).unwrap();
    }
    disk
}

#[test]
fn a_new_cluster_starts_at_the_highest_level_that_all_its_nodes_support() {
    let alone = Alone::open(&MemoryDisk::new(), 1).unwrap();
    assert_eq!(Level::of(&alone.controller.image()), Level::NEWEST);
    let founded_with = |old: &[usize]| {
        let mut bus = Bus::new(1, 3);
        announce(&mut bus, old);
        bus.run(&Command::RegisterBroker(registration(0, 1)));
        (Level::of(&bus.settle()), bus.wait_for_leader())
    };
    let (level, leader) = founded_with(&[]);
    assert_eq!(level, Level::NEWEST);
    assert_eq!(founded_with(&[(leader + 1) % 3]), (Level::BASE, leader));
}

#[test]
fn a_controller_that_went_back_to_the_old_binary_prevents_finalising() {
    let (mut bus, follower) = mixed_cluster();
    announce(&mut bus, &[]);
    announce(&mut bus, &[follower]);
    assert_eq!(finalize(&mut bus), Some(follower));
    assert_eq!(Level::of(&bus.settle()), Level::BASE);
    announce(&mut bus, &[]);
    assert_eq!(finalize(&mut bus), None);
    assert_eq!(Level::of(&bus.settle()), Level::NEWEST);
}

#[test]
fn a_voter_that_is_down_prevents_finalising_whatever_it_ran_before() {
    let (mut bus, follower) = mixed_cluster();
    announce(&mut bus, &[]);
    bus.stop(follower, Crash::Process);
    bus.run_ms(3_000);
    announce(&mut bus, &[]);
    assert_eq!(finalize(&mut bus), Some(follower), "it is silent");
    bus.start(follower);
    announce(&mut bus, &[]);
    bus.stop(follower, Crash::Process);
    let leader = bus.wait_for_leader();
    let leader = bus.nodes[leader].controller.as_mut().unwrap();
    leader.expire_version(BrokerId(follower as i32));
    assert_eq!(finalize(&mut bus), Some(follower), "its process has ended");
}

#[test]
fn a_broker_that_is_down_prevents_finalising_until_it_is_unregistered() {
    let (mut bus, _) = mixed_cluster();
    bus.run(&Command::RegisterBroker(registration(7, 1)));
    announce(&mut bus, &[]);
    assert_eq!(finalize(&mut bus), Some(7));
    let broker_id = BrokerId(7);
    bus.run(&Command::UnregisterBroker { broker_id });
    announce(&mut bus, &[]);
    assert_eq!(finalize(&mut bus), None);
}

#[test]
fn an_existing_single_node_keeps_its_level_until_it_is_raised_and_never_lowers_it() {
    let mut alone = Alone::open(&disk_at(Level::BASE), 1).unwrap();
    alone.register(1).unwrap();
    assert_eq!(Level::of(&alone.controller.image()), Level::BASE);
    let raised = alone.run(update(Level::NEWEST, FeatureUpdateMode::Upgrade));
    assert_eq!(raised.unwrap(), CommandReply::FeaturesUpdated(Ok(())));
    for mode in [
        FeatureUpdateMode::Upgrade,
        FeatureUpdateMode::SafeDowngrade,
        FeatureUpdateMode::UnsafeDowngrade,
    ] {
        let refused = UpdateFeaturesError::CannotBeLowered {
            name: Arc::from(OTTLA_VERSION),
            current: Level::NEWEST.0,
        };
        let lowered = alone.run(update(Level::BASE, mode)).unwrap();
        assert_eq!(lowered, CommandReply::FeaturesUpdated(Err(refused)));
    }
    assert_eq!(Level::of(&alone.controller.image()), Level::NEWEST);
}

#[test]
fn nothing_above_the_finalised_level_is_proposed_forwarded_or_put_into_a_snapshot() {
    let mut alone = Alone::open(&disk_at(Level::BASE), 1).unwrap();
    alone.register(1).unwrap();
    alone.create("a").unwrap();
    let mut image = (*alone.controller.image()).clone();
    let newer = [MetadataRecord::UnsafeElection {
        topic_id: image.topics.by_name("a").unwrap().id,
        partition: 0,
        election: crate::record::UnsafeElection {
            leader_epoch: LeaderEpoch(0),
            is_unclean: true,
        },
    }];
    let needed = Level::HISTORY;
    let proposed = alone.controller.propose(&newer, 0);
    assert_eq!(proposed, Err(Refusal::NotFinalized { needed }));

    let before = image.snapshot();
    image.apply(&newer[0]);
    assert_ne!(image.snapshot(), before);
    assert_eq!(snapshot_records(&image), before);

    let local = Command::HandOver;
    assert!(alone.controller.check_forwarding(&local).is_err());
    assert_eq!(alone.controller.check_forwarding(&create("b")), Ok(()));

    // The record may be proposed after the new level even before that level is committed.
    alone.controller.propose(&[feature(needed)], 0).unwrap();
    alone.controller.propose(&newer, 0).unwrap();
    alone.poll().unwrap();
    assert!(snapshot_records(&alone.controller.image()).contains(&newer[0]));
}

#[test]
fn a_node_that_lacks_the_finalised_level_stops_and_says_what_to_do() {
    let future = Level(Level::NEWEST.0 + 1);
    let error = Alone::open(&disk_at(future), 1).err().unwrap().to_string();
    let expected = format!("finalised ottla.version {future}");
    assert!(error.contains(&expected) && error.contains("newer release"));
    // A node that is running when the level is raised stops with the same error.
    let mut alone = Alone::open(&MemoryDisk::new(), 1).unwrap();
    alone.controller.propose(&[feature(future)], 0).unwrap();
    assert_eq!(alone.poll().unwrap_err().to_string(), error);
}
