//! The producer snapshot format: Kafka's `.snapshot`, version 1, with a CRC-32C over the entries.
//!
//! Kafka stores one batch per producer, so after a Kafka restart a retry of an older batch fails.
//! Ottla appends the ring's older batches after Kafka's entries, still covered by the CRC, along
//! with each producer's last write time; Kafka's field holds the records' timestamp instead.
//! Kafka's reader ignores the data after the entries, and Ottla's uses it if present.
//!
//! An invalid file is rejected as a whole, and the state is rebuilt from the log instead.

use bytes::{Buf, BufMut};
use ottla_protocol::types::Offset;

use super::{ProducerBatch, ProducerEntry, Producers, RING_BATCHES, UNKNOWN_TIME};

const VERSION: i16 = 1;
/// The size of the version and the CRC at the start of a snapshot.
const PREFIX_BYTES: usize = 6;
const ENTRY_BYTES: usize = 8 + 2 + 4 + 8 + 4 + 8 + 4 + 8;
/// The magic number of Ottla's extension with each producer's recent batches, version 2. Version 1
/// lacks the write times, and the producers without batches.
const RINGS_MAGIC: u32 = 0x6f74_7202;
const RINGS_MAGIC_1: u32 = 0x6f74_7201;
const WRITTEN_BYTES: usize = 8;
const RING_HEAD_BYTES: usize = 8 + 1;
const RING_ENTRY_BYTES: usize = 4 + 8 + 4 + 8;

/// Encodes a snapshot. Its offset is stored only in the file's name.
pub(crate) fn encode(producers: &Producers) -> Vec<u8> {
    let mut out = Vec::with_capacity(PREFIX_BYTES + 8 + producers.len() * 2 * ENTRY_BYTES);
    out.put_i16(VERSION);
    out.put_u32(0);
    out.put_i32(producers.len() as i32);
    for (id, entry) in producers.iter() {
        let last = entry.batches().last();
        out.put_i64(id.0);
        out.put_i16(entry.epoch);
        out.put_i32(last.map_or(-1, |batch| batch.last_sequence));
        out.put_i64(last.map_or(-1, |batch| batch.last_offset.0));
        out.put_i32(last.map_or(0, |batch| batch.offset_delta));
        out.put_i64(entry.last_timestamp);
        out.put_i32(entry.coordinator_epoch);
        out.put_i64(
            entry
                .current_transaction_first_offset
                .map_or(-1, |offset| offset.0),
        );
    }
    encode_rings(producers, &mut out);
    let crc = crc32c::crc32c(&out[PREFIX_BYTES..]);
    out[2..PREFIX_BYTES].copy_from_slice(&crc.to_be_bytes());
    out
}

fn encode_rings(producers: &Producers, out: &mut Vec<u8>) {
    // The last batch's own timestamp is stored only here. Kafka's field holds the producer's
    // timestamp, which a marker updates.
    out.put_u32(RINGS_MAGIC);
    out.put_u32(producers.len() as u32);
    for (id, entry) in producers.iter() {
        out.put_i64(entry.written_ms);
        out.put_i64(id.0);
        out.put_u8(entry.batches().len() as u8);
        for batch in entry.batches() {
            out.put_i32(batch.last_sequence);
            out.put_i64(batch.last_offset.0);
            out.put_i32(batch.offset_delta);
            out.put_i64(batch.timestamp);
        }
    }
}

/// Decodes a snapshot. Returns `None` unless it is valid for a log that ends at `end`.
pub(crate) fn decode(bytes: &[u8], end: Offset) -> Option<Producers> {
    let mut buf = bytes;
    if buf.len() < PREFIX_BYTES + 4 || buf.get_i16() != VERSION {
        return None;
    }
    if buf.get_u32() != crc32c::crc32c(&bytes[PREFIX_BYTES..]) {
        return None;
    }
    let count = usize::try_from(buf.get_i32()).ok()?;
    if count > buf.len() / ENTRY_BYTES {
        return None;
    }
    let mut producers = Producers::default();
    for _ in 0..count {
        let (id, entry) = decode_entry(&mut buf, end)?;
        producers.restore(id, entry)?;
    }
    decode_rings(buf, end, &mut producers)?;
    Some(producers)
}

/// Encodes a block of idle producers: a snapshot's length, the snapshot, then for each producer the
/// data that distinguishes a late marker or batch from a new one, and a CRC-32C over that last
/// part.
pub(super) fn encode_block(producers: &Producers, out: &mut Vec<u8>) {
    let snapshot = encode(producers);
    out.put_u32(snapshot.len() as u32);
    out.put_slice(&snapshot);
    let start = out.len();
    for (_, entry) in producers.iter() {
        out.put_i64(entry.last_marker.map_or(-1, |offset| offset.0));
        out.put_i64(entry.last_ended);
    }
    out.put_u32(crc32c::crc32c(&out[start..]));
}

pub(super) fn decode_block(mut bytes: &[u8], end: Offset) -> Option<Producers> {
    let len_bytes = bytes.try_get_u32().ok()? as usize;
    let (snapshot, rest) = bytes.split_at_checked(len_bytes)?;
    let (mut markers, crc) = rest.split_last_chunk()?;
    if crc32c::crc32c(markers) != u32::from_be_bytes(*crc) {
        return None;
    }
    let mut producers = decode(snapshot, end)?;
    for entry in producers.entries.values_mut() {
        entry.last_marker = Some(Offset(markers.try_get_i64().ok()?)).filter(|at| at.0 >= 0);
        entry.last_ended = markers.try_get_i64().ok()?;
    }
    Some(producers)
}

/// Decodes one of Kafka's producer entries. The caller has checked that `buf` is long enough.
fn decode_entry(buf: &mut &[u8], end: Offset) -> Option<(i64, ProducerEntry)> {
    let id = buf.get_i64();
    let mut entry = ProducerEntry::new(buf.get_i16());
    let last_sequence = buf.get_i32();
    let last_offset = Offset(buf.get_i64());
    let offset_delta = buf.get_i32();
    entry.last_timestamp = buf.get_i64();
    entry.coordinator_epoch = buf.get_i32();
    let first = Offset(buf.get_i64());
    if id < 0 || last_offset >= end || first >= end {
        return None;
    }
    entry.current_transaction_first_offset = (first.0 >= 0).then_some(first);
    if last_offset.0 >= 0 {
        let timestamp = entry.last_timestamp;
        let batch = ProducerBatch {
            last_sequence,
            last_offset,
            offset_delta,
            timestamp,
        };
        sound(&batch).then(|| entry.push(batch))?;
    }
    Some((id, entry))
}

/// Decodes Ottla's extension, which Kafka's files lack. Any other trailing data is rejected.
fn decode_rings(mut buf: &[u8], end: Offset, producers: &mut Producers) -> Option<()> {
    if buf.is_empty() {
        return Some(());
    }
    if buf.len() < 8 {
        return None;
    }
    let timed = match buf.get_u32() {
        RINGS_MAGIC => true,
        RINGS_MAGIC_1 => false,
        _ => return None,
    };
    for _ in 0..buf.get_u32() {
        if buf.len() < RING_HEAD_BYTES + if timed { WRITTEN_BYTES } else { 0 } {
            return None;
        }
        let written_ms = if timed { buf.get_i64() } else { UNKNOWN_TIME };
        let entry = producers.entries.get_mut(&buf.get_i64())?;
        let count = usize::from(buf.get_u8());
        if count > RING_BATCHES || buf.len() < count * RING_ENTRY_BYTES {
            return None;
        }
        entry.written_ms = written_ms;
        entry.ring_len = 0;
        let mut previous = Offset(-1);
        for _ in 0..count {
            let batch = ProducerBatch {
                last_sequence: buf.get_i32(),
                last_offset: Offset(buf.get_i64()),
                offset_delta: buf.get_i32(),
                timestamp: buf.get_i64(),
            };
            if !sound(&batch) || batch.last_offset <= previous || batch.last_offset >= end {
                return None;
            }
            previous = batch.last_offset;
            entry.push(batch);
        }
    }
    buf.is_empty().then_some(())
}

fn sound(batch: &ProducerBatch) -> bool {
    batch.last_sequence >= -1
        && batch.offset_delta >= 0
        && i64::from(batch.offset_delta) <= batch.last_offset.0
}
