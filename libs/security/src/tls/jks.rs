//! Java's key store formats JKS and JCEKS, which differ only in how they encrypt keys.

use sha1::{Digest as _, Sha1};

use super::encrypted::utf16;

pub(super) const MAGIC: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];
const DIGEST_BYTES: usize = 20;
/// The format hashes this fixed string between the password and the entries.
const DIGEST_SALT: &[u8] = b"Mighty Aphrodite";

const PRIVATE_KEY: usize = 1;
const TRUSTED_CERTIFICATE: usize = 2;

pub(super) struct Entry<'a> {
    /// An EncryptedPrivateKeyInfo. `None`: the entry is a trusted certificate.
    pub key: Option<&'a [u8]>,
    pub chain: Vec<&'a [u8]>,
}

/// Returns true if the digest at the end of the store matches this password.
pub(super) fn opens_with(store: &[u8], password: &str) -> bool {
    let (entries, digest) = store.split_at(store.len().saturating_sub(DIGEST_BYTES));
    Sha1::digest([&utf16(password), DIGEST_SALT, entries].concat())[..] == *digest
}

/// Parses the entries. Returns `None` if the store is damaged or contains a secret key, which is a
/// serialized Java object.
pub(super) fn entries(store: &[u8]) -> Option<Vec<Entry<'_>>> {
    let mut reader = Reader(store.get(MAGIC[0].len()..)?);
    let has_types = reader.number(4)? == 2;
    let mut entries = Vec::new();
    for _ in 0..reader.number(4)? {
        let kind = reader.number(4)?;
        let _alias = reader.sized(2)?;
        let _created = reader.take(8)?;
        let (key, count) = match kind {
            PRIVATE_KEY => (Some(reader.sized(4)?), reader.number(4)?),
            TRUSTED_CERTIFICATE => (None, 1),
            _ => return None,
        };
        let mut chain = Vec::new();
        for _ in 0..count {
            if has_types {
                reader.sized(2)?;
            }
            chain.push(reader.sized(4)?);
        }
        entries.push(Entry { key, chain });
    }
    (reader.0.len() >= DIGEST_BYTES).then_some(entries)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn number(&mut self, width: usize) -> Option<usize> {
        let bytes = self.take(width)?.iter();
        Some(bytes.fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads length-prefixed bytes.
    fn sized(&mut self, width: usize) -> Option<&'a [u8]> {
        let count = self.number(width)?;
        self.take(count)
    }
}
