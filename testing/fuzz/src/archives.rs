//! Fuzzes the archive formats: objects, object names and manifests. The first input byte selects
//! the format. Checksums are corrected first, or every input would fail the checksum test.

use bytes::Bytes;
use ottla_archive::format::{
    Draft, Kind, Manifest, Name, PartitionOffsets, Piece, Topic, decode, decode_head,
};
use ottla_protocol::types::TopicId;

const OF: (TopicId, i32) = (TopicId::ZERO, 0);
const OFFSETS: std::ops::Range<i64> = 0..2;

fn piece(batches: &[u8]) -> Piece {
    Piece {
        offsets: OFFSETS,
        append_metadata: Some(Default::default()),
        batches: Bytes::copy_from_slice(batches),
        ..Piece::default()
    }
}

fn object(batches: &[u8]) -> (Name, Vec<Bytes>) {
    let mut draft = Draft::default();
    draft.push(&piece(batches));
    draft.seal(OF, 0).expect("it has a piece")
}

/// Property: an object head that decodes covers the offsets in the object's name without a gap.
fn head(bytes: &[u8]) {
    let (mut name, _) = object(&[]);
    if let Kind::Records(seal) = &mut name.kind {
        seal.head_bytes = bytes.len() as u64;
        seal.size_bytes = bytes.len() as u64;
        seal.checksum = twox_hash::XxHash3_64::oneshot(bytes);
    }
    if let Ok(pieces) = decode_head(OF, &name, bytes) {
        let offsets = pieces.iter().flat_map(|piece| piece.offsets.clone());
        assert!(offsets.eq(OFFSETS));
    }
    let _ = decode(OF, &name, &Bytes::copy_from_slice(bytes));
}

/// Property: arbitrary batch bytes either round-trip unchanged or are rejected.
fn batches(bytes: &[u8]) {
    let (name, chunks) = object(bytes);
    if let Ok(pieces) = decode(OF, &name, &chunks.concat().into()) {
        assert!(pieces == [piece(bytes)]);
        pieces
            .into_iter()
            .for_each(|it| drop(ottla_archive::format::batch_range(it)));
    }
}

fn name(bytes: &[u8]) {
    if let Some(name) = Name::parse(&String::from_utf8_lossy(bytes)) {
        assert_eq!(Name::parse(&name.to_string()), Some(name));
    }
}

fn manifest(bytes: &[u8]) {
    let _ = Manifest::decode(bytes, "c", 0);
    if let Ok(manifest) = serde_json::from_slice::<Manifest>(bytes) {
        let stored = manifest.encode("c").expect("it was read from JSON");
        let _ = Manifest::decode(&stored, "c", manifest.time_ms);
    }
}

pub(crate) fn run(data: &[u8]) {
    if let [choice, bytes @ ..] = data {
        [head, batches, name, manifest][usize::from(*choice) % 4](bytes);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let batch = crate::records::seeds().remove(0);
    let (name, chunks) = object(&batch);
    let topic = Topic {
        partitions: vec![PartitionOffsets::default()],
        ..Topic::default()
    };
    let manifest = Manifest {
        topics: vec![topic],
        ..Manifest::default()
    };
    let manifest = serde_json::to_vec(&manifest).expect("a manifest is JSON");
    let seeds = [chunks[0].to_vec(), batch, name.to_string().into(), manifest];
    let seeds = (0u8..).zip(seeds);
    seeds.map(|(at, seed)| [vec![at], seed].concat()).collect()
}
