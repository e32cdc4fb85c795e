//! Tests topics with their own `compression.type`. The batches that Ottla stores are compared
//! field by field with those that Apache Kafka stored. Also tests batches that must be rejected.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::batch::{self, Batch, CODECS, Produced, Rec};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::wire::{Bytes, Raw};
use ottla_testkit::broker::Broker;
use ottla_testkit::recorded::{Answers, JAVA_IF_LIVE, compare_with_kafka};
use ottla_testkit::require;
use ottla_testkit::wait::eventually;
use std::time::UNIX_EPOCH;

/// The compression levels that each get a test topic.
const LEVELS: [(&str, &str, &str); 6] = [
    ("gzip", "compression.gzip.level", "1"),
    ("gzip", "compression.gzip.level", "9"),
    ("lz4", "compression.lz4.level", "1"),
    ("lz4", "compression.lz4.level", "17"),
    ("zstd", "compression.zstd.level", "-7"),
    ("zstd", "compression.zstd.level", "22"),
];

/// At this level a broker fills hundreds of megabytes of tables for each batch, so the normal tier
/// sends the topic only uncompressed batches.
const COSTLY_TOPIC: &str = "zstd-level22";

const LOG_APPEND_TIME: i16 = 1 << 3;

struct Side {
    is_kafka: bool,
    broker: Broker,
    connection: Raw,
    /// The base timestamp of the batches. The answers give times relative to it.
    base_ms: i64,
}

impl Side {
    fn start(is_kafka: bool) -> Result<Side> {
        let broker = match is_kafka {
            true => Broker::start_apache_kafka(&[])?,
            false => Broker::start_ours(|settings| settings)?,
        };
        Ok(Side {
            is_kafka,
            connection: Raw::connect(broker.bootstrap())?,
            broker,
            base_ms: client::an_hour_ago_ms(),
        })
    }

    /// Creates a topic. Kafka does not get Ottla's own settings.
    fn create(&mut self, topic: &str, settings: &[(&str, &str)]) -> Result<()> {
        let mut settings = settings.to_vec();
        settings.retain(|(key, _)| !self.is_kafka || !key.starts_with("ottla."));
        client::create_topic(self.broker.bootstrap(), topic, 1, &settings)?;
        if self.is_kafka {
            // Kafka confirms the creation before the partition has a leader.
            eventually(|| batch::fetch(&mut self.connection, topic, 0))?;
        }
        Ok(())
    }

    fn produce(&mut self, topic: &str, bytes: &[u8]) -> Result<Produced> {
        batch::produce(&mut self.connection, topic, bytes)
    }

    /// Describes a timestamp independently of the time of the run. The producer's timestamps are an
    /// hour old, so a time since the start of this side comes from the broker's clock.
    fn time(&self, time_ms: i64) -> Result<String> {
        let now_ms = i64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
        Ok(match time_ms {
            -1 => "none".to_owned(),
            _ if (self.base_ms + HOUR_MS..=now_ms).contains(&time_ms) => "now".to_owned(),
            _ => format!("{:+}", time_ms - self.base_ms),
        })
    }
}

/// Fails unless `ask` gets the same answers from Ottla as from Kafka.
fn compare(recording: &str, ask: fn(&mut Side) -> Result<Answers>) -> Result<()> {
    let ours = ask(&mut Side::start(false)?)?;
    compare_with_kafka(recording, &ours, || ask(&mut Side::start(true)?))
}

fn record(index: i64) -> Rec {
    Rec {
        timestamp_delta: index,
        key: Some(format!("key-{}", index % 3).into_bytes()),
        value: Some(format!("value {index} ").repeat(20).into_bytes()),
        ..Rec::default()
    }
}

/// Returns batches that both brokers must accept, each with a description of its special case.
fn accepted(codec: i16, base_ms: i64) -> Result<Vec<(String, Batch)>> {
    let new = |records: &[Rec]| -> Result<Batch> {
        let mut batch = Batch::new(codec, records)?;
        batch.max_timestamp += base_ms - batch.base_timestamp;
        batch.base_timestamp = base_ms;
        Ok(batch)
    };
    let ordinary: Vec<Rec> = (0..50).map(record).collect();
    let mut odd = vec![record(0), record(-5_000), record(30), record(7)];
    odd[1].key = None;
    odd[2].value = None;
    odd[2].key = Some(Vec::new());
    odd[3].headers = vec![
        (b"same".to_vec(), Some(b"1".to_vec())),
        (b"same".to_vec(), None),
        (Vec::new(), Some(Vec::new())),
    ];
    let mut based = new(&(3..9).map(record).collect::<Vec<_>>())?;
    // The first record is not at the base timestamp, and the header's maximum timestamp is wrong.
    based.max_timestamp += 12_345;
    // A sequence number without a producer ID, as aiokafka sends.
    let mut sequenced = new(&ordinary[..2])?;
    sequenced.base_sequence = 0;
    let mut idempotent = new(&ordinary[..5])?;
    (idempotent.producer_id, idempotent.producer_epoch) = (4_711 + i64::from(codec), 0);
    idempotent.base_sequence = 0;
    let mut later = new(&ordinary[5..9])?;
    (later.producer_id, later.producer_epoch) = (4_711 + i64::from(codec), 0);
    later.base_sequence = 5;
    let mut timeless = new(&[Rec::default(), Rec::default()])?;
    (timeless.base_timestamp, timeless.max_timestamp) = (-1, -1);
    let large: Vec<Rec> = (0..3_000).map(record).collect();
    let named = [
        ("ordinary", new(&ordinary)?),
        ("one record", new(&[Rec::default()])?),
        ("nulls, headers, times that go back", new(&odd)?),
        ("another base, a wrong maximum", based),
        ("a sequence without a producer", sequenced),
        ("a producer", idempotent.clone()),
        ("its next batch", later),
        ("its first batch again", idempotent),
        ("no timestamps", timeless),
        ("large", new(&large)?),
    ];
    Ok(named.map(|(name, batch)| (name.to_owned(), batch)).into())
}

fn topics() -> Vec<(String, Vec<(&'static str, &'static str)>)> {
    let mut topics = Vec::new();
    for (_, codec) in CODECS.into_iter().chain([(9, "producer")]) {
        for time in ["CreateTime", "LogAppendTime"] {
            let settings = vec![
                ("compression.type", codec),
                ("message.timestamp.type", time),
                // Kafka always validates every record; Ottla needs this setting to do so.
                ("ottla.validation", "strict"),
            ];
            topics.push((format!("{codec}-{time}"), settings));
        }
    }
    for (codec, key, level) in LEVELS {
        let name = format!("{codec}-level{}", level.replace('-', "minus"));
        let strict = ("ottla.validation", "strict");
        topics.push((
            name,
            vec![("compression.type", codec), (key, level), strict],
        ));
    }
    topics
}

/// Describes every field of a stored batch but the leader epoch, which is each broker's own.
fn describe(side: &Side, batch: &Batch) -> Result<String> {
    // Different compressors produce different bytes for the same records, so only a consumer
    // compares the records of a compressed batch.
    let records = match batch.attributes & 7 {
        0 => format!("{:08x}", crc32c::crc32c(&batch.records)),
        _ => "-".to_owned(),
    };
    Ok(format!(
        "{}+{} {} v{} {} {}..{} {}/{}/{} {records}",
        batch.base_offset,
        batch.last_offset_delta,
        batch.count,
        batch.magic,
        batch.attributes,
        side.time(batch.base_timestamp)?,
        side.time(batch.max_timestamp)?,
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
    ))
}

/// Produces the batches, and returns the base offset and the append time of each response.
fn produce_all(side: &mut Side, topic: &str, batches: &[(String, Batch)]) -> Result<String> {
    let mut responses = Vec::new();
    for (name, batch) in batches {
        let produced = side.produce(topic, &batch.bytes())?;
        ensure!(produced.error == 0, "{name} to {topic}: {produced:?}");
        // For a duplicate batch Kafka returns the batch's timestamp on every topic. Ottla returns a
        // time only on LogAppendTime topics, as for any other batch.
        let time = match name == "its first batch again" {
            true => "any".to_owned(),
            false => side.time(produced.log_append_time_ms)?,
        };
        responses.push(format!("{} {time}", produced.base_offset));
    }
    Ok(responses.join(", "))
}

/// Returns the number of records that a consumer reads, and a checksum of all their fields.
fn consume_all(side: &Side, topic: &str) -> Result<String> {
    let records = client::read_all(side.broker.bootstrap(), topic, 0)?;
    let mut checksum = 0;
    for record in &records {
        let time = side.time(record.timestamp_ms.unwrap_or(-1))?;
        let lengths = [&record.key, &record.value].map(|bytes| bytes.as_ref().map(Vec::len));
        let fields = format!("{} {time} {lengths:?} {:?}", record.offset, record.headers);
        let parts = [record.key.as_deref(), record.value.as_deref()];
        for part in parts.into_iter().flatten().chain([fields.as_bytes()]) {
            checksum = crc32c::crc32c_append(checksum, part);
        }
    }
    Ok(format!("{} records, {checksum:08x}", records.len()))
}

/// Sends batches to the topics, and reads them back. `codecs` gives the number of codecs in which a
/// topic gets the batches.
fn stored(side: &mut Side, codecs: fn(&str) -> usize) -> Result<Answers> {
    let sources = CODECS.map(|(codec, _)| accepted(codec, side.base_ms));
    let sources = sources.into_iter().collect::<Result<Vec<_>>>()?;
    let mut answers = Answers::new();
    for (topic, settings) in topics() {
        let sources = &sources[..codecs(&topic)];
        if sources.is_empty() {
            continue;
        }
        side.create(&topic, &settings)?;
        let produced = sources.iter().map(|it| produce_all(side, &topic, it));
        let produced = produced.collect::<Result<Vec<_>>>()?;
        let question = format!("produce to {topic}, a line for each codec: offset, append time");
        answers.push((question, produced.join("\n")));

        let (_, end) = client::watermarks(side.broker.bootstrap(), &topic, 0)?;
        let (mut lines, mut next) = (Vec::new(), 0);
        while next < end {
            let batches = Batch::parse_all(&batch::fetch(&mut side.connection, &topic, next)?)?;
            let last = batches.last().context("no batch before the end")?;
            next = last.base_offset + i64::from(last.last_offset_delta) + 1;
            for batch in &batches {
                lines.push(describe(side, batch)?);
            }
        }
        let fields = "offsets, count, magic, attributes, times, producer/epoch/sequence, checksum";
        answers.push((format!("fetch {topic}: {fields}"), lines.join("\n")));
        answers.push((format!("consume {topic}"), consume_all(side, &topic)?));
    }
    Ok(answers)
}

#[test]
fn what_is_stored_after_recompression_equals_what_apache_kafka_stores() -> Result<()> {
    require!(JAVA_IF_LIVE);
    compare("recompression-stored", |side| {
        stored(side, |topic| {
            if topic == COSTLY_TOPIC {
                1
            } else {
                CODECS.len()
            }
        })
    })
}

mod long {
    use super::*;

    #[test]
    fn every_codec_is_stored_at_zstds_highest_level_as_by_apache_kafka() -> Result<()> {
        require!(JAVA_IF_LIVE);
        compare("recompression-zstd-22", |side| {
            stored(side, |topic| {
                if topic == COSTLY_TOPIC {
                    CODECS.len()
                } else {
                    0
                }
            })
        })
    }
}

/// Builds a message in the legacy format that preceded record batches, with its own checksum.
fn old_format(magic: i8) -> Vec<u8> {
    let mut body = Bytes::default().i8(magic).i8(0);
    if magic == 1 {
        body = body.i64(client::an_hour_ago_ms());
    }
    let body = body.i32(-1).i32(1).raw(b"v").0;
    let crc = body.iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            (crc >> 1) ^ (0xEDB8_8320 & 0u32.wrapping_sub(crc & 1))
        })
    });
    let message = Bytes::default().i32(!crc as i32).raw(&body).0;
    Bytes::default()
        .i64(0)
        .i32(message.len() as i32)
        .raw(&message)
        .0
}

const HOUR_MS: i64 = 3_600_000;
/// Timestamp bounds that admit the test records, which are an hour old.
const BOUNDS: [(&str, &str); 2] = [
    ("message.timestamp.before.max.ms", "7200000"),
    ("message.timestamp.after.max.ms", "600000"),
];

/// Produces batches that are entirely too old, entirely in the future, and within the bounds.
fn limits_of_headers(side: &mut Side) -> Result<Vec<i16>> {
    let plain: Vec<Rec> = (0..4).map(record).collect();
    let mut told = Vec::new();
    for codec in [0, 4] {
        for shift in [-2 * HOUR_MS, 2 * HOUR_MS, 0] {
            let mut batch = Batch::new(codec, &plain)?;
            batch.base_timestamp += shift;
            batch.max_timestamp += shift;
            told.push(side.produce("bounded-by-header", &batch.bytes())?.error);
        }
    }
    Ok(told)
}

/// Returns batches that both brokers must reject, each with its target topic.
fn refused() -> Result<Vec<(&'static str, &'static str, Vec<u8>)>> {
    let mut keyless: Vec<Rec> = (0..6).map(record).collect();
    keyless[1].key = None;
    keyless[4].key = None;
    let future = |index| Rec {
        timestamp_delta: if index % 2 == 1 { 10 * 86_400_000 } else { 0 },
        ..record(0)
    };
    let future: Vec<Rec> = (0..4).map(future).collect();
    let beside = |delta| -> Vec<Rec> {
        let of = |index| Rec {
            timestamp_delta: if index % 2 == 1 { delta } else { 0 },
            ..record(0)
        };
        (0..4).map(of).collect()
    };
    let plain: Vec<Rec> = (0..4).map(record).collect();
    let mut rows = vec![
        ("magic 0", "plain", old_format(0)),
        ("magic 1", "plain", old_format(1)),
        ("magic 0 to be compressed", "lz4", old_format(0)),
        ("magic 1 to be compressed", "lz4", old_format(1)),
    ];
    for codec in [0, 1, 4] {
        for topic in ["plain", "lz4", "compact"] {
            let change = |change: &dyn Fn(&mut Batch)| -> Result<Vec<u8>> {
                let mut batch = Batch::new(codec, &plain)?;
                change(&mut batch);
                Ok(batch.bytes())
            };
            let mut damaged = Batch::new(codec, &plain)?.bytes();
            *damaged.last_mut().context("bytes")? ^= 1;
            rows.extend([
                ("a record too few", topic, change(&|b| b.count -= 1)?),
                (
                    "no records",
                    topic,
                    change(&|b| (b.count, b.last_offset_delta) = (0, -1))?,
                ),
                ("a base offset", topic, change(&|b| b.base_offset = 5)?),
                (
                    "a control batch",
                    topic,
                    change(&|b| b.attributes |= 1 << 5)?,
                ),
                (
                    "no sequence",
                    topic,
                    change(&|b| (b.producer_id, b.producer_epoch) = (9, 0))?,
                ),
                ("a wrong checksum", topic, damaged),
                (
                    "times of the future",
                    topic,
                    Batch::new(codec, &future)?.bytes(),
                ),
            ]);
        }
        rows.push((
            "keys are missing",
            "compact",
            Batch::new(codec, &keyless)?.bytes(),
        ));
        rows.extend([
            (
                "times before the limit",
                "bounded",
                Batch::new(codec, &beside(-2 * HOUR_MS))?.bytes(),
            ),
            (
                "times after the limit",
                "bounded",
                Batch::new(codec, &beside(HOUR_MS + HOUR_MS / 2))?.bytes(),
            ),
        ]);
        let mut claimed = Batch::new(codec, &plain)?;
        claimed.attributes |= LOG_APPEND_TIME;
        rows.push((
            "the broker's time is claimed",
            "append-time",
            claimed.bytes(),
        ));
    }
    // The batch fits the size limit as sent, but not after conversion to the topic's codec.
    let zeros = Rec {
        value: Some(vec![0; 3_000]),
        ..Rec::default()
    };
    rows.push((
        "too large afterwards",
        "small",
        Batch::new(4, &[zeros])?.bytes(),
    ));
    Ok(rows)
}

/// Returns the error and the named records for each batch that must be rejected.
fn refusals(side: &mut Side) -> Result<Answers> {
    let small = [
        ("compression.type", "uncompressed"),
        ("max.message.bytes", "1000"),
    ];
    for (topic, settings) in [
        ("plain", &[][..]),
        ("lz4", &[("compression.type", "lz4")]),
        ("compact", &[("cleanup.policy", "compact")]),
        (
            "append-time",
            &[("message.timestamp.type", "LogAppendTime")],
        ),
        ("small", &small),
        ("bounded", &BOUNDS),
    ] {
        side.create(
            topic,
            &[settings, &[("ottla.validation", "strict")]].concat(),
        )?;
    }
    // On this topic Ottla validates only the batch headers.
    side.create("bounded-by-header", &BOUNDS)?;
    let mut answers = Answers::new();
    for (name, topic, bytes) in refused()? {
        let (question, told) = (format!("{name} to {topic}"), side.produce(topic, &bytes)?);
        ensure!(
            told.error != 0 && (side.is_kafka || told.base_offset == -1),
            "{question}: {told:?}"
        );
        let answer = format!("error {}, records {:?}", told.error, told.bad_records);
        answers.push((question, answer));
    }
    let told = limits_of_headers(side)?;
    ensure!(told == [32, 32, 0, 32, 32, 0], "{told:?}");
    Ok(answers)
}

#[test]
fn what_is_refused_has_apache_kafkas_error_and_names_the_same_records() -> Result<()> {
    require!(JAVA_IF_LIVE);
    compare("recompression-refused", refusals)
}
