//! Tests of the archive format: written data is read back unchanged, and any other data is
//! rejected.

use bytes::Bytes;
use ottla_archive::catalog::{Catalog, Cause, Part, arrange};
use ottla_archive::format::{
    Draft, Kind, Manifest, Name, PartitionOffsets, Piece, Seal, Topic, decode, decode_head,
};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::log::{AppendTimeMetadata, Span};
use ottla_store::Store;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use uuid::Uuid;

const OF: (TopicId, i32) = (TopicId(Uuid::from_u128(1)), 0);
const NOON_MS: i64 = 1_797_595_200_000;
const DAY_MS: i64 = 86_400_000;

/// Generates pieces of one record each, preceded by a compaction gap.
fn pieces() -> impl Strategy<Value = Vec<Piece>> {
    prop::collection::vec((0..3_i64, any::<Vec<u8>>(), any::<bool>()), 1..6).prop_map(|all| {
        let mut next = 0;
        let piece = |(gap, value, has_times): (i64, Vec<u8>, bool)| {
            let offsets = next..next + gap + 1;
            next = offsets.end;
            let (from, end) = (Offset(next - 1), Offset(next));
            let mut batch = BatchBuilder::new().base_offset(from);
            batch.append(NOON_MS, None, Some(&value), &[]);
            let spans = vec![Span {
                from,
                end,
                time_ms: NOON_MS + next,
            }];
            Piece {
                offsets,
                log_start: gap,
                append_metadata: has_times.then(|| AppendTimeMetadata {
                    spans,
                    ..AppendTimeMetadata::default()
                }),
                batches: batch.build().unwrap().freeze(),
            }
        };
        all.into_iter().map(piece).collect()
    })
}

fn object(pieces: &[Piece]) -> (Name, Vec<Bytes>) {
    let mut draft = Draft::default();
    pieces.iter().for_each(|piece| draft.push(piece));
    draft.seal(OF, 0).unwrap()
}

#[test]
fn pieces_of_megabytes_come_back_however_they_lie_in_blocks() {
    let sizes = [10, 2_500_000, 600_000, 45_000, 1 << 20, 3];
    let pieces = Vec::from_iter((0..).zip(sizes).map(|(offset, size)| {
        let value = Vec::from_iter((0..size).map(|n| (n % 251) as u8));
        let mut batch = BatchBuilder::new().base_offset(Offset(offset));
        batch.append(NOON_MS, None, Some(&value), &[]);
        Piece {
            offsets: offset..offset + 1,
            batches: batch.build().unwrap().freeze(),
            ..Piece::default()
        }
    }));
    let (name, chunks) = object(&pieces);
    assert!(decode(OF, &name, &chunks.concat().into()).unwrap() == pieces);
}

fn manifest(time_ms: i64, topic: u128) -> Manifest {
    let topic = Topic {
        id: TopicId(Uuid::from_u128(topic)),
        name: format!("t{topic}"),
        since_ms: time_ms,
        until_ms: time_ms,
        partitions: vec![PartitionOffsets::default()],
    };
    Manifest {
        time_ms,
        topics: vec![topic],
        ..Manifest::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1), cases: 2000, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn an_object_is_read_back_only_whole_and_in_its_place(
        pieces in pieces(), at: Index, bit in 0..8_u8,
    ) {
        let (name, chunks) = object(&pieces);
        prop_assert_eq!(&Name::parse(&name.to_string()).unwrap(), &name);
        prop_assert_eq!(decode_head(OF, &name, &chunks[0]).unwrap().len(), pieces.len());
        let bytes = Bytes::from(chunks.concat());
        prop_assert_eq!(decode(OF, &name, &bytes), Ok(pieces));
        prop_assert!(decode((OF.0, 1), &name, &bytes).unwrap_err().contains("swapped"));
        prop_assert!(decode(OF, &name, &bytes.slice(..at.index(bytes.len()))).is_err());
        let mut flipped = bytes.to_vec();
        *at.get_mut(&mut flipped) ^= 1_u8 << bit;
        prop_assert!(decode(OF, &name, &flipped.into()).is_err());
    }

    #[test]
    fn a_head_that_lies_under_a_right_checksum_gives_dense_pieces_or_none(
        pieces in pieces(), at: Index, byte: u8,
    ) {
        let (mut name, chunks) = object(&pieces);
        let mut head = chunks[0].to_vec();
        *at.get_mut(&mut head) = byte;
        let Kind::Records(seal) = &mut name.kind else { panic!() };
        seal.checksum = ottla_storage::archive::checksum(&head);
        if let Ok(read) = decode(OF, &name, &[&head[..], &chunks[1]].concat().into()) {
            prop_assert!(read.iter().flat_map(|one| one.offsets.clone()).eq(name.offsets));
            prop_assert!(read.iter().zip(&pieces).all(|(a, b)| a.batches == b.batches));
        }
    }

    #[test]
    fn a_name_claims_nothing_impossible(
        text in concat!(
            "000000(-00[0-9]{18}){2}(-[+1-9][0-9]{0,11}){2}-[0-9a-f]{16}",
            r"\.(records|damaged|/\.\.)",
        ),
    ) {
        if let Some(name) = Name::parse(&text) {
            let (Kind::Records(seal) | Kind::Damaged(seal)) = name.kind else { panic!() };
            prop_assert!([seal.head_bytes, seal.size_bytes, 1 << 30].is_sorted());
            prop_assert!(!name.offsets.is_empty() && !text.contains(['/', '+']));
        }
    }

    #[test]
    fn a_manifest_with_any_bit_flipped_is_refused(at: Index, bit in 0..8_u8) {
        let mut bytes = manifest(NOON_MS, 1).encode("c").unwrap();
        prop_assert_eq!(Manifest::decode(&bytes, "c", NOON_MS), Ok(manifest(NOON_MS, 1)));
        prop_assert!(Manifest::decode(&bytes, "c", NOON_MS + 1).is_err());
        *at.get_mut(&mut bytes) ^= 1_u8 << bit;
        prop_assert!(Manifest::decode(&bytes, "c", NOON_MS).is_err());
    }

    #[test]
    fn each_offset_comes_once_and_from_a_sound_object_if_there_is_one(
        all in prop::collection::vec((0..30_i64, 1..10_i64, 0..3_usize, 0..2_u32), 0..16),
    ) {
        let mut names = Vec::new();
        for (checksum, &(from, len, kind, generation)) in (0..).zip(&all) {
            let seal = Seal { head_bytes: 1, size_bytes: 1, checksum };
            let records = Kind::Records(seal);
            let kinds = [vec![records], vec![records, Kind::Damaged(seal)], vec![Kind::Removed]];
            let name = |&kind| Name { generation, offsets: from..from + len, kind };
            names.extend(kinds[kind].iter().map(name));
        }
        let parts = arrange(OF, &names, 0, 0..40);
        prop_assert!(parts.iter().flat_map(|part| part.offsets().clone()).eq(0..40));
        for offset in 0..40 {
            let over = all.iter().filter(|it| it.3 == 0 && (it.0..it.0 + it.1).contains(&offset));
            let best = over.map(|it| it.2).min();
            prop_assert!(match parts.iter().find(|it| it.offsets().contains(&offset)).unwrap() {
                Part::Object(_) => best == Some(0),
                Part::Hole(hole) if hole.cause == Cause::Missing => best.is_none(),
                Part::Hole(_) => best > Some(0),
            }, "{}", offset);
        }
    }
}

#[test]
fn the_latest_backup_knows_all_topics_and_is_found_without_a_look_at_other_days() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path().to_str().unwrap(), &[]).unwrap();
    let catalog = Catalog::open_for(store, "c").unwrap();
    // The last backup started before the second one and finished after it.
    for (day, topic) in [(0, 1), (300, 2), (200, 3)] {
        catalog
            .publish(manifest(NOON_MS + day * DAY_MS, topic))
            .unwrap();
    }
    std::fs::write(
        folder.path().join("manifests/2027-01-01"),
        "cannot be listed",
    )
    .unwrap();
    assert!(catalog.at_or_after(NOON_MS + 1).is_err());
    let topics = catalog.newest().unwrap().topics;
    assert!(
        topics
            .iter()
            .map(|it| (it.until_ms - NOON_MS) / DAY_MS)
            .eq([0, 300, 200])
    );
    assert_eq!(
        catalog.at_or_before(NOON_MS + DAY_MS).unwrap(),
        Some(manifest(NOON_MS, 1))
    );
}
