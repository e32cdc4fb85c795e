//! The scenarios that every client runs, which are the columns of the matrix.

/// One scenario. Each client implements it in its own way and checks its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scenario {
    Metadata,
    TopicAdmin,
    ProduceConsume,
    Codecs,
    Offsets,
    Idempotent,
    Configs,
    Large,
    Acks,
    Errors,
    Transactions,
}

impl Scenario {
    pub const ALL: [Scenario; 11] = [
        Scenario::Metadata,
        Scenario::TopicAdmin,
        Scenario::ProduceConsume,
        Scenario::Codecs,
        Scenario::Offsets,
        Scenario::Idempotent,
        Scenario::Configs,
        Scenario::Large,
        Scenario::Acks,
        Scenario::Errors,
        Scenario::Transactions,
    ];

    /// Returns the name used in test names and in the clients' scripts.
    pub fn name(self) -> &'static str {
        match self {
            Scenario::Metadata => "metadata",
            Scenario::TopicAdmin => "topic_admin",
            Scenario::ProduceConsume => "produce_consume",
            Scenario::Codecs => "codecs",
            Scenario::Offsets => "offsets",
            Scenario::Idempotent => "idempotent",
            Scenario::Configs => "configs",
            Scenario::Large => "large",
            Scenario::Acks => "acks",
            Scenario::Errors => "errors",
            Scenario::Transactions => "transactions",
        }
    }

    /// Describes the scenario's steps and checks, for the generated page.
    pub fn description(self) -> &'static str {
        match self {
            Scenario::Metadata => {
                "The client reads the cluster id, the brokers, the controller, \
                                   and the topics with their partitions."
            }
            Scenario::TopicAdmin => {
                "The client creates, lists and deletes topics and adds \
                                     partitions. Invalid requests get the expected error codes."
            }
            Scenario::ProduceConsume => {
                "Keys, values, nulls, headers, timestamps, offsets and order are preserved, when \
                 reading from the start and from the middle."
            }
            Scenario::Codecs => {
                "The client produces and consumes with each codec that it \
                                 supports: none, gzip, snappy, lz4 and zstd."
            }
            Scenario::Offsets => {
                "The client looks up the earliest and the latest offset, an \
                                  offset by timestamp, and the offset with the newest timestamp."
            }
            Scenario::Idempotent => {
                "An idempotent producer stores every record once and in \
                                     order."
            }
            Scenario::Configs => {
                "The client describes, alters and resets configurations. An \
                                  invalid value is rejected."
            }
            Scenario::Large => {
                "Messages of 900 KB can be fetched, even with a smaller fetch limit. A message \
                 above the topic's limit is rejected."
            }
            Scenario::Acks => "The client produces with `acks` 0, 1 and all.",
            Scenario::Errors => {
                "An unknown topic and an offset out of range give the client's \
                                 usual errors."
            }
            Scenario::Transactions => {
                "The client copies a topic in transactions that include the group's offsets. One \
                 transaction is aborted and repeated. A read_committed consumer sees every copy \
                 once and in order, and a read_uncommitted consumer also sees the aborted \
                 copies."
            }
        }
    }
}
