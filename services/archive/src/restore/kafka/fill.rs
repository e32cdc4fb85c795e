//! Appends the committed records of one partition. Those that an earlier run has appended are read
//! back and compared instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::vec;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::error::{Error, Outcome};
use ottla_client::plain::PlainWriter;
use ottla_client::record::Record;
use ottla_protocol::batch::Compression;
use ottla_protocol::error::ErrorCode;

use super::{changed, committed};
use crate::restore::copy::Job;

const APPEND_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Filled {
    /// The number of committed records, which is the new end offset.
    pub count: i64,
    /// An estimate of their size without compression.
    pub size_bytes: u64,
    /// The new offset for each old position of a group.
    pub positions: BTreeMap<i64, i64>,
}

/// Fills a log that ends at `end`. The result is incomplete if another partition has failed.
pub(super) fn partition(
    cluster: &mut Cluster,
    job: &Job<'_>,
    end: i64,
    positions: BTreeSet<i64>,
) -> Outcome<Filled> {
    let at = &job.at;
    let mut present = Present::new(cluster.another(), at, end)?;
    let mut writer = PlainWriter::start(cluster)?;
    let mut positions = positions.into_iter().peekable();
    let mut filled = Filled::default();
    let (mut pending, mut pending_bytes) = (Vec::new(), 0);
    let mut pending_codec = Compression::None;
    committed::each(job, |mut record, codec| {
        while let Some(old) = positions.next_if(|old| *old <= record.offset) {
            filled.positions.insert(old, filled.count);
        }
        record.offset = filled.count;
        filled.count += 1;
        filled.size_bytes += record.size_bytes() as u64;
        if record.offset < end {
            return present.compare(&record);
        }
        pending_bytes += record.size_bytes() + size_of::<Record>();
        if pending.is_empty() || codec != Compression::None && codec != pending_codec {
            writer.compressions.insert(at.0.clone(), codec);
            pending_codec = codec;
        }
        pending.push(record);
        if pending_bytes >= APPEND_BYTES {
            pending_bytes = 0;
            append(cluster, &mut writer, at, &std::mem::take(&mut pending))?;
        }
        Ok(())
    })?;
    if !job.is_aborted.load(Ordering::Relaxed) {
        append(cluster, &mut writer, at, &pending)?;
    }
    (filled.positions).extend(positions.map(|old| (old, filled.count)));
    Ok(filled)
}

/// Appends records, which must get the offsets that they have.
fn append(
    cluster: &mut Cluster,
    writer: &mut PlainWriter,
    at: &At,
    mut records: &[Record],
) -> Outcome {
    let explained = |error: Error| match error.code {
        Some(ErrorCode::MESSAGE_TOO_LARGE) => error.hint(format!(
            "raise the limit with `ottla topic config {} --set max.message.bytes=N`",
            at.0
        )),
        _ => error,
    };
    while let Some(first) = records.first() {
        let appended = writer.append_first_batches(cluster, &[(at.clone(), records)].into());
        // Nothing is appended if the batch has to be smaller.
        for batch in appended.map_err(explained)?.into_values() {
            if batch.base_offset != first.offset {
                let (wanted, found) = (first.offset, batch.base_offset);
                let why = format!("the record for offset {wanted} has got offset {found}");
                return Err(changed(at, &why));
            }
            records = &records[batch.records..];
        }
    }
    Ok(())
}

/// The records that the log has before this run.
struct Present<'a> {
    at: &'a At,
    reader: Reader,
    fetched: vec::IntoIter<Record>,
}

impl<'a> Present<'a> {
    fn new(cluster: Cluster, at: &'a At, end: i64) -> Outcome<Present<'a>> {
        let options = ReaderOptions {
            read_committed: false,
            has_end: true,
            endless: false,
            lost: None,
        };
        let mut reader = Reader::new(cluster, options);
        let span = Span {
            next_offset: 0,
            stop_offset: end,
        };
        if end > 0 {
            let leaders = reader.cluster.leaders(&[at.0.clone()].into())?;
            reader.assign([(at.clone(), span)].into(), leaders);
        }
        Ok(Present {
            at,
            reader,
            fetched: Vec::new().into_iter(),
        })
    }

    /// Fails unless the log's next record is `wanted`, at the same offset.
    fn compare(&mut self, wanted: &Record) -> Outcome {
        let is_same = self.next()?.is_some_and(|found| {
            (found.offset, &found.key, &found.value, &found.headers)
                == (wanted.offset, &wanted.key, &wanted.value, &wanted.headers)
                && (found.timestamp_ms == wanted.timestamp_ms || wanted.timestamp_ms < 0)
        });
        if is_same {
            return Ok(());
        }
        let why = format!("offset {} does not have the backup's record", wanted.offset);
        Err(changed(self.at, &why))
    }

    fn next(&mut self) -> Outcome<Option<Record>> {
        if self.fetched.as_slice().is_empty() {
            let began = ottla_platform::now();
            while self.fetched.as_slice().is_empty() && !self.reader.reached_end() {
                if ottla_platform::elapsed(began) > self.reader.cluster.timeout() * 3 {
                    return Err(Error::leader_not_available("reading the restored records"));
                }
                self.fetched = self.reader.poll()?.into_iter();
            }
        }
        Ok(self.fetched.next())
    }
}
