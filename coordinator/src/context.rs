//! The context that the broker provides for one command, and the replies and events that the
//! coordinator returns through it.

mod streams;

use ottla_protocol::error::ErrorCode;
use uuid::Uuid;

use crate::command::{JoinReply, SyncReply};
use crate::records::GroupRecord;
use crate::topics::{NoTopics, Topics};
use crate::writer::PartitionWriter;
pub use streams::{StreamsConfig, StreamsLimits, StreamsSettings};

/// The broker's handle for a request whose reply is delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The group limits from the broker's configuration. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    pub min_session_timeout_ms: i32,
    pub max_session_timeout_ms: i32,
    pub initial_rebalance_delay_ms: i32,
    /// The maximum number of members in a classic group.
    pub max_size: usize,
    pub offset_metadata_max_bytes: usize,
    pub offsets_retention_ms: i64,
    pub consumer: ConsumerLimits,
    pub share: ShareGroupLimits,
    pub streams: StreamsLimits,
    /// Whether to refuse the heartbeats that Kafka refuses, although the member could go on.
    pub is_strict: bool,
}

/// The `group.share.*` configuration keys that apply to members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareGroupLimits {
    pub max_size: usize,
    pub timing: Timing,
}

impl Default for ShareGroupLimits {
    /// Kafka's defaults.
    fn default() -> ShareGroupLimits {
        ShareGroupLimits {
            max_size: 200,
            timing: Timing::default(),
        }
    }
}

/// The intervals of a group whose assignment is computed by the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    /// The minimum interval between two target assignments of a group.
    pub assignment_interval_ms: i32,
}

impl Default for Timing {
    /// Kafka's defaults.
    fn default() -> Timing {
        Timing {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
        }
    }
}

/// The `group.consumer.*` configuration keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerLimits {
    pub max_size: usize,
    /// Assignor names or Java class names, the default first. Unknown names are ignored.
    pub assignors: Vec<String>,
    pub migration_policy: MigrationPolicy,
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    /// The minimum interval between two target assignments of a group.
    pub assignment_interval_ms: i32,
    /// The maximum age of a regular expression's resolved topics.
    pub regex_refresh_interval_ms: i64,
}

impl Default for ConsumerLimits {
    /// Kafka's defaults.
    fn default() -> ConsumerLimits {
        ConsumerLimits {
            max_size: usize::MAX,
            assignors: vec!["uniform".to_owned(), "range".to_owned()],
            migration_policy: MigrationPolicy::Bidirectional,
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            regex_refresh_interval_ms: 10 * 60 * 1_000,
        }
    }
}

/// The directions in which a group with members may be converted between the protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    Bidirectional,
    /// Classic groups become consumer groups.
    Upgrade,
    /// Consumer groups become classic groups.
    Downgrade,
    Disabled,
}

impl MigrationPolicy {
    /// Parses Kafka's name for a policy, case-insensitively.
    pub fn parse(name: &str) -> Option<MigrationPolicy> {
        match name.to_ascii_lowercase().as_str() {
            "bidirectional" => Some(MigrationPolicy::Bidirectional),
            "upgrade" => Some(MigrationPolicy::Upgrade),
            "downgrade" => Some(MigrationPolicy::Downgrade),
            "disabled" => Some(MigrationPolicy::Disabled),
            _ => None,
        }
    }

    pub fn upgrades(self) -> bool {
        matches!(
            self,
            MigrationPolicy::Bidirectional | MigrationPolicy::Upgrade
        )
    }

    pub fn downgrades(self) -> bool {
        matches!(
            self,
            MigrationPolicy::Bidirectional | MigrationPolicy::Downgrade
        )
    }
}

/// The configuration of one group for each group type, already clamped to the broker's bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupConfig {
    pub consumer: TimingConfig,
    pub share: TimingConfig,
    pub streams: StreamsConfig,
}

/// The intervals that are set on one group. `None` uses the broker's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimingConfig {
    pub session_timeout_ms: Option<i32>,
    pub heartbeat_interval_ms: Option<i32>,
    pub assignment_interval_ms: Option<i32>,
}

impl TimingConfig {
    /// Fills in the intervals that the group does not set.
    pub(crate) fn or(self, defaults: Timing) -> Timing {
        Timing {
            session_timeout_ms: self
                .session_timeout_ms
                .unwrap_or(defaults.session_timeout_ms),
            heartbeat_interval_ms: self
                .heartbeat_interval_ms
                .unwrap_or(defaults.heartbeat_interval_ms),
            assignment_interval_ms: self
                .assignment_interval_ms
                .unwrap_or(defaults.assignment_interval_ms),
        }
    }
}

impl Default for GroupLimits {
    /// Kafka's defaults.
    fn default() -> GroupLimits {
        GroupLimits {
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            max_size: usize::MAX,
            offset_metadata_max_bytes: 4_096,
            offsets_retention_ms: 7 * 24 * 3_600_000,
            consumer: ConsumerLimits::default(),
            share: ShareGroupLimits::default(),
            streams: StreamsLimits::default(),
            is_strict: false,
        }
    }
}

/// The reply to a request that may be delayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Join(JoinReply),
    Sync(SyncReply),
}

/// The inputs and outputs of one command.
pub struct CommandContext<'a> {
    pub now_ms: i64,
    pub limits: &'a GroupLimits,
    pub writer: &'a mut dyn PartitionWriter<GroupRecord>,
    pub new_id: &'a mut dyn FnMut() -> Uuid,
    pub topics: &'a dyn Topics,
    /// Looks up a group's configuration by group id.
    pub configs: &'a dyn Fn(&str) -> GroupConfig,
    /// The replies completed during this command, including replies to other members' waiting
    /// requests.
    pub answers: Vec<(Token, Answer)>,
    /// The events of this command, for logs and metrics: rebalances with their reasons, and removed
    /// members.
    pub events: Vec<GroupEvent>,
    /// Collects the records to append while several commands are executed as a batch.
    pub(crate) held: Option<Vec<GroupRecord>>,
}

/// The cause of a rebalance, for metrics. The accompanying reason is free text for logs and
/// includes member ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebalanceCause {
    MemberJoined,
    MemberLeft,
    /// A member was removed because its session timed out or it did not rejoin in time.
    MemberRemoved,
    /// The leader rejoined to request a new assignment.
    LeaderRejoined,
    /// A member changed its subscription or its supported protocols.
    SubscriptionChanged,
    /// The partitions of the subscribed topics changed.
    TopicsChanged,
    /// The assignment could not be written to the log.
    AssignmentLost,
}

impl RebalanceCause {
    pub const ALL: [RebalanceCause; 7] = [
        RebalanceCause::MemberJoined,
        RebalanceCause::MemberLeft,
        RebalanceCause::MemberRemoved,
        RebalanceCause::LeaderRejoined,
        RebalanceCause::SubscriptionChanged,
        RebalanceCause::TopicsChanged,
        RebalanceCause::AssignmentLost,
    ];

    /// Returns the metric label value.
    pub fn name(self) -> &'static str {
        match self {
            RebalanceCause::MemberJoined => "member_joined",
            RebalanceCause::MemberLeft => "member_left",
            RebalanceCause::MemberRemoved => "member_removed",
            RebalanceCause::LeaderRejoined => "leader_rejoined",
            RebalanceCause::SubscriptionChanged => "subscription_changed",
            RebalanceCause::TopicsChanged => "topics_changed",
            RebalanceCause::AssignmentLost => "assignment_lost",
        }
    }
}

/// Why the coordinator removed a member that did not leave by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RemovalCause {
    /// The member's session timed out.
    Session,
    /// The member did not rejoin, or did not revoke its partitions, within the rebalance timeout.
    Rebalance,
    /// The member joined but did not send SyncGroup.
    Sync,
}

impl RemovalCause {
    pub const ALL: [RemovalCause; 3] = [
        RemovalCause::Session,
        RemovalCause::Rebalance,
        RemovalCause::Sync,
    ];

    /// Returns the metric label value.
    pub fn name(self) -> &'static str {
        match self {
            RemovalCause::Session => "session_timeout",
            RemovalCause::Rebalance => "rebalance_timeout",
            RemovalCause::Sync => "sync_timeout",
        }
    }

    /// Returns the text that explains a member's removal in the broker's log.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            RemovalCause::Session => "its session timed out",
            RemovalCause::Rebalance => "it did not join again within the rebalance timeout",
            RemovalCause::Sync => "it joined but did not sync within the rebalance timeout",
        }
    }
}

/// An event to log or to count in a metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// A rebalance begins.
    RebalanceStarted {
        group: String,
        cause: RebalanceCause,
        reason: String,
    },
    /// The join phase has ended and a new generation has started.
    GenerationCompleted {
        group: String,
        generation: i32,
        members: usize,
    },
    /// A member was removed because its session timed out or it did not rejoin in time.
    MemberExpired {
        group: String,
        member: String,
        cause: RemovalCause,
        reason: &'static str,
    },
    /// The group was converted to the other type, `classic` or `consumer`.
    Converted { group: String, to: &'static str },
    /// Offsets were deleted because their retention time had passed.
    OffsetsExpired { group: String, count: usize },
}

impl<'a> CommandContext<'a> {
    pub fn new(
        now_ms: i64,
        limits: &'a GroupLimits,
        writer: &'a mut dyn PartitionWriter<GroupRecord>,
        new_id: &'a mut dyn FnMut() -> Uuid,
    ) -> CommandContext<'a> {
        CommandContext {
            now_ms,
            limits,
            writer,
            new_id,
            topics: &NoTopics,
            configs: &|_| GroupConfig::default(),
            answers: Vec::new(),
            events: Vec::new(),
            held: None,
        }
    }

    /// Sets the cluster's topic metadata. A caller that has topics must set it for every command.
    #[must_use]
    pub fn with_topics(mut self, topics: &'a dyn Topics) -> CommandContext<'a> {
        self.topics = topics;
        self
    }

    /// Sets the lookup function for per-group configuration.
    #[must_use]
    pub fn with_configs(mut self, configs: &'a dyn Fn(&str) -> GroupConfig) -> CommandContext<'a> {
        self.configs = configs;
        self
    }

    pub fn answer(&mut self, token: Token, answer: Answer) {
        self.answers.push((token, answer));
    }

    pub(crate) fn fail_join(&mut self, token: Token, error: ErrorCode, member_id: &str) {
        self.answer(token, Answer::Join(JoinReply::error(error, member_id)));
    }

    pub(crate) fn fail_sync(&mut self, token: Token, error: ErrorCode) {
        self.answer(token, Answer::Sync(SyncReply::error(error)));
    }

    pub(crate) fn note_rebalance(&mut self, group: &str, cause: RebalanceCause, reason: &str) {
        self.events.push(GroupEvent::RebalanceStarted {
            group: group.to_owned(),
            cause,
            reason: reason.to_owned(),
        });
    }
}
