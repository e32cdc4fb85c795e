//! Tests that no API and no HTTP route gives a marked record to a user who lacks READ on its topic.
//!
//! The routes and their examples come from the OpenAPI documents, so a new route is tested without
//! a change here. The APIs are those of `like_kafka.rs`, which fails if one is missing.

use std::collections::BTreeSet;

use ottla_security::{Identity, Principal};
use regex::Regex;
use serde_json::Value;

use super::*;

const MARK: &str = "MARKED";
/// The commands that use Ottla's own queries.
const COMMANDS: [&str; 8] = [
    "consume hidden -e",
    "consume hidden@offsets.0-2.1-2 -e",
    "state dump hidden",
    "state dump hidden --at 0:2,1:2",
    "state get hidden order123",
    "state history hidden order123",
    "state blame hidden order123",
    "state diff hidden --from 0:0,1:0",
];

struct Marked {
    server: Server,
    ids: [Uuid; 2],
    http: String,
}

impl Marked {
    /// The broker is no super user, and shares its listener with the users.
    fn start(users: &[&str]) -> Marked {
        let http = format!("127.0.0.1:{}", free_port());
        let users = String::from_iter(users.iter().map(|user| format!(" user_{user}=secret")));
        let more = format!(
            "allow.everyone.if.no.acl.found=true
            inter.broker.listener.name=USERS
            listener.name.users.plain.sasl.jaas.config=PlainLoginModule required \
                username=broker password=secret user_broker=secret{users};
            group.initial.rebalance.delay.ms=0
            share.coordinator.state.topic.num.partitions=1
            ottla.http.listeners=http://{http}"
        );
        let mut server = Server::begin(false, &[], &more);
        server.wait();
        let ids = server.fill();
        let from_start = request!(IncrementalAlterConfigsRequest:
            resources[resource_type = 32, resource_name = text("mailers"),
                configs[name = text("share.auto.offset.reset"), value = Some(text("earliest"))]]);
        assert_eq!(
            server.admin().call(1, &from_start).unwrap().responses[0].error_code,
            0
        );
        let marked = Marked { server, ids, http };
        marked.write_marks();
        marked
    }

    fn write_marks(&self) {
        for partition in [0, 1] {
            let mut batch = BatchBuilder::new();
            let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
            for key in [MARK, "order123"] {
                let value = format!("{{\"secret\": \"{MARK}\"}}");
                batch.append(now_ms, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
            }
            let request = request!(ProduceRequest: acks = -1, timeout_ms = 60_000,
                topic_data[name = text("hidden"), partition_data[index = partition,
                    records = Some(batch.build().unwrap().freeze())]]);
            let mut admin = self.server.admin();
            until(|| {
                admin.call(9, &request).unwrap().responses[0].partition_responses[0].error_code == 0
            });
        }
    }

    fn shell(&self, line: &str) -> String {
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-c", line])
            .current_dir(&self.server.folder)
            .output()
            .unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Returns each route with its example. Those that would change the cluster are dry runs.
    fn routes(&self) -> Vec<(String, String)> {
        let (mut routes, query) = (Vec::new(), Regex::new(r"\?[^']*'").unwrap());
        for (base, in_examples) in [
            ("", "localhost:8080"),
            ("/schema-registry", "localhost:8081"),
        ] {
            let address = format!("{}{base}", self.http);
            let document = self.shell(&format!("curl -s -ureader:secret {address}/openapi.json"));
            let document: Value = serde_json::from_str(&document).unwrap();
            for (path, methods) in document["paths"].as_object().unwrap() {
                for (method, operation) in methods.as_object().unwrap() {
                    let example = operation["x-codeSamples"][0]["source"].as_str().unwrap();
                    let mut curl = "curl -s -m 10 -u$NAME:secret".to_owned();
                    if path.starts_with("/admin") && method != "get" {
                        curl += " --url-query dry_run=true";
                    }
                    let example = example
                        .replace(in_examples, &address)
                        .replace("events", "hidden");
                    // The query of an example can be a filter that the marked record does not pass.
                    let unfiltered = query.replace(&example, "'");
                    let both = match method.as_str() {
                        "get" if unfiltered != example => format!("{example}; {unfiltered}"),
                        _ => example,
                    };
                    routes.push((
                        format!("{method} {base}{path}"),
                        both.replace("curl -s", &curl),
                    ));
                }
            }
        }
        routes
    }

    /// Returns the routes, commands and APIs that give the mark to `user`.
    fn revealing(&self, user: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let login = format!(
            "-b {} -Xsecurity.protocol=SASL_PLAINTEXT -Xsasl.mechanism=PLAIN \
             -Xsasl.username={user} -Xsasl.password=secret",
            self.server.for_users
        );
        let commands = COMMANDS.map(|line| (line.to_owned(), format!("{OTTLA} {line} {login}")));
        for (name, line) in commands.into_iter().chain(self.routes()) {
            if self.shell(&format!("NAME={user}; {line}")).contains(MARK) {
                found.insert(name.clone());
            }
            // A user who may write can have replaced the marked value.
            if name.starts_with("post /produce") || name.starts_with("post /state") {
                self.write_marks();
            }
        }
        let fetches = |mut client: Client, replica_id: i32| {
            let fetch = request!(FetchRequest: replica_id = replica_id.into(), max_bytes = 9000,
                topics[topic = text("hidden"), partitions[partition_max_bytes = 9000]]);
            format!("{:?}", client.call(12, &fetch).unwrap()).contains(MARK)
        };
        for replica_id in [-1, -2] {
            if fetches(self.server.user(user), replica_id) {
                found.insert(format!("Fetch as {replica_id}"));
            }
        }
        if self
            .as_super_user(user)
            .is_some_and(|client| fetches(client, -1))
        {
            found.insert("Fetch as another user".to_owned());
        }
        let apis = super::like_kafka::apis_that_reveal(&self.server, user, self.ids, MARK);
        found.extend(apis.into_iter().map(str::to_owned));
        found
    }

    fn as_super_user(&self, user: &str) -> Option<Client> {
        let access = Access {
            login: Some(Login::new(Mechanism::Plain, user, Secret::new("secret"))),
            speaks_for: Some(Identity::new(Principal::anonymous(), [127, 0, 0, 1].into())),
            broker_proof: Some(Secret::new([0; 16])),
            ..Access::default()
        };
        Client::open(&self.server.for_users, "test", TIMEOUT, &access).ok()
    }

    fn add_acls(&self, user: &str, rules: &[&str]) {
        rules
            .iter()
            .for_each(|rule| self.server.add_acl(user, rule));
    }
}

#[test]
fn no_response_has_the_record_of_a_topic_that_its_user_may_not_read() {
    ottla_testkit::require!(CURL, JQ);
    let marked = Marked::start(&[
        "reader", "stranger", "writer", "denied", "operator", "agent",
    ]);
    let but_read = ["write", "alter", "describe", "alterconfigs", "create"];
    for operation in but_read {
        marked.add_acls("writer", &[&format!("allow {operation} topic hidden")]);
    }
    marked.add_acls(
        "reader",
        &["allow read topic hidden", "allow write topic hidden"],
    );
    for user in ["denied", "operator"] {
        marked.add_acls(user, &["allow all topic hidden", "deny read topic hid"]);
    }
    // The broker's own user is denied too, and a client has its password.
    marked.add_acls("broker", &["deny read topic hidden"]);

    // The cluster has no ACL yet, so everybody has CLUSTER_ACTION.
    for user in ["stranger", "writer", "denied", "broker"] {
        assert_eq!(marked.revealing(user), BTreeSet::new(), "{user}");
    }
    let readable = marked.revealing("reader");
    let routes = ["get /state/{topic}", "get /state/{topic}/keys/{key}/blame"];
    let others = [
        "get /api/v1/topics/{topic}/records",
        "Fetch as -1",
        "Fetch as -2",
    ];
    for way in COMMANDS.iter().chain(&routes).chain(&others) {
        assert!(readable.contains(*way), "{way} is not among {readable:?}");
    }

    for user in ["broker", "agent", "operator"] {
        marked.add_acls(user, &["allow clusteraction cluster"]);
    }
    marked.add_acls("operator", &["allow all cluster"]);
    assert_eq!(marked.revealing("operator"), BTreeSet::new());

    // A granted CLUSTER_ACTION replaces READ until an ACL denies it, also on an open connection.
    marked.add_acls("agent", &["allow describe topic hidden"]);
    let mut agent = marked.as_super_user("agent").unwrap();
    let granted = marked.revealing("agent");
    for way in ["state dump hidden", "Fetch as -2", "Fetch as another user"] {
        assert!(granted.contains(way), "{way} is not among {granted:?}");
    }
    marked.add_acls("agent", &["deny read topic hidden"]);
    let fetch = request!(FetchRequest: topics[topic = text("hidden"), partitions[partition = 0]]);
    assert_eq!(
        agent.call(12, &fetch).unwrap().responses[0].partitions[0].error_code,
        29
    );
}
