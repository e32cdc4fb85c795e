//! Client software that is known to write correct compressed batches and batch headers.
//!
//! Decompressing a batch for log validation costs more than all other work on it, so batches from
//! these clients are not decompressed (`ottla_storage::log::RecordWork`). A client is listed only
//! after `compat-tests/tests/known_clients.rs` has checked the unmodified client's output with
//! mixed, old and missing timestamps. The minimum version is the oldest one tested, or the one that
//! fixed the client's output.
//!
//! kafkajs and kafka-go must never be listed, because they sometimes write a wrong maximum
//! timestamp. They do not send a software name, and batches from unnamed software are always
//! decompressed. `docs/contributing/adr/0014-produce-walks-the-records.md` describes the effect of
//! a false software name.

/// Each client's software name, as sent in ApiVersions, and its minimum trusted version.
const KNOWN: &[(&str, [u32; 3])] = &[
    ("apache-kafka-java", [2, 8, 2]),
    // The Python binding of librdkafka. It reports its own version, not librdkafka's.
    ("confluent-kafka-python", [2, 16, 1]),
    ("kafka-python", [3, 0, 12]),
    // franz-go.
    ("kgo", [1, 22, 3]),
    // The version that kcat uses.
    ("librdkafka", [2, 0, 2]),
    // Versions up to 1.45.0 never set the maximum timestamp.
    ("sarama", [1, 45, 1]),
];

/// Whether compressed batches from this software may be appended without being decompressed.
pub fn is_trusted(name: &str, version: &str) -> bool {
    let row = KNOWN.iter().find(|(known, _)| *known == name);
    row.is_some_and(|(_, lowest)| numbers(version).is_some_and(|version| version >= *lowest))
}

/// Parses the three leading numbers of a version such as `4.4.0`, `v1.61.1` or `2.16.1-rc1`.
fn numbers(version: &str) -> Option<[u32; 3]> {
    let version = version.strip_prefix('v').unwrap_or(version);
    let mut parts = version.split(['.', '-']).map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next()??])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_known_from_its_lowest_good_version_on() {
        for (name, version, known) in [
            ("apache-kafka-java", "4.4.0", true),
            ("apache-kafka-java", "2.8.2", true),
            ("apache-kafka-java", "2.8.1", false),
            ("apache-kafka-java", "unknown", false),
            ("apache-kafka-java", "4", false),
            ("sarama", "v1.61.1", true),
            ("sarama", "v1.45.0", false),
            ("sarama", "dev", false),
            ("kafkajs", "2.2.4", false),
            ("", "", false),
        ] {
            assert_eq!(is_trusted(name, version), known, "{name} {version}");
        }
    }
}
