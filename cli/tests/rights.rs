//! Tests ACL enforcement: every API in comparison with Apache Kafka, Ottla's own extensions, and
//! the audit log.

/// Sets fields of a message; `field[..]` adds an entry to a list.
macro_rules! set {
    ($to:ident:) => {};
    ($to:ident: $field:ident = $value:expr $(, $($rest:tt)*)?) => {{
        $to.$field = $value;
        set!($to: $($($rest)*)?);
    }};
    ($to:ident: $field:ident [$($inner:tt)*] $(, $($rest:tt)*)?) => {{
        let entry = $crate::rights::List::grow(&mut $to.$field);
        set!(entry: $($inner)*);
        set!($to: $($($rest)*)?);
    }};
}

macro_rules! request {
    ($type:ident: $($fields:tt)*) => {{
        let request = &mut api::$type::default();
        set!(request: $($fields)*);
        request.clone()
    }};
}

mod hidden;
mod like_kafka;
mod marked;
mod own;
mod revoked;

use ottla_testkit::wait::until;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use ottla_client::blocking::{Access, Client};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages::{self as api, StrBytes};
use ottla_protocol::types::ProducerId;
use ottla_security::Secret;
use ottla_security::acl::{Operation, PatternType, Permission, ResourceType};
use ottla_security::sasl::{Login, Mechanism};
use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};
use uuid::Uuid;

const TIMEOUT: Duration = Duration::from_secs(180);

trait List<T> {
    fn grow(&mut self) -> &mut T;
}

impl<T: Default> List<T> for Vec<T> {
    fn grow(&mut self) -> &mut T {
        self.push(T::default());
        self.last_mut().unwrap()
    }
}

impl<T: Default> List<T> for Option<Vec<T>> {
    fn grow(&mut self) -> &mut T {
        self.get_or_insert_default().grow()
    }
}

fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// Returns a topology that reads `topic` and has the changelog topic `topic-log`.
fn reading(topic: &str) -> api::streams_group_heartbeat_request::Topology {
    let mut topology = api::streams_group_heartbeat_request::Topology::default();
    set!(topology: subtopologies[subtopology_id = text("0"), source_topics = vec![text(topic)],
        state_changelog_topics[name = text(&format!("{topic}-log"))]]);
    topology
}

/// Returns a batch of one record. The batch is transactional if `producer` is given.
fn batch(key: &str, producer: Option<(i64, i16)>) -> Option<Bytes> {
    let mut batch = BatchBuilder::new();
    if let Some((id, epoch)) = producer {
        batch = batch.producer(ProducerId(id), epoch, 0).transactional(true);
    }
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    batch.append(now_ms, Some(key.as_bytes()), Some(b"value"), &[]);
    Some(batch.build().unwrap().freeze())
}

/// A broker on which anonymous clients are super users. Authenticated users have a separate
/// listener.
struct Server {
    broker: Broker,
    for_users: String,
    folder: tempfile::TempDir,
}

impl Server {
    fn begin(is_kafka: bool, users: &[&str], more: &str) -> Server {
        let folder = tempfile::tempdir().unwrap();
        let [port, sasl, controller] = [(); 3].map(|()| free_port().to_string());
        let (address, for_users) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{sasl}"));
        let listeners = format!("PLAINTEXT://{address},USERS://{for_users}");
        let users = String::from_iter(users.iter().map(|user| format!(" user_{user}=\"secret\"")));
        let config = format!(
            "listeners={listeners},CONTROLLER://127.0.0.1:{controller}
            advertised.listeners={listeners}
            controller.listener.names=CONTROLLER
            listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,\
                USERS:SASL_PLAINTEXT
            sasl.enabled.mechanisms=PLAIN
            listener.name.users.plain.sasl.jaas.config=\
                org.apache.kafka.common.security.plain.PlainLoginModule required{users};
            authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
            super.users=User:ANONYMOUS
            delegation.token.secret.key=secret
            offsets.topic.num.partitions=1
            transaction.state.log.num.partitions=1
            node.id=1
            log.dirs=data
            ottla.disk.warning.free.bytes=0
            ottla.http.listeners=http://127.0.0.1:0
            {more}"
        );
        let mut command = Command::new(OTTLA);
        if is_kafka {
            command = Command::new(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/../scripts/kafka-server"
            ));
            command
                .args([".", &port, &controller, &config])
                .envs([ottla_testkit::broker::KAFKA_JVM_OPTIONS])
                .stdout(Stdio::null())
                .stderr(Stdio::null());
        } else {
            std::fs::write(folder.path().join("config"), config).unwrap();
            command.args([
                "server",
                "--config",
                "config",
                "--override",
                "ottla.log.level=warn",
            ]);
        }
        let (process, http) = (command.current_dir(&folder).spawn().unwrap(), String::new());
        Server {
            broker: Broker {
                process,
                address,
                http,
            },
            for_users,
            folder,
        }
    }

    fn wait(&mut self) {
        until(|| {
            assert_eq!(self.broker.process.try_wait().unwrap(), None);
            std::net::TcpStream::connect(&self.broker.address).is_ok()
        });
    }

    /// Creates the topics `open` and `hidden`, waits until they and the coordinators are available,
    /// and returns the topic ids.
    fn fill(&self) -> [Uuid; 2] {
        let mut admin = self.admin();
        ["open", "hidden"].map(|name| {
            let create = request!(CreateTopicsRequest:
                topics[name = text(name), num_partitions = 2, replication_factor = 1]);
            let id = admin.call(7, &create).unwrap().topics[0].topic_id;
            until(|| produce(&mut admin, name, "first") == 0);
            for key_type in [0, 1] {
                let find = request!(FindCoordinatorRequest: key = text(name), key_type = key_type);
                until(|| admin.call(3, &find).unwrap().error_code == 0);
            }
            for group in ["open", "hidden"] {
                let commit = request!(OffsetCommitRequest: group_id = text(group),
                    topics[name = text(name), partitions[committed_offset = 1]]);
                until(|| admin.call(8, &commit).unwrap().topics[0].partitions[0].error_code == 0);
            }
            let init = request!(InitProducerIdRequest:
                transactional_id = Some(text(name)), transaction_timeout_ms = 600_000);
            until(|| admin.call(4, &init).unwrap().error_code == 0);
            id
        })
    }

    fn admin(&self) -> Client {
        Client::open(&self.broker.address, "test", TIMEOUT, &Access::default()).unwrap()
    }

    fn user(&self, name: &str) -> Client {
        self.login(name).unwrap()
    }

    fn login(&self, name: &str) -> Option<Client> {
        let login = Login::new(
            Mechanism::named("PLAIN").unwrap(),
            name,
            Secret::new("secret"),
        );
        let access = Access {
            login: Some(login),
            ..Access::default()
        };
        Client::open(&self.for_users, "test", TIMEOUT, &access).ok()
    }

    /// Adds an ACL. `rule` has the form `allow read topic open`, where the name is a prefix.
    fn add_acl(&self, user: &str, rule: &str) {
        let words = Vec::from_iter(rule.split(' '));
        let create = request!(CreateAclsRequest: creations[
            principal = text(&format!("User:{user}")),
            host = text("127.0.0.1"),
            permission_type = Permission::from_name(words[0]).unwrap() as i8,
            operation = Operation::from_name(words[1]).unwrap() as i8,
            resource_type = ResourceType::from_name(words[2]).unwrap() as i8,
            resource_name = text(words.get(3).unwrap_or(&"kafka-cluster")),
            resource_pattern_type = PatternType::Prefixed as i8
        ]);
        assert_eq!(
            self.admin().call(3, &create).unwrap().results[0].error_code,
            0
        );
    }
}

fn produce(client: &mut Client, topic: &str, key: &str) -> i16 {
    let request = request!(ProduceRequest: acks = -1, timeout_ms = 60_000,
        topic_data[name = text(topic), partition_data[records = batch(key, None)]]);
    client.call(9, &request).unwrap().responses[0].partition_responses[0].error_code
}
