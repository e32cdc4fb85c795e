//! Computes the CRC-32C of a batch, using the library that is faster on this processor.

/// For shorter inputs, setting up the wide SIMD registers costs more time than it saves.
const WIDE_BYTES_MIN: usize = 256;

/// Returns the CRC-32C of `bytes`.
pub fn checksum(bytes: &[u8]) -> u32 {
    if bytes.len() >= WIDE_BYTES_MIN && multiplies_wide() {
        crc_fast::crc32_iscsi(bytes)
    } else {
        crc32c::crc32c(bytes)
    }
}

#[cfg(target_arch = "x86_64")]
fn multiplies_wide() -> bool {
    is_x86_feature_detected!("vpclmulqdq") && is_x86_feature_detected!("avx512vl")
}

#[cfg(not(target_arch = "x86_64"))]
fn multiplies_wide() -> bool {
    false
}

#[cfg(test)]
mod tests {
    #[test]
    fn both_libraries_agree_at_any_length_and_alignment() {
        let bytes: Vec<u8> = (0..70_000u32).map(|n| (n * 31 + n / 251) as u8).collect();
        for len in (0..2_100).chain([16_383, 16_384, 65_537]) {
            let part = &bytes[len % 67..][..len];
            assert_eq!(crc_fast::crc32_iscsi(part), crc32c::crc32c(part), "{len}");
        }
    }
}
