//! The encoding of who has written which offsets of a log, as it is stored and sent to followers.
//!
//! A run is three of Kafka's varlongs: its distance from the previous run, its number of offsets,
//! and the number of its writer. The first use of a number is followed by the writer's two names.
//! The input is untrusted: decoding validates it, and uses memory in proportion to its length.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::append_times::optional;
use crate::types::Offset;
use crate::wire::{Reader, put_string, put_varlong};

/// The maximum length of a principal, and that of a client id.
pub const NAME_BYTES_MAX: usize = 512;
/// The maximum size of an encoded run, including the names of a new writer.
pub const RUN_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 34;

/// The client that has sent a batch.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer {
    principal: Box<str>,
    client_id: Box<str>,
}

impl Writer {
    /// Returns `None` if a name is too long. A shortened name could be that of another client.
    pub fn new(principal: &str, client_id: &str) -> Option<Arc<Writer>> {
        (principal.len().max(client_id.len()) <= NAME_BYTES_MAX).then(|| {
            Arc::new(Writer {
                principal: principal.into(),
                client_id: client_id.into(),
            })
        })
    }

    pub fn principal(&self) -> &str {
        &self.principal
    }

    pub fn client_id(&self) -> &str {
        &self.client_id
    }
}

/// Consecutive offsets that one writer has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterRun {
    pub from: Offset,
    pub end: Offset,
    pub writer: Arc<Writer>,
}

/// Encodes runs in ascending order.
#[derive(Default)]
pub struct RunEncoder {
    numbers: BTreeMap<Arc<Writer>, usize>,
    count: usize,
    end: Offset,
}

impl RunEncoder {
    /// Encodes as many runs as fit into `max_bytes` of `out`, and returns their number. After a run
    /// that did not fit, the encoder is unchanged and can continue.
    pub fn put(&mut self, out: &mut BytesMut, runs: &[WriterRun], max_bytes: usize) -> usize {
        for (done, run) in runs.iter().enumerate() {
            // The encoding cannot express an overlap, which would move all later runs.
            let from = run.from.max(self.end);
            if from >= run.end {
                continue;
            }
            let len = out.len();
            let known = self.numbers.get(&run.writer).copied();
            put_varlong(out, from - self.end);
            put_varlong(out, run.end - from);
            put_varlong(out, known.unwrap_or(self.count) as i64);
            if known.is_none() {
                put_string(out, true, &run.writer.principal);
                put_string(out, true, &run.writer.client_id);
            }
            if out.len() > max_bytes {
                out.truncate(len);
                return done;
            }
            if known.is_none() {
                self.numbers.insert(Arc::clone(&run.writer), self.count);
                self.count += 1;
            }
            self.end = run.end;
        }
        runs.len()
    }
}

/// Decodes the output of one [`RunEncoder`], which may come in several parts.
#[derive(Default)]
pub struct RunDecoder {
    writers: Vec<Arc<Writer>>,
    end: Offset,
}

impl RunDecoder {
    /// Decodes the rest of `reader`. After `None`, the decoder is unusable.
    pub fn read(&mut self, reader: &mut Reader<'_>) -> Option<Vec<WriterRun>> {
        let mut runs = Vec::new();
        while reader.remaining() > 0 {
            let from = self.end.checked_add(optional(reader)??)?;
            self.end = from.checked_add(optional(reader)?.filter(|count| *count > 0)?)?;
            let number = usize::try_from(optional(reader)??).ok()?;
            if number == self.writers.len() {
                let principal = reader.string(true).ok()?;
                let writer = Writer::new(principal, reader.string(true).ok()?)?;
                self.writers.push(writer);
            }
            runs.push(WriterRun {
                from,
                end: self.end,
                writer: Arc::clone(self.writers.get(number)?),
            });
        }
        Some(runs)
    }

    /// Returns an encoder that continues after the decoded runs.
    pub fn into_encoder(self) -> RunEncoder {
        RunEncoder {
            count: self.writers.len(),
            numbers: self.writers.into_iter().zip(0..).collect(),
            end: self.end,
        }
    }
}

/// Encodes the runs that accompany `batch_bytes` of batches to a follower. The last runs are
/// omitted if their names would make the response several times as large.
pub fn encode_runs(runs: &[WriterRun], batch_bytes: u64) -> Bytes {
    let max_bytes = RUN_BYTES_MAX + 3 * batch_bytes as usize;
    let mut out = BytesMut::new();
    RunEncoder::default().put(&mut out, runs, max_bytes);
    out.freeze()
}

pub fn decode_runs(bytes: &[u8]) -> Option<Vec<WriterRun>> {
    RunDecoder::default().read(&mut Reader::new(bytes))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn run(from: i64, end: i64, client_id: &str) -> WriterRun {
        WriterRun {
            from: Offset(from),
            end: Offset(end),
            writer: Writer::new("User:a", client_id).unwrap(),
        }
    }

    #[test]
    fn a_name_is_encoded_once() {
        let runs = [run(5, 7, "x"), run(7, 8, ""), run(10, 11, "x")];
        let bytes = encode_runs(&runs, 0);
        let expected = b"\x0a\x04\x00\x07User:a\x02x\x00\x02\x02\x07User:a\x01\x04\x02\x00";
        assert_eq!(&bytes[..], expected);
        assert_eq!(decode_runs(&bytes).unwrap(), runs);
    }

    #[test]
    fn long_names_do_not_multiply_the_size_of_a_response() {
        let runs = Vec::from_iter((0..100).map(|at| run(at, at + 1, &format!("{at:500}"))));
        let bytes = encode_runs(&runs, 1_000);
        assert!(bytes.len() <= RUN_BYTES_MAX + 3_000);
        assert_eq!(decode_runs(&bytes).unwrap(), runs[..7]);
        assert_eq!(Writer::new("User:a", &"x".repeat(513)), None);
    }

    #[test]
    fn invalid_runs_are_rejected() {
        let undefined_writer = b"\x00\x02\x02";
        let empty_run = b"\x00\x00\x00\x01\x01";
        let negative_distance = b"\x01\x02\x00\x01\x01";
        let short_name = b"\x00\x02\x00\x09a";
        let all: [&[u8]; 4] = [undefined_writer, empty_run, negative_distance, short_name];
        assert_eq!(all.map(decode_runs), [None, None, None, None]);
    }
}
