//! The clients in the compatibility matrix: one per row, with its prerequisites and how to run it.

mod java;
mod kcat;
mod rust;
mod scripts;
mod transactions;

use crate::scenario::Scenario::{self, *};
use anyhow::Result;
use ottla_testkit::needs::{
    GO_CLIENTS, JAVA, JAVA_2_8, KCAT, NODE, NODE_CLIENTS, Need, PYTHON_CLIENTS,
};

/// The broker and topic prefix that a scenario uses.
pub struct Target<'a> {
    pub bootstrap: &'a str,
    /// The prefix of topic names, so that runs and clients do not collide.
    pub prefix: &'a str,
}

impl Target<'_> {
    pub fn topic(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }
}

/// One client family.
pub struct Client {
    pub name: &'static str,
    /// The name and version shown on the generated page.
    pub title: &'static str,
    /// A description of how the client is run, for the generated page.
    pub how: &'static str,
    pub scenarios: &'static [Scenario],
    pub needs: &'static [Need],
    pub run: fn(Scenario, &Target<'_>) -> Result<()>,
}

/// All scenarios except those that need an admin client or transactions.
const WITHOUT_ADMIN: &[Scenario] = &[
    Metadata,
    ProduceConsume,
    Codecs,
    Offsets,
    Idempotent,
    Large,
    Acks,
    Errors,
];

pub const CLIENTS: &[Client] = &[
    Client {
        name: "kcat",
        title: "kcat 1.7.1 (librdkafka 2.0.2)",
        how: "Debian's package, the oldest librdkafka that is still common",
        scenarios: WITHOUT_ADMIN,
        needs: &[KCAT],
        run: kcat::run_scenario,
    },
    Client {
        name: "rdkafka",
        title: "rdkafka for Rust 0.40 (librdkafka 2.16)",
        how: "the crate, inside the test process",
        scenarios: &Scenario::ALL,
        needs: &[],
        run: rust::run,
    },
    Client {
        name: "confluent-kafka",
        title: "confluent-kafka for Python 2.16.2 (librdkafka 2.16)",
        how: "from PyPI; `compat-tests/clients/confluent.py`",
        scenarios: &Scenario::ALL,
        needs: &[PYTHON_CLIENTS],
        run: |scenario, target| scripts::run_python("confluent.py", scenario, target),
    },
    Client {
        name: "kafka-python",
        title: "kafka-python 3.0.13",
        how: "from PyPI; `compat-tests/clients/kafka_python.py`",
        scenarios: &Scenario::ALL,
        needs: &[PYTHON_CLIENTS],
        run: |scenario, target| scripts::run_python("kafka_python.py", scenario, target),
    },
    Client {
        name: "java",
        title: "Apache Kafka's Java tools 4.4.0",
        how: "`kafka-topics`, `kafka-configs`, `kafka-get-offsets`, console producer and consumer \
              from Kafka's own jars; transactions with `compat-tests/clients/GroupMember.java`",
        scenarios: &Scenario::ALL,
        needs: &[JAVA],
        run: java::run_scenario,
    },
    Client {
        name: "kafkajs",
        title: "kafkajs 2.2.4",
        how: "from npm; `compat-tests/clients/kafkajs.mjs`. It consumes in groups only, so what it \
              produced is read back by the Rust client, except in transactions",
        scenarios: &Scenario::ALL,
        needs: &[NODE_CLIENTS],
        run: scripts::run_node,
    },
    Client {
        name: "java-2.8",
        title: "Apache Kafka's Java clients 2.8.2, transactions only",
        how: "the program of the group member, compiled against and run with the clients of 2021",
        scenarios: &[Transactions],
        needs: &[JAVA_2_8],
        run: |_, target| transactions::run_member("java-2.8", target),
    },
    Client {
        name: "aiokafka",
        title: "aiokafka 0.15.0, transactions only",
        how: "the program of the group member",
        scenarios: &[Transactions],
        needs: &[PYTHON_CLIENTS],
        run: |_, target| transactions::run_member("aiokafka", target),
    },
    Client {
        name: "platformatic",
        title: "@platformatic/kafka 2.20.0, transactions only",
        how: "the program of the group member",
        scenarios: &[Transactions],
        needs: &[NODE_CLIENTS, NODE],
        run: |_, target| transactions::run_member("platformatic", target),
    },
    Client {
        name: "franz-go",
        title: "franz-go 1.22.6, transactions only",
        how: "the program of the group member, with its `GroupTransactSession`",
        scenarios: &[Transactions],
        needs: &[GO_CLIENTS],
        run: |_, target| transactions::run_member("franz-go", target),
    },
    Client {
        name: "sarama",
        title: "sarama 1.63.0, transactions only",
        how: "the program of the group member",
        scenarios: &[Transactions],
        needs: &[GO_CLIENTS],
        run: |_, target| transactions::run_member("sarama", target),
    },
];
