//! Tests of log validation and recompression of client batches.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::record::{Record, RecordError, RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId, TopicId};

use super::*;
use crate::disk::MemoryDisk;
use crate::log::{AppendAt, BadRecord, InvalidRecord, Log, Origin, RecordRule};

const NOW_MS: i64 = 1_000_000;
const CODECS: [Compression; 5] = Compression::ALL;

/// A client with unknown software.
const UNKNOWN: Sender = Sender {
    produce_version: 12,
    known: false,
};
const KNOWN: Sender = Sender {
    known: true,
    ..UNKNOWN
};

fn recompressing(compression: Compression) -> LogConfig {
    LogConfig {
        recompression: Some(Codec::of(compression)),
        ..LogConfig::default()
    }
}

fn strict() -> LogConfig {
    LogConfig {
        validation: Validation::Strict,
        ..LogConfig::default()
    }
}

fn batch(compression: Compression, count: i64) -> BatchBuilder {
    let mut builder = BatchBuilder::new().compression(compression);
    for index in 0..count {
        let value = format!("value {index}");
        builder.append(
            NOW_MS - index,
            Some(b"k"),
            Some(value.as_bytes()),
            &[(b"h", None)],
        );
    }
    builder
}

fn run(config: &LogConfig, batch: &BatchBuilder) -> Result<RecordBatch, AppendError> {
    run_from(UNKNOWN, config, batch)
}

fn run_from(
    sender: Sender,
    config: &LogConfig,
    batch: &BatchBuilder,
) -> Result<RecordBatch, AppendError> {
    let batch = batch.build().unwrap();
    config.record_validator().run(batch, sender, NOW_MS)
}

fn records(batch: &RecordBatch) -> Vec<Record> {
    Records::open(batch.view(), RecordLimits::default())
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

#[test]
fn a_small_batch_for_a_compacted_topic_keeps_the_hashes_of_its_keys() {
    let compacted = LogConfig {
        compacted: true,
        ..LogConfig::default()
    };
    for codec in CODECS {
        let hashes = |config: &LogConfig, count| {
            let validated = run(config, &batch(codec, count)).unwrap();
            validated.key_hashes().map(<[u64]>::len)
        };
        assert_eq!(hashes(&compacted, 64), Some(64));
        assert_eq!(hashes(&compacted, 65), None);
        assert_eq!(hashes(&LogConfig::default(), 64), None);
    }
}

#[test]
fn a_batch_in_the_codec_of_its_topic_stays_byte_for_byte() {
    for codec in CODECS {
        let sent = batch(codec, 5);
        let kept = run(&recompressing(codec), &sent).unwrap();
        assert_eq!(kept.bytes(), sent.build().unwrap().bytes(), "{codec:?}");
    }
}

#[test]
fn any_other_batch_gets_the_codec_of_its_topic_and_keeps_its_records() {
    for from in CODECS {
        for to in CODECS.into_iter().filter(|to| *to != from) {
            let sent = batch(from, 5)
                .producer(ProducerId(3), 1, 7)
                .transactional(true);
            let new = run(&recompressing(to), &sent).unwrap();
            assert_eq!(new.header().compression(), Ok(to));
            assert_eq!(records(&new), records(&sent.build().unwrap()));
            assert_eq!(new.header().max_timestamp, NOW_MS);
            assert!(new.view().crc_is_valid());
        }
    }
}

#[test]
fn the_log_gives_a_recompressed_batch_offsets_epoch_and_its_own_time() {
    let disk = MemoryDisk::new();
    let config = LogConfig {
        timestamp_type: TimestampType::LogAppendTime,
        ..recompressing(Compression::Lz4)
    };
    let mut log = Log::create(Arc::new(disk), "t-0", TopicId::ZERO, config.clone()).unwrap();
    let at = AppendAt {
        leader_epoch: LeaderEpoch(4),
        now_ms: NOW_MS + 9,
        origin: Origin::Client,
    };
    for round in 0..3 {
        let sent = batch(Compression::Gzip, 4).producer(ProducerId(3), 0, round * 4);
        let opened = run(&config, &sent).unwrap();
        let done = log.append(opened, &at).unwrap();
        assert_eq!(done.base_offset, Offset(i64::from(round) * 4));
        assert_eq!(done.log_append_time_ms, NOW_MS + 9);
        // A retry is recognised as a duplicate, whichever codec the batch is stored in.
        let opened = run(&config, &sent).unwrap();
        assert!(log.append(opened, &at).unwrap().duplicate);
    }
    let read = log.read(Offset(4), 1 << 20, Offset(12), true).unwrap();
    let bytes = crate::log::tests::bytes_of(&read);
    let view = ottla_protocol::batch::RecordBatchView::parse(&bytes).unwrap();
    let header = view.header();
    assert!(view.crc_is_valid());
    assert_eq!(header.base_offset, Offset(4));
    assert_eq!(header.leader_epoch, LeaderEpoch(4));
    assert_eq!(header.compression(), Ok(Compression::Lz4));
    assert_eq!(header.max_timestamp, NOW_MS + 9);
    assert_eq!(header.timestamp_type(), TimestampType::LogAppendTime);
}

#[test]
fn the_size_of_the_new_batch_must_fit_too() {
    let mut sent = BatchBuilder::new().compression(Compression::Zstd);
    sent.append(NOW_MS, None, Some(&[b'x'; 4_000]), &[]);
    let config = LogConfig {
        max_message_bytes: 1_000,
        ..recompressing(Compression::None)
    };
    assert!(sent.build().unwrap().size_bytes() < 200);
    let refused = run(&config, &sent).unwrap_err();
    assert!(matches!(
        refused,
        AppendError::RecompressedTooLarge { max_bytes: 1_000 }
    ));
}

#[test]
fn a_compacted_topic_names_every_record_without_a_key() {
    let config = LogConfig {
        compacted: true,
        ..LogConfig::default()
    };
    for codec in CODECS {
        let mut sent = batch(codec, 2);
        sent.append(NOW_MS, None, Some(b"v"), &[]);
        sent.append(NOW_MS, Some(b"k"), None, &[]);
        sent.append(NOW_MS, None, None, &[]);
        let AppendError::BadRecords(bad) = run(&config, &sent).unwrap_err() else {
            panic!("records without keys");
        };
        let rule = RecordRule::KeyMissing;
        let expected = [2, 4].map(|index| BadRecord { index, rule });
        assert_eq!((bad.total, &bad.listed[..]), (2, &expected[..]));
        assert!(!bad.timestamps);
    }
}

#[test]
fn the_time_of_every_record_is_looked_at() {
    let config = LogConfig {
        timestamp_before_max_ms: 100,
        timestamp_after_max_ms: 50,
        ..LogConfig::default()
    };
    for codec in CODECS {
        for (offset_ms, good) in [(-101, false), (-100, true), (50, true), (51, false)] {
            // The header's maximum timestamp covers only the valid records.
            let mut sent = batch(codec, 2);
            sent.append(NOW_MS + offset_ms, Some(b"k"), None, &[]);
            let sent = sent.max_timestamp(NOW_MS);
            match run(&config, &sent) {
                Ok(_) => assert!(good, "{offset_ms}"),
                Err(AppendError::BadRecords(bad)) => {
                    assert!(!good && bad.timestamps && bad.listed[0].index == 2, "{bad}");
                }
                Err(other) => panic!("{other}"),
            }
        }
        let mut timeless = BatchBuilder::new().compression(codec);
        timeless.append(-1, None, None, &[]);
        run(&config, &timeless).unwrap();
    }
}

#[test]
fn a_client_must_not_claim_the_clock_of_the_broker() {
    for codec in CODECS {
        let sent = batch(codec, 1).timestamp_type(TimestampType::LogAppendTime);
        for sender in [UNKNOWN, KNOWN] {
            match run_from(sender, &LogConfig::default(), &sent).unwrap_err() {
                AppendError::BadRecords(bad) => assert!(bad.timestamps),
                other => assert!(
                    matches!(other, AppendError::InvalidTimestamp { .. }),
                    "{other}"
                ),
            }
        }
    }
}

#[test]
fn a_wrong_maximum_timestamp_is_corrected() {
    for codec in CODECS {
        for claim in [-1, NOW_MS - 1, NOW_MS + 5] {
            let sent = batch(codec, 3).max_timestamp(claim);
            let kept = run(&LogConfig::default(), &sent).unwrap();
            assert_eq!(kept.header().max_timestamp, NOW_MS);
            assert!(kept.view().crc_is_valid());
            let right = batch(codec, 3).build().unwrap();
            assert_eq!(kept.bytes(), right.bytes(), "nothing else is different");
        }
    }
}

#[test]
fn compressed_batches_of_known_software_stay_closed_unless_the_topic_asks() {
    let compacted = LogConfig {
        compacted: true,
        ..LogConfig::default()
    };
    let limits_age = LogConfig {
        timestamp_before_max_ms: 1_000,
        ..LogConfig::default()
    };
    let slow = [Compression::Gzip, Compression::Zstd];
    for codec in CODECS {
        let claim = batch(codec, 3).max_timestamp(NOW_MS - 7);
        let header = *claim.build().unwrap().header();
        for (config, is_opened) in [
            (LogConfig::default(), codec == Compression::None),
            (strict(), true),
            (compacted.clone(), true),
            (limits_age.clone(), true),
        ] {
            let kept = run_from(KNOWN, &config, &claim).unwrap();
            let max = if is_opened { NOW_MS } else { NOW_MS - 7 };
            assert_eq!(kept.header().max_timestamp, max, "{codec:?}");
            let is_long = config.record_validator().is_long(&header, KNOWN);
            assert_eq!(is_long, is_opened && slow.contains(&codec));
        }
        let work = LogConfig::default().record_validator();
        assert_eq!(work.is_long(&header, UNKNOWN), slow.contains(&codec));
    }
}

#[test]
fn no_record_of_known_software_is_older_than_the_topic_allows() {
    let config = LogConfig {
        timestamp_before_max_ms: 100,
        ..LogConfig::default()
    };
    for codec in CODECS {
        // The record is neither the first nor the newest, so the header does not reveal its
        // timestamp.
        let mut sent = batch(codec, 1);
        sent.append(NOW_MS - 101, Some(b"k"), None, &[]);
        let AppendError::BadRecords(bad) = run_from(KNOWN, &config, &sent).unwrap_err() else {
            panic!("a record that is too old");
        };
        assert!(bad.timestamps && bad.listed[0].index == 1, "{bad}");
    }
}

#[test]
fn what_a_short_batch_expands_to_takes_no_time() {
    let work = LogConfig::default().record_validator();
    let is_long = |codec, value_bytes: usize| {
        let mut sent = BatchBuilder::new().compression(codec);
        // Random bytes, so that no codec can compress them.
        let mut state = 1u32;
        let value = Vec::from_iter((0..value_bytes).map(|_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        }));
        sent.append(NOW_MS, None, Some(&value), &[]);
        work.is_long(sent.build().unwrap().header(), UNKNOWN)
    };
    for codec in [Compression::Snappy, Compression::Lz4] {
        assert!(!is_long(codec, 16_000) && is_long(codec, 17_000));
    }
    assert!(is_long(Compression::Gzip, 1) && is_long(Compression::Zstd, 1));
}

#[test]
fn records_with_wrong_offset_deltas_are_written_anew_with_right_ones() {
    for codec in CODECS {
        let mut sent = BatchBuilder::new().compression(codec);
        sent.append_at(0, NOW_MS, Some(b"k"), None, &[]);
        sent.append_at(2, NOW_MS, Some(b"l"), None, &[]);
        let mut bytes = sent.build().unwrap().into_bytes_mut();
        bytes[23..27].copy_from_slice(&1i32.to_be_bytes());
        let sent = RecordBatch::with_new_crc(bytes).unwrap();
        let work = LogConfig::default().record_validator();
        let kept = work.run(sent, UNKNOWN, NOW_MS).unwrap();
        assert!(kept.view().crc_is_valid());
        assert_eq!(kept.header().compression(), Ok(codec));
        let offsets = records(&kept).into_iter().map(|record| record.offset.0);
        assert_eq!(offsets.collect::<Vec<_>>(), [0, 1]);
    }
}

/// Kafka's consumers cannot read linked LZ4 blocks.
#[test]
fn lz4_blocks_that_refer_to_each_other_are_written_anew() {
    let sent = batch(Compression::Lz4, 3).build().unwrap();
    let mut bytes = sent.into_bytes_mut();
    // The frame's flags, its block size, and their checksum.
    assert_eq!(bytes[65..68], [0x60, 0x40, 0x82]);
    bytes[65..68].copy_from_slice(&[0x40, 0x40, 0xc0]);
    let sent = RecordBatch::with_new_crc(bytes).unwrap();
    let wanted = records(&sent);
    let work = LogConfig::default().record_validator();
    let kept = work.run(sent, UNKNOWN, NOW_MS).unwrap();
    assert_eq!(kept.bytes()[65], 0x60);
    assert_eq!(records(&kept), wanted);
}

#[test]
fn what_cannot_be_read_is_refused_and_the_record_named() {
    let work = LogConfig::default().record_validator();
    let refuse = |bytes| {
        let sent = RecordBatch::with_new_crc(bytes).unwrap();
        match work.run(sent, UNKNOWN, NOW_MS).unwrap_err() {
            AppendError::InvalidRecord(InvalidRecord::Record { index, .. }) => index,
            other => panic!("{other}"),
        }
    };
    for codec in CODECS {
        let sent = batch(codec, 3).build().unwrap().into_bytes_mut();
        let mut more = sent.clone();
        more[23..27].copy_from_slice(&3i32.to_be_bytes());
        more[57..61].copy_from_slice(&4i32.to_be_bytes());
        assert_eq!(refuse(more), 3, "one more is announced");
        let mut fewer = sent.clone();
        fewer[23..27].copy_from_slice(&1i32.to_be_bytes());
        fewer[57..61].copy_from_slice(&2i32.to_be_bytes());
        assert_eq!(refuse(fewer), 1, "bytes follow the last one");
        let mut garbage = sent;
        (1..)
            .zip(&mut garbage[61..])
            .for_each(|(n, byte)| *byte = n);
        assert_eq!(refuse(garbage), 0);
    }
}

#[test]
fn zstd_is_for_clients_that_know_it() {
    let old = Sender {
        produce_version: 6,
        ..KNOWN
    };
    let sent = batch(Compression::Zstd, 1);
    let refused = run_from(old, &LogConfig::default(), &sent).unwrap_err();
    assert!(matches!(refused, AppendError::UnsupportedCompression));
    // A topic may be stored in zstd even if its producers do not support it.
    let stored = recompressing(Compression::Zstd);
    run_from(old, &stored, &batch(Compression::None, 1)).unwrap();
}

#[test]
fn a_bomb_is_an_invalid_record_on_every_topic_that_opens_batches() {
    let limits = RecordLimits {
        plain_bytes: 1 << 16,
        ratio: 2,
    };
    let compacted = LogConfig {
        compacted: true,
        ..LogConfig::default()
    };
    for codec in &CODECS[1..] {
        let mut bomb = BatchBuilder::new().compression(*codec);
        bomb.append(NOW_MS, Some(b"k"), Some(&vec![0; 1 << 20]), &[]);
        for config in [
            strict(),
            compacted.clone(),
            recompressing(Compression::None),
        ] {
            let config = LogConfig {
                record_limits: limits,
                ..config
            };
            let refused = run(&config, &bomb).unwrap_err();
            let AppendError::InvalidRecord(InvalidRecord::Record { error, .. }) = refused else {
                panic!("{codec:?}: {refused}");
            };
            assert!(matches!(error, RecordError::TooLarge { .. }), "{error}");
        }
    }
}

#[test]
fn many_bad_records_are_counted_and_some_of_them_listed() {
    let mut sent = BatchBuilder::new();
    for _ in 0..5_000 {
        sent.append(NOW_MS, None, None, &[]);
    }
    let config = LogConfig {
        compacted: true,
        ..LogConfig::default()
    };
    let AppendError::BadRecords(bad) = run(&config, &sent).unwrap_err() else {
        panic!("records without keys");
    };
    assert_eq!((bad.total, bad.listed.len()), (5_000, 1_000));
}
