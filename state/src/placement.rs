//! The default partitioners of the main client families, which map a key to a partition.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// The partitioners of the Java client, librdkafka and sarama.
const PARTITIONERS: [fn(&[u8], i32) -> i32; 3] = [partition_of_key, by_crc32, by_fnv1a];

/// A bit set of the partitioners that are consistent with the partition of every key seen so far.
/// If one partitioner is consistent with all partitions of a topic, no key is in two partitions,
/// and keys need not be compared across partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placements {
    partition_count: i32,
    fitting: u8,
}

impl Placements {
    pub fn all(partition_count: i32) -> Placements {
        Placements {
            partition_count,
            fitting: (1 << PARTITIONERS.len()) - 1,
        }
    }

    pub fn partition_count(self) -> i32 {
        self.partition_count
    }

    #[inline]
    pub fn note(&mut self, key: &[u8], partition: i32) {
        for (bit, place) in PARTITIONERS.iter().enumerate() {
            let is_candidate = self.partition_count > 1 && self.fitting & (1 << bit) != 0;
            if is_candidate && place(key, self.partition_count) != partition {
                self.fitting &= !(1 << bit);
            }
        }
    }

    /// Intersects two sets. Results for different partition counts are not comparable, so they
    /// leave no partitioner.
    pub fn and(mut self, other: Placements) -> Placements {
        if self.partition_count == other.partition_count {
            self.fitting &= other.fitting
        } else {
            self.fitting = 0
        }
        self
    }

    /// Whether one partitioner is consistent with all of the sets.
    pub fn agree(all: impl Iterator<Item = Placements>) -> bool {
        all.reduce(Placements::and)
            .is_none_or(|all| all.fitting != 0)
    }
}

/// The partition that librdkafka chooses for a key that is not empty.
pub fn by_crc32(key: &[u8], partition_count: i32) -> i32 {
    (crc32(key) % partition_count as u32) as i32
}

/// Computes CRC-32. Short keys use a lookup table, because the library's overhead equals the
/// table's time for a hundred bytes.
fn crc32(key: &[u8]) -> u32 {
    static OF_BYTE: LazyLock<[u32; 256]> = LazyLock::new(|| {
        let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0xedb8_8320);
        std::array::from_fn(|byte| (0..8).fold(byte as u32, shift))
    });
    if key.len() > 100 {
        let mut crc = flate2::Crc::new();
        crc.update(key);
        return crc.sum();
    }
    let of_byte = &*OF_BYTE;
    let step = |crc: u32, byte: &u8| (crc >> 8) ^ of_byte[usize::from(crc as u8 ^ byte)];
    !key.iter().fold(!0, step)
}

/// The partition that Sarama chooses.
pub fn by_fnv1a(key: &[u8], partition_count: i32) -> i32 {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    (key.iter().fold(0x811c_9dc5, step) as i32 % partition_count).abs()
}

/// The partition Kafka's Java client chooses: positive murmur2 modulo the number of partitions.
pub fn partition_of_key(key: &[u8], partition_count: i32) -> i32 {
    (murmur2(key) & 0x7fff_ffff) as i32 % partition_count
}

/// MurmurHash2, 32 bits, with the seed that Kafka's clients use.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;
    let mut hash = SEED ^ data.len() as u32;
    let (words, rest) = data.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (index, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_have_the_checksum_of_zlib() {
        let bytes: Vec<u8> = (0..=255).rev().collect();
        for key in (0..=128).flat_map(|len| [&bytes[..len], &bytes[128..][..len]]) {
            let mut crc = flate2::Crc::new();
            crc.update(key);
            assert_eq!(crc32(key), crc.sum());
        }
    }

    #[test]
    fn keys_go_where_the_java_client_sends_them() {
        // Reference values of Kafka's own murmur2 (signed there).
        assert_eq!(murmur2(b"21") as i32, -973_932_308);
        assert_eq!(murmur2(b"foobar") as i32, -790_332_482);
        assert_eq!(murmur2(b"a-little-bit-long-string") as i32, -985_981_536);
        assert_eq!(murmur2(b"abc") as i32, 479_470_107);
        assert!((0..7).contains(&partition_of_key(b"21", 7)));
    }
}
