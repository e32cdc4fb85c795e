//! The clients as group members: the rows of the second matrix, and how each is started.

use super::scenarios::GroupScenario::{self, *};
use crate::jvm;
use ottla_testkit::needs::{
    GO_CLIENTS, JAVA, JAVA_2_8, KCAT, NODE, NODE_CLIENTS, Need, PYTHON_CLIENTS,
};
use ottla_testkit::process::{cache, root};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The arguments of a member.
pub type Options<'a> = BTreeMap<&'a str, &'a str>;

/// One client as a member of groups.
pub struct GroupClient {
    pub name: &'static str,
    /// The name and version shown on the generated page.
    pub title: &'static str,
    /// A description of how the client is run, for the generated page.
    pub how: &'static str,
    pub scenarios: &'static [GroupScenario],
    pub needs: &'static [Need],
    pub command: fn(&Options<'_>) -> Command,
    /// Options that every member of this row has.
    pub options: &'static [(&'static str, &'static str)],
    /// Whether the client takes no commands, commits automatically and leaves on SIGTERM. It then
    /// drops its buffered records, although it commits their offsets.
    pub closes_by_signal: bool,
    pub commits_when_told: bool,
    /// Whether the client supports the offset reset policy `none`.
    pub has_none: bool,
    /// Whether the client exposes the metadata of a committed offset.
    pub reads_notes: bool,
    /// Whether the client commits only partitions that it owns, and starts assigned partitions at
    /// their committed offsets. Otherwise it may redeliver committed records, or deliver stale ones
    /// from a partition that has moved, with Apache Kafka too.
    pub strict: bool,
    /// Whether a restarted group leader refrains from rejoining after it has fetched the topic's
    /// metadata. Rejoining causes a rebalance, as with Apache Kafka.
    pub quiet_leader: bool,
    /// Whether the client has an admin call to delete groups. Otherwise the Rust client deletes
    /// them.
    pub deletes_groups: bool,
}

/// The defaults, which fit most clients.
const USUAL: GroupClient = GroupClient {
    name: "",
    title: "",
    how: "",
    scenarios: &GroupScenario::ALL,
    needs: &[],
    command: |_| unreachable!("each client has its own"),
    options: &[],
    closes_by_signal: false,
    commits_when_told: true,
    has_none: true,
    reads_notes: true,
    strict: true,
    quiet_leader: true,
    deletes_groups: true,
};

/// Options that select the KIP-848 protocol, with broker-side assignment.
const NEW_PROTOCOL: &[(&str, &str)] = &[("protocol", "consumer")];

const EAGER: &[GroupScenario] = &[
    Start, Resume, Metadata, SeekTime, Rebalance, Static, Killed, Deleted, View,
];

pub const GROUP_CLIENTS: &[GroupClient] = &[
    GroupClient {
        name: "kcat",
        title: "kcat 1.7.1 (librdkafka 2.0.2)",
        how: "Debian's package, `kcat -G`, with its own automatic commits",
        scenarios: &[
            Start,
            Resume,
            Rebalance,
            Static,
            Cooperative,
            Killed,
            Deleted,
            View,
        ],
        needs: &[KCAT],
        command: kcat,
        closes_by_signal: true,
        commits_when_told: false,
        deletes_groups: false,
        ..USUAL
    },
    GroupClient {
        name: "rdkafka",
        title: "rdkafka for Rust 0.40 (librdkafka 2.16)",
        how: "the crate; `compat-tests/src/bin/rdkafka_member.rs`",
        command: |options| program(&rust_program(), options),
        ..USUAL
    },
    GroupClient {
        name: "confluent-kafka",
        title: "confluent-kafka for Python 2.16.2 (librdkafka 2.16)",
        how: "from PyPI; `compat-tests/clients/confluent_group.py`",
        needs: &[PYTHON_CLIENTS],
        command: |options| python("confluent_group.py", options),
        ..USUAL
    },
    GroupClient {
        name: "confluent-consumer",
        title: "confluent-kafka for Python 2.16.2, `group.protocol=consumer`",
        how: "the same program with the new protocol",
        needs: &[PYTHON_CLIENTS],
        command: |options| python("confluent_group.py", options),
        options: NEW_PROTOCOL,
        ..USUAL
    },
    GroupClient {
        name: "java",
        title: "Apache Kafka's Java consumer 4.4.0",
        how: "from Maven Central; `compat-tests/clients/GroupMember.java`",
        needs: &[JAVA],
        command: |options| java(jvm::current(), options),
        ..USUAL
    },
    GroupClient {
        name: "java-consumer",
        title: "Apache Kafka's Java consumer 4.4.0, `group.protocol=consumer`",
        how: "the same program with the new protocol (KIP-848); a static member is closed, not \
              killed, because it must release its instance id",
        needs: &[JAVA],
        command: |options| java(jvm::current(), options),
        options: NEW_PROTOCOL,
        ..USUAL
    },
    GroupClient {
        name: "java-2.8",
        title: "Apache Kafka's Java consumer 2.8.2",
        how: "the same program, compiled against and run with the client of 2021",
        needs: &[JAVA_2_8],
        command: |options| java(jvm::of_client_2_8(), options),
        ..USUAL
    },
    GroupClient {
        name: "kafka-python",
        title: "kafka-python 3.0.13",
        how: "from PyPI; `compat-tests/clients/kafka_python_group.py`. A static group leader \
              that returns may join twice, which causes a rebalance, so only the return of a \
              follower is checked for none. It refuses to \
              subscribe to a name with `@`, and so to a view",
        scenarios: &[
            Start,
            Resume,
            Metadata,
            SeekTime,
            Rebalance,
            Static,
            Cooperative,
            Killed,
            Deleted,
        ],
        needs: &[PYTHON_CLIENTS],
        command: |options| python("kafka_python_group.py", options),
        quiet_leader: false,
        ..USUAL
    },
    GroupClient {
        name: "aiokafka",
        title: "aiokafka 0.15.0",
        how: "from PyPI; `compat-tests/clients/aiokafka_group.py`",
        scenarios: EAGER,
        needs: &[PYTHON_CLIENTS],
        command: |options| python("aiokafka_group.py", options),
        reads_notes: false,
        deletes_groups: false,
        ..USUAL
    },
    GroupClient {
        name: "kafkajs",
        title: "kafkajs 2.2.4",
        how: "from npm; `compat-tests/clients/kafkajs_group.mjs`",
        scenarios: &[
            Start, Resume, Metadata, SeekTime, Rebalance, Killed, Deleted, View,
        ],
        needs: &[NODE_CLIENTS],
        command: |options| node("kafkajs_group.mjs", options),
        has_none: false,
        ..USUAL
    },
    GroupClient {
        name: "platformatic",
        title: "@platformatic/kafka 2.20.0",
        how: "from npm; `compat-tests/clients/platformatic_group.mjs`. In a \
              rebalance it may read again what was committed, with Apache Kafka, too; that nothing \
              is lost is checked",
        scenarios: &[
            Start, Resume, SeekTime, Rebalance, Static, Killed, Deleted, View,
        ],
        needs: &[NODE_CLIENTS, NODE],
        command: |options| node("platformatic_group.mjs", options),
        strict: false,
        ..USUAL
    },
    GroupClient {
        name: "platformatic-consumer",
        title: "@platformatic/kafka 2.20.0, `groupProtocol: 'consumer'`",
        how: "the same program with the new protocol",
        scenarios: &[Start, Resume, SeekTime, Rebalance, Killed, Deleted, View],
        needs: &[NODE_CLIENTS, NODE],
        command: |options| node("platformatic_group.mjs", options),
        options: NEW_PROTOCOL,
        strict: false,
        ..USUAL
    },
    GroupClient {
        name: "franz-go",
        title: "franz-go 1.22.6",
        how: "a Go module; `compat-tests/clients/go/franz/main.go`",
        needs: &[GO_CLIENTS],
        command: |options| program(&go_program("franz"), options),
        // This client's `NoResetOffset` applies only to an offset that is out of range, not to a
        // missing one.
        has_none: false,
        ..USUAL
    },
    GroupClient {
        name: "franz-go-consumer",
        title: "franz-go 1.22.6, `ServerSideBalancer`",
        how: "the same program with the new protocol; as a static member it does not release its \
              instance id when it closes",
        scenarios: &[
            Start,
            Resume,
            Metadata,
            SeekTime,
            Rebalance,
            Cooperative,
            Killed,
            Deleted,
            View,
        ],
        needs: &[GO_CLIENTS],
        command: |options| program(&go_program("franz"), options),
        options: NEW_PROTOCOL,
        has_none: false,
        ..USUAL
    },
    GroupClient {
        name: "sarama",
        title: "sarama 1.63.0",
        how: "a Go module; `compat-tests/clients/go/sarama/main.go`",
        scenarios: EAGER,
        needs: &[GO_CLIENTS],
        command: |options| program(&go_program("sarama"), options),
        has_none: false,
        ..USUAL
    },
    GroupClient {
        name: "kafka-go",
        title: "segmentio/kafka-go 0.4.51",
        how: "a Go module, its `Reader`; `compat-tests/clients/go/segmentio/main.go`. In a \
              rebalance it may read again what was committed, with Apache Kafka, too; that nothing \
              is lost is checked",
        scenarios: &[Start, Resume, Rebalance, Killed, Deleted, View],
        needs: &[GO_CLIENTS],
        command: |options| program(&go_program("segmentio"), options),
        strict: false,
        has_none: false,
        ..USUAL
    },
];

impl GroupClient {
    /// Whether the client uses the KIP-848 protocol, in which the broker assigns partitions and
    /// sets the timeouts.
    pub fn has_new_protocol(&self) -> bool {
        self.options.contains(&NEW_PROTOCOL[0])
    }
}

fn with_options(command: &mut Command, options: &Options<'_>) {
    for (key, value) in options {
        command.arg(format!("{key}={value}"));
    }
}

fn program(path: &Path, options: &Options<'_>) -> Command {
    let mut command = Command::new(path);
    with_options(&mut command, options);
    command
}

/// Returns the path of the member program that cargo builds with the tests.
fn rust_program() -> PathBuf {
    let folder = ottla_testkit::broker::profile_folder();
    folder.unwrap_or_default().join("rdkafka_member")
}

fn script(name: &str) -> PathBuf {
    root().join("compat-tests/clients").join(name)
}

fn python(name: &str, options: &Options<'_>) -> Command {
    let mut command = Command::new(cache().join("clients/python/bin/python"));
    command.arg(script(name));
    with_options(&mut command, options);
    command
}

fn node(name: &str, options: &Options<'_>) -> Command {
    let mut command = Command::new("node");
    command.arg(script(name));
    command.env("NODE_PATH", cache().join("clients/node/node_modules"));
    with_options(&mut command, options);
    command
}

/// Returns the path of a program that scripts/clients has built.
fn compiled(name: &str) -> PathBuf {
    cache().join("clients").join(name)
}

fn java(mut command: Command, options: &Options<'_>) -> Command {
    command.arg("GroupMember");
    with_options(&mut command, options);
    command
}

fn go_program(name: &str) -> PathBuf {
    compiled("go").join(name)
}

/// Builds the command for kcat, which has no wrapper program and so uses its own arguments and
/// output format.
fn kcat(options: &Options<'_>) -> Command {
    let option = |key: &str| options.get(key).copied().unwrap_or_default();
    let mut command = Command::new("kcat");
    command.args(["-b", option("bootstrap"), "-G", option("group"), "-u"]);
    let mut set = |key: &str, value: &str| {
        command.arg("-X").arg(format!("{key}={value}"));
    };
    set("session.timeout.ms", option("session_ms"));
    set("heartbeat.interval.ms", option("heartbeat_ms"));
    set("auto.commit.interval.ms", "100");
    set("fetch.wait.max.ms", "100");
    set(
        "auto.offset.reset",
        match option("reset") {
            "none" => "error",
            reset => reset,
        },
    );
    set(
        "partition.assignment.strategy",
        match option("assignor") {
            "cooperative" => "cooperative-sticky",
            _ => "range",
        },
    );
    if let Some(instance) = options.get("instance") {
        set("group.instance.id", instance);
    }
    command.arg("-f");
    command.arg(r#"{"event":"record","partition":%p,"offset":%o,"value":"%s"}\n"#);
    command.arg(option("topic"));
    command
}
