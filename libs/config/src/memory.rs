//! The memory budgets, as shares of `ottla.memory.bytes`.
//!
//! Each budget has the size that suits a large machine, and shrinks with the memory below that. The
//! budgets that have a key get their share as the key's default, so a configured value wins and
//! DescribeConfigs reports the value in use.

use super::source::{Origin, StaticValues};

pub const KEY: &str = "ottla.memory.bytes";
/// Smaller limits do not shrink the budgets further, because the largest requests of a restore and
/// of HTTP must still fit.
const SCALED_FROM_BYTES: u64 = 192 << 20;

/// A budget is one part in `divisor` of the memory, but at most `bytes_max`.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    divisor: u64,
    bytes_max: u64,
}

const fn budget(divisor: u64, bytes_max: u64) -> Budget {
    Budget { divisor, bytes_max }
}

impl Budget {
    /// Requests that are being received or validated.
    pub const REQUESTS: Budget = budget(8, 1 << 30);
    /// What the large batches that are being validated may decompress to.
    pub const VALIDATION: Budget = budget(8, 2 << 30);
    /// Large responses that were copied into memory and are not sent yet.
    pub const RESPONSES: Budget = budget(16, 1 << 30);
    /// The windows of all replica fetchers.
    pub const REPLICA_WINDOWS: Budget = budget(16, 1 << 30);
    /// Results of state queries that have not been fetched. A client accepts no more than the
    /// maximum in one response.
    pub const STATE_RESULTS: Budget = budget(16, 250 << 20);
    /// One comparison of keys that runs in the broker, such as a diff over HTTP.
    pub const COMPARISON: Budget = budget(16, u64::MAX);
    /// One fold over HTTP.
    pub const FOLD: Budget = budget(64, 32 << 20);
    /// Batches that wait for the journals of all log directories.
    pub const JOURNAL_BUFFERS: Budget = budget(32, 256 << 20);
    /// Each of the smaller caches.
    pub const CACHE: Budget = budget(64, 64 << 20);
    /// Requests of clients that have not logged in.
    pub const LOGINS: Budget = budget(64, 32 << 20);
    pub const HTTP_BODIES: Budget = budget(32, 64 << 20);
    /// One page of records over HTTP. Every connection may hold one, as JSON.
    pub const HTTP_PAGE: Budget = budget(1024, 4 << 20);
    /// The objects that the archiver builds and uploads.
    pub const ARCHIVE_WRITES: Budget = budget(8, 128 << 20);
    /// The cache of archived objects.
    pub const ARCHIVE_READS: Budget = budget(32, 128 << 20);
    /// One Fetch response that a link receives.
    pub const LINK_FETCH: Budget = budget(64, 32 << 20);
    /// One data file of a table.
    pub const TABLE_FILE: Budget = budget(64, 64 << 20);
}

/// The keys whose default is a budget. Each maximum is the key's built-in default.
const KEYED: [(&str, Budget); 8] = [
    ("queued.max.request.bytes", Budget::REQUESTS),
    ("socket.request.max.bytes", budget(8, 100 << 20)),
    ("fetch.max.bytes", budget(128, 55 << 20)),
    ("replica.fetch.response.max.bytes", budget(64, 10 << 20)),
    ("log.cleaner.dedupe.buffer.size", budget(32, 128 << 20)),
    ("ottla.state.memory.bytes", budget(32, 256 << 20)),
    ("ottla.tail.memory.bytes", Budget::CACHE),
    ("ottla.tier.memory.bytes", budget(8, 256 << 20)),
];

/// The memory that the broker may use, including its page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// `None` if it is unknown. Every budget then has its maximum.
    pub limit_bytes: Option<u64>,
}

impl Memory {
    fn scaled_bytes(self) -> u64 {
        self.limit_bytes.unwrap_or(u64::MAX).max(SCALED_FROM_BYTES)
    }

    pub fn bytes_for(self, budget: Budget) -> usize {
        let bytes = (self.scaled_bytes() / budget.divisor).min(budget.bytes_max);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Whether memory is so short that freed buffers must go back to the operating system, although
    /// allocating them again costs page faults.
    pub fn is_short(self) -> bool {
        self.scaled_bytes() <= 1 << 30
    }

    /// Returns how many HTTP readers of one kind may run, each of which holds a Fetch response or
    /// a page of a state.
    pub fn readers(self, readers_max: usize) -> usize {
        (self.scaled_bytes() / (32 << 20)).min(readers_max as u64) as usize
    }
}

/// Lowers the defaults of the keys that the operator has not set.
pub(crate) fn set_defaults(values: &mut StaticValues) {
    let limit_bytes = values.text(KEY).and_then(|text| text.trim().parse().ok());
    let memory = Memory { limit_bytes };
    for (key, budget) in KEYED {
        let bytes = memory.bytes_for(budget);
        if values.get(key).is_none() && (bytes as u64) < budget.bytes_max {
            values.set(key, bytes.to_string(), Origin::Default);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::describe::{ConfigSource, describe_broker};
    use crate::{Config, broker_key};

    #[test]
    fn with_enough_memory_every_key_keeps_its_built_in_default() {
        let config = Config::from_pairs([(KEY, "8589934592")]).unwrap();
        for (key, budget) in KEYED {
            assert_eq!(config.static_values.get(key), None);
            let default = broker_key(key).unwrap().default.unwrap();
            assert!(default == "-1" || default == budget.bytes_max.to_string());
        }
    }

    #[test]
    fn a_small_limit_lowers_the_defaults_but_no_configured_value() {
        let pairs = [(KEY, "268435456"), ("ottla.tail.memory.bytes", "99999999")];
        let config = Config::from_pairs(pairs).unwrap();
        assert_eq!(config.queued_max_request_bytes, Some(32 << 20));
        assert_eq!(config.tail_memory_bytes, 99_999_999);

        let none = BTreeMap::<&str, &str>::new();
        let dynamic = BTreeMap::from([("log.cleaner.dedupe.buffer.size", "77777777")]);
        let live = config.with_dynamic(&none, &dynamic);
        assert_eq!(live.state_memory_bytes, 8 << 20);
        assert_eq!(live.log_cleaner.dedupe_buffer_size, 77_777_777);

        let entries = describe_broker(&none, &dynamic, &config);
        let described = |name: &str| {
            let entry = entries.iter().find(|entry| entry.name == name).unwrap();
            (entry.value.as_deref().unwrap(), entry.source)
        };
        let state = described("ottla.state.memory.bytes");
        assert_eq!(state, ("8388608", ConfigSource::Default));
        let tail = described("ottla.tail.memory.bytes");
        assert_eq!(tail, ("99999999", ConfigSource::StaticBroker));
    }
}
