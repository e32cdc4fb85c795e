//! The settings of streams groups: the broker's defaults, and what one group overrides.

use super::{Timing, TimingConfig};

/// The `group.streams.*` configuration keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsLimits {
    pub max_size: usize,
    pub defaults: StreamsSettings,
}

impl Default for StreamsLimits {
    /// Kafka's defaults.
    fn default() -> StreamsLimits {
        StreamsLimits {
            max_size: usize::MAX,
            defaults: StreamsSettings {
                timing: Timing::default(),
                initial_delay_ms: 3_000,
                standby_replicas: 0,
                rack_aware_tags: Vec::new(),
            },
        }
    }
}

/// The settings that apply to one streams group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsSettings {
    pub timing: Timing,
    /// How long a group that was empty waits for more members before it assigns tasks.
    pub initial_delay_ms: i32,
    /// The number of standby tasks for each stateful task.
    pub standby_replicas: usize,
    /// The client tags that every member should have.
    pub rack_aware_tags: Vec<String>,
}

/// The `streams.*` keys that are set on one group. `None` uses the broker's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsConfig {
    pub timing: TimingConfig,
    pub initial_delay_ms: Option<i32>,
    pub standby_replicas: Option<usize>,
    pub rack_aware_tags: Option<Vec<String>>,
}

impl StreamsConfig {
    /// Fills in the settings that the group does not set.
    pub(crate) fn or(self, defaults: &StreamsSettings) -> StreamsSettings {
        let tags = self.rack_aware_tags;
        StreamsSettings {
            timing: self.timing.or(defaults.timing),
            initial_delay_ms: self.initial_delay_ms.unwrap_or(defaults.initial_delay_ms),
            standby_replicas: self.standby_replicas.unwrap_or(defaults.standby_replicas),
            rack_aware_tags: tags.unwrap_or_else(|| defaults.rack_aware_tags.clone()),
        }
    }
}
