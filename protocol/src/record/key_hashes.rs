//! Hashes the keys of a small batch in the same pass that validates its records. The broker orders
//! the appends of equal keys by these hashes, which are never stored or sent.

use std::hash::{DefaultHasher, Hasher as _};

use super::RecordLimits;
use super::rewrite::{RecordHead, RewriteError, Sink, read_into};
use crate::batch::{BatchHeader, RecordBatchView};

const BATCH_RECORDS_MAX: i32 = 64;
const BATCH_BYTES_MAX: usize = 16 << 10;

/// Whether a batch is small enough for its keys to be ordered. The round trip of a larger one
/// rarely fits into a millisecond.
pub fn has_few_keys(header: &BatchHeader) -> bool {
    header.record_count <= BATCH_RECORDS_MAX && header.size_bytes() <= BATCH_BYTES_MAX
}

/// Like [`super::inspect`], and returns the hash of each key that is not null.
pub fn hash_keys(
    view: RecordBatchView<'_>,
    limits: RecordLimits,
    each: impl FnMut(&RecordHead),
) -> Result<Vec<u64>, RewriteError> {
    let count = view.header().record_count.clamp(0, BATCH_RECORDS_MAX);
    let mut keys = Keys {
        hashes: Vec::with_capacity(count as usize),
        hasher: DefaultHasher::new(),
        missing_bytes: 0,
    };
    read_into(view, limits, each, &mut keys)?;
    Ok(keys.hashes)
}

struct Keys {
    hashes: Vec<u64>,
    /// The state of a key that arrives in pieces.
    hasher: DefaultHasher,
    missing_bytes: usize,
}

impl Sink for Keys {
    const DISCARDS: bool = true;

    fn whole_key(&mut self, key: &[u8]) {
        self.hasher.write(key);
        self.hashes.push(std::mem::take(&mut self.hasher).finish());
    }

    fn begin(&mut self, _: &RecordHead, key_len: i32, _: usize) -> bool {
        self.missing_bytes = usize::try_from(key_len).unwrap_or(0);
        if key_len == 0 {
            self.whole_key(&[]);
        }
        true
    }

    fn piece(&mut self, bytes: &[u8]) {
        // The key comes first, and no piece spans two fields.
        if bytes.len() < self.missing_bytes {
            self.missing_bytes -= bytes.len();
            self.hasher.write(bytes);
        } else if std::mem::take(&mut self.missing_bytes) > 0 {
            self.whole_key(bytes);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Compression};

    #[test]
    fn a_key_has_one_hash_whether_it_is_read_whole_or_in_pieces() {
        // The long fields are larger than the buffer of the decompressor.
        let long = vec![7; 40_000];
        let keys: [Option<&[u8]>; 4] = [Some(b"a"), None, Some(b""), Some(&long)];
        let hashes = |compression, value: &[u8]| {
            let mut builder = BatchBuilder::new().compression(compression);
            for key in keys {
                builder.append(0, key, Some(value), &[]);
            }
            let batch = builder.build().unwrap();
            hash_keys(batch.view(), RecordLimits::default(), |_| ()).unwrap()
        };
        let whole = hashes(Compression::None, b"v");
        assert!(matches!(whole[..], [a, b, c] if a != b && b != c && a != c));
        for compression in Compression::ALL {
            assert_eq!(hashes(compression, b"v"), whole, "{compression:?}");
            assert_eq!(hashes(compression, &long), whole, "{compression:?}");
        }
    }
}
