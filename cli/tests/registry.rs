//! Tests the schema registry of the real binary over HTTP: error codes, authorization, a schemas
//! topic written by another producer, and failover of that topic's leader.

use ottla_testkit::wait::{let_pass, until, until_some};
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use ureq::http::{Request, Response};

use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};

const MEDIA: &str = "application/vnd.schemaregistry.v1+json";

fn send(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> Option<Response<String>> {
    let config = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_global(Some(Duration::from_secs(60)));
    let mut request = Request::builder().method(method).uri(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let answer = config.build().new_agent().run(request.body(body).unwrap());
    let (head, mut body) = answer.ok()?.into_parts();
    Some(Response::from_parts(head, body.read_to_string().ok()?))
}

/// Returns the response body if the status is 200.
fn done(method: &str, url: &str, body: &str) -> Option<Value> {
    let answer = send(method, url, &[], body).filter(|answer| answer.status() == 200)?;
    Some(serde_json::from_str(answer.body()).unwrap())
}

/// An Avro record whose fields all have defaults.
fn record(name: &str, fields: impl IntoIterator<Item = String>) -> String {
    let field = |name| json!({"name": name, "type": "int", "default": 0});
    let fields: Vec<Value> = fields.into_iter().map(field).collect();
    json!({"type": "record", "name": name, "fields": fields}).to_string()
}

fn body_of(schema: &str) -> String {
    json!({"schema": schema}).to_string()
}

struct Server {
    broker: Broker,
    /// The URL of the registry's own listener.
    url: String,
    folder: tempfile::TempDir,
}

impl Server {
    /// Starts a server with additional `listeners` and `more` configuration keys.
    fn begin(listeners: &str, more: &str) -> Server {
        let folder = tempfile::tempdir().unwrap();
        let [address, http, own] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let config = format!(
            "listeners=PLAINTEXT://{address}{listeners}\nlog.dirs=data\nottla.log.level=off\n\
             ottla.http.listeners=http://{http}\n\
             ottla.schema.registry.listeners=http://{own}\n{more}"
        );
        std::fs::write(folder.path().join("config"), config).unwrap();
        let process = Server::command(&folder).spawn().unwrap();
        Server {
            broker: Broker {
                process,
                address,
                http,
            },
            url: format!("http://{own}"),
            folder,
        }
    }

    fn command(folder: &tempfile::TempDir) -> Command {
        let mut command = Command::new(OTTLA);
        command
            .args(["server", "config"])
            .current_dir(folder)
            .stdout(std::process::Stdio::null());
        command
    }

    fn ready(self) -> Server {
        until_some(|| done("GET", &format!("http://{}/ready", self.broker.http), ""));
        self
    }

    /// Runs a script from `cli/tests/registry/`. `codes.txt` explains the format.
    fn play(&self, script: &str) {
        let mut login = None;
        let mut names = BTreeMap::new();
        for line in script.lines().filter(|line| !line.is_empty()) {
            let filled = names
                .iter()
                .fold(line.to_owned(), |line, (name, text): (&String, &String)| {
                    line.replace(name, text)
                });
            match filled.split_once(' ').unwrap() {
                ("#", _) => {}
                ("as", user) => login = Some(BASE64.encode(format!("{user}:secret"))),
                ("schema", rest) => {
                    let (name, text) = rest.split_once(' ').unwrap();
                    names.insert(format!("${name}"), format!("\"schema\":{}", json!(text)));
                }
                ("ottla", words) => {
                    let output = self.broker.ottla(&Vec::from_iter(words.split(' ')));
                    assert!(output.status.success(), "{line}: {output:?}");
                }
                (method, rest) => {
                    if let Some(guid) = self.check(login.as_deref(), method, rest)["guid"].as_str()
                    {
                        names.insert("$GUID".to_owned(), guid.to_owned());
                    }
                }
            }
        }
    }

    fn check(&self, login: Option<&str>, method: &str, line: &str) -> Value {
        let (asked, wanted) = line.split_once(" => ").unwrap();
        let (path, body) = asked.split_once(' ').unwrap_or((asked, ""));
        let login = login.map(|login| format!("Basic {login}"));
        let headers = Vec::from_iter(login.as_deref().map(|login| ("authorization", login)));
        let answer = send(method, &format!("{}{path}", self.url), &headers, body).unwrap();
        let (status, text) = (answer.status(), answer.body());
        let got: Value = serde_json::from_str(text).unwrap_or_default();
        let is_right = match wanted.strip_prefix("error ") {
            Some(code) => {
                code.starts_with(status.as_str())
                    && got["error_code"].as_u64() == code.parse().ok()
                    && got["message"].is_string()
            }
            None => {
                let pattern = regex::escape(wanted).replace(r"\.\.\.", ".*");
                let pattern = regex::Regex::new(&format!("(?s)^{pattern}$")).unwrap();
                status.is_success() && pattern.is_match(text)
            }
        };
        assert!(is_right, "{method} {line}\ngot {status}: {text}");
        assert!(
            status == 204 || answer.headers()["content-type"] == MEDIA,
            "{line}"
        );
        got
    }
}

#[test]
fn routes_answer_with_the_codes_that_clients_compare() {
    Server::begin("", "")
        .ready()
        .play(include_str!("registry/codes.txt"));
}

#[test]
fn contexts_settings_and_parameters_have_their_effect() {
    Server::begin("", "")
        .ready()
        .play(include_str!("registry/settings.txt"));
}

#[test]
fn a_topic_that_a_plain_producer_filled_goes_on_with_its_ids() {
    Server::begin("", "")
        .ready()
        .play(include_str!("registry/mirrored.txt"));
}

#[test]
fn subjects_have_the_rights_of_their_topics_and_users_their_quotas() {
    let server = Server::begin(
        &format!(",SASL_PLAINTEXT://127.0.0.1:{}", free_port()),
        r#"sasl.enabled.mechanisms=PLAIN
        listener.name.sasl_plaintext.plain.sasl.jaas.config=\
            org.apache.kafka.common.security.plain.PlainLoginModule required \
            user_admin="secret" user_owner="secret" user_writer="secret" user_reader="secret";
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:ANONYMOUS;User:admin
        ottla.audit.file=audit.log"#,
    )
    .ready();
    server.play(include_str!("registry/rights.txt"));
    let is_refusal = |line: &str| {
        ["User:reader", "WRITE", "orders"]
            .iter()
            .all(|word| line.contains(word))
    };
    until_some(|| {
        let audit = std::fs::read_to_string(server.folder.path().join("audit.log")).ok()?;
        audit.lines().any(is_refusal).then_some(())
    });
    let metrics = send(
        "GET",
        &format!("http://{}/metrics", server.broker.http),
        &[],
        "",
    )
    .unwrap();
    let is_pause = |line: &str| line.contains("\"request_percentage\"") && line.ends_with(" 1");
    assert!(metrics.body().lines().any(is_pause));
}

#[test]
fn both_places_keep_other_sites_out_and_refuse_in_the_registrys_form() {
    let server = Server::begin("", "").ready();
    for url in [
        &server.url,
        &format!("http://{}/schema-registry", server.broker.http),
    ] {
        for (method, path, header, code) in [
            ("GET", "", ("host", "ottla:8081"), None),
            ("GET", "/subjects", ("host", "ottla:8081"), None),
            ("GET", "/subjects", ("host", "example.com"), Some(40301)),
            (
                "PUT",
                "/config",
                ("origin", "http://example.com"),
                Some(40301),
            ),
            ("GET", "/admin/topics", ("accept", "*/*"), Some(404)),
            ("PUT", "/subjects", ("accept", MEDIA), Some(405)),
        ] {
            let answer = send(method, &format!("{url}{path}"), &[header], "").unwrap();
            let body: Value = serde_json::from_str(answer.body()).unwrap();
            assert_eq!(body["error_code"].as_i64(), code, "{url}{path}: {body}");
            assert_eq!(answer.headers()["content-type"], MEDIA);
        }
        let answer = send("GET", url, &[("accept", "application/json")], "").unwrap();
        assert_eq!(answer.headers()["content-type"], "application/json");
    }
}

#[test]
fn a_schema_of_more_than_a_megabyte_comes_back_and_a_far_larger_one_is_refused() {
    let server = Server::begin("", "").ready();
    let schema = record("Wide", (0..2_000).map(|at| format!("f{at:0600}")));
    assert!(schema.len() > 1 << 20);
    let at = |path: &str| format!("{}{path}", server.url);
    for path in ["/subjects/wide/versions", "/subjects/wide"] {
        assert_eq!(done("POST", &at(path), &body_of(&schema)).unwrap()["id"], 1);
    }
    let back = done("GET", &at("/schemas/ids/1/schema"), "");
    assert!(back == serde_json::from_str(&schema).ok());
    let huge = body_of(&record("Wide", ["f".repeat(5 << 20)]));
    let refused = send("POST", &at("/subjects/wide/versions"), &[], &huge).unwrap();
    assert!(refused.body().starts_with(r#"{"error_code":42209"#));
}

#[test]
fn a_taken_port_that_was_asked_for_is_told_with_its_flag() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let words = format!("dev --memory --port 0 --http-port 0 --registry-port {port}");
    let output = Command::new(OTTLA).args(words.split(' ')).output().unwrap();
    assert_eq!(output.status.code(), Some(4));
    assert!(String::from_utf8_lossy(&output.stderr).contains("with --registry-port"));
}

fn three_nodes() -> [Server; 3] {
    let ports = [(); 3].map(|()| free_port());
    let voters = [0, 1, 2]
        .map(|id| format!("{id}@127.0.0.1:{}", ports[id]))
        .join(",");
    let begin = |id: usize| {
        let keys = format!(
            "node.id={id}\ncontroller.listener.names=CONTROLLER\n\
             controller.quorum.voters={voters}\nmin.insync.replicas=2"
        );
        Server::begin(&format!(",CONTROLLER://127.0.0.1:{}", ports[id]), &keys)
    };
    [0, 1, 2].map(begin).map(Server::ready)
}

#[test]
fn three_nodes_give_one_id_to_one_schema_and_lose_none_with_their_leader() {
    const ROUNDS: usize = 12;
    let mut nodes = three_nodes();
    let urls = nodes.each_ref().map(|node| node.url.clone());
    let told = Mutex::new(Vec::new());
    let is_killed = AtomicBool::new(false);
    // In each round, all writers register one shared schema and one of their own. Like a
    // serializer, a writer tries the next address if it gets no id.
    let write = |writer: usize| {
        for field in (0..ROUNDS).flat_map(|at| [format!("all{at}"), format!("own{writer}_{at}")]) {
            // However late the kill comes, the next leader gets at least the last round.
            if field == format!("all{}", ROUNDS - 1) {
                until(|| is_killed.load(Ordering::SeqCst));
            }
            let (body, mut urls) = (
                body_of(&record("R", [field.clone()])),
                urls.iter().cycle().skip(writer),
            );
            let path = format!("/subjects/s{}/versions", writer % 2);
            let answer = until_some(|| done("POST", &format!("{}{path}", urls.next()?), &body));
            told.lock()
                .unwrap()
                .push((field, answer["id"].as_i64().unwrap()));
        }
    };
    let leader = std::thread::scope(|scope| {
        for writer in 0..6 {
            scope.spawn(move || write(writer));
        }
        // Holding the lock on the list keeps the writers from finishing before the leader is known.
        let some = until_some(|| Some(told.lock().unwrap()).filter(|told| told.len() >= ROUNDS));
        let topic = format!("http://{}/admin/topics/_schemas", nodes[0].broker.http);
        let leader = until_some(|| done("GET", &topic, "")?["partitions"][0]["leader"].as_u64());
        let leader = usize::try_from(leader).unwrap();
        drop(some);
        let_pass(Duration::from_millis(10));
        nodes[leader].broker.process.kill().unwrap();
        is_killed.store(true, Ordering::SeqCst);
        leader
    });
    nodes[leader].broker.process.wait().unwrap();
    nodes[leader].broker.process = Server::command(&nodes[leader].folder).spawn().unwrap();

    let told = BTreeSet::from_iter(told.into_inner().unwrap());
    let ids = BTreeSet::from_iter(told.iter().map(|(_, id)| id));
    assert_eq!([told.len(), ids.len()], [7 * ROUNDS; 2], "{told:?}");
    for node in nodes.map(Server::ready).iter() {
        until_some(|| done("GET", &format!("{}/subjects", node.url), ""));
        for (field, id) in &told {
            let schema = done("GET", &format!("{}/schemas/ids/{id}/schema", node.url), "");
            assert_eq!(schema.unwrap()["fields"][0]["name"], **field);
        }
        for subject in ["s0", "s1"] {
            let versions = done(
                "GET",
                &format!("{}/subjects/{subject}/versions", node.url),
                "",
            );
            assert_eq!(versions.unwrap(), Value::from_iter(1..=4 * ROUNDS));
        }
    }
}
