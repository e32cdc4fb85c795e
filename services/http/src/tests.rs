//! Tests of the listeners before a broker exists, over real sockets on loopback. Tests with brokers
//! are in `compat-tests/tests/http.rs` and `cli/tests/http.rs`.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use ottla_config::load::Sources;
use ottla_replica::readiness::Phase;
use serde_json::Value;

use crate::guard::{Access, admit_address};
use crate::limits::CONNECTIONS_MAX;
use crate::server::STOP_TIMEOUT;
use crate::table::{ANSWERS_OF_ALL, ROUTES};
use crate::{Http, NodeParts, document};

struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Sends one request on a new connection.
fn ask(server: &Http, request: &str) -> Answer {
    let mut stream = TcpStream::connect(server.addresses()[0]).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer {
        status,
        head: head.to_lowercase(),
        body: body.to_owned(),
    }
}

fn get(server: &Http, path: &str) -> Answer {
    ask(
        server,
        &format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"),
    )
}

fn starting(default: &str, overrides: &[&str]) -> NodeParts {
    let mut sources = Sources {
        defaults: vec![("ottla.http.listeners".to_owned(), default.to_owned())],
        overrides: vec!["listeners=PLAINTEXT://127.0.0.1:0".to_owned()],
        ..Sources::default()
    };
    sources
        .overrides
        .extend(overrides.iter().map(ToString::to_string));
    NodeParts {
        config: sources.load().unwrap().config.into(),
        readiness: Default::default(),
        metrics: Default::default(),
        certificates: Default::default(),
        kafka: Some(([127, 0, 0, 1], 0).into()),
        tables: None,
    }
}

fn start() -> (Http, NodeParts) {
    let starting = starting(
        "http://127.0.0.1:0",
        &["ottla.http.hosts=Proxy.example.org"],
    );
    (Http::start(&starting).unwrap(), starting)
}

#[test]
fn the_page_of_the_routes_equals_their_table() {
    for (name, page) in document::pages() {
        let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &page).unwrap();
        }
        let is_equal = std::fs::read_to_string(path).unwrap() == page;
        assert!(is_equal, "`just docs` rewrites docs/reference/{name}");
    }
}

#[test]
fn other_sites_and_unknown_names_are_refused_and_programs_are_not() {
    let (server, _) = start();
    let (write, read) = ("POST /produce/t", "GET /consume/t?group=g");
    let compact = "POST /admin/topics/t/compact";
    let browser = "user-agent: Mozilla/5.0\r\naccept-language: en";
    let from_here = format!("{browser}\r\nreferer: http://10.0.0.1/");
    for (asked, host, more, is_refused) in [
        (write, "localhost:1", "a: b", false),
        (write, "[::1]:1", "origin: http://[::1]:1", false),
        (write, "ottla.prod.svc.cluster.local", "a: b", false),
        (
            write,
            "proxy.example.org",
            "origin: https://proxy.example.org",
            false,
        ),
        (write, "localhost:1", "origin: http://localhost:2", true),
        (write, "localhost:1", "origin: null", true),
        (write, "localhost:1", "sec-fetch-site: same-site", true),
        (write, "localhost.example.com", "a: b", true),
        ("GET /admin/topics", "example.com", "a: b", true),
        (read, "10.0.0.1", browser, true),
        (read, "10.0.0.1", &from_here, false),
        (read, "localhost", "sec-fetch-site: none", false),
        // These routes were released without a host name check, and must stay reachable under any
        // name.
        ("GET /metrics", "example.com", "a: b", false),
        (compact, "example.com", "a: b", false),
        (compact, "example.com", "origin: http://example.com", true),
    ] {
        let request = format!("{asked} HTTP/1.0\r\nhost: {host}\r\n{more}\r\n\r\n");
        assert_eq!(
            ask(&server, &request).status == 403,
            is_refused,
            "{request}"
        );
    }
}

#[test]
fn readiness_follows_the_start_with_its_progress() {
    let (server, state) = start();
    assert_eq!(get(&server, "/live").status, 200);
    let before = get(&server, "/ready");
    assert_eq!(
        (before.status, &before.json()["phase"]),
        (503, &"starting".into())
    );

    state.readiness.enter(Phase::RecoveringLogs);
    state.readiness.logs_to_recover(3);
    state.readiness.log_recovered(4096);
    let during = get(&server, "/ready").json();
    assert_eq!(during["phase"], "recovering_logs");
    let recovery = &during["recovery"];
    assert_eq!(
        (&recovery["logs_total"], &recovery["logs_recovered"]),
        (&3.into(), &1.into())
    );
    assert_eq!(recovery["scanned_bytes"], 4096);

    state.readiness.enter(Phase::Ready);
    assert_eq!(get(&server, "/ready").status, 200);
    state.readiness.enter(Phase::Stopping);
    state.readiness.enter(Phase::Ready);
    assert_eq!(get(&server, "/ready").status, 503);
    assert_eq!(get(&server, "/health").json()["status"], "stopping");
    drop(server);
}

#[test]
fn metrics_are_answered_before_there_is_a_broker() {
    let (server, state) = start();
    state.metrics.connection_opened();
    let before = get(&server, "/metrics");
    assert!(
        before
            .head
            .contains("content-type: text/plain; version=0.0.4")
    );
    let accepting = "GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\naccept: \
                     application/openmetrics-text;version=1.0.0,text/plain;q=0.5\r\n\r\n";
    let open = ask(&server, accepting);
    assert!(
        open.head
            .contains("content-type: application/openmetrics-text")
    );
    assert!(open.body.ends_with("# EOF\n"));
    assert!(before.body.contains("ottla_ready 0.0"));
    assert!(before.body.contains("ottla_connections_opened_total 1"));
    assert!(before.body.contains("process_resident_memory_bytes "));
    state.readiness.enter(Phase::Ready);
    let after = get(&server, "/metrics?detail=partition").body;
    assert!(after.contains("ottla_ready 1.0"));
    assert_eq!(get(&server, "/metrics?detail=everything").status, 400);
}

#[test]
fn what_is_not_served_is_a_problem_in_json() {
    let (server, _) = start();
    let unknown = get(&server, "/nowhere");
    assert_eq!(
        (unknown.status, &unknown.json()["status"]),
        (404, &404.into())
    );
    assert!(
        unknown
            .head
            .contains("content-type: application/problem+json")
    );
    assert!(unknown.body.contains("/metrics"));
    let request = "POST /live HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let wrong_method = ask(&server, request);
    assert_eq!(
        (wrong_method.status, &wrong_method.json()["status"]),
        (405, &405.into())
    );
    assert!(wrong_method.head.contains("allow: get"));
    assert_eq!(get(&server, "/").json()["name"], "ottla");
}

#[test]
fn every_route_answers_as_its_row_says() {
    let (server, _) = start();
    for route in ROUTES {
        let path = route.path.replace(['{', '}'], "");
        let (method, head) = (route.method, "HTTP/1.1\r\nhost: x\r\nconnection: close");
        let answer = ask(&server, &format!("{method} {path} {head}\r\n\r\n"));
        let known = route
            .answers
            .iter()
            .chain(&ANSWERS_OF_ALL)
            .any(|(status, _)| *status == answer.status);
        assert!(known, "{method} {path}: {}", answer.status);
    }
}

fn put_levels(body: &str) -> String {
    let length = body.len();
    format!(
        "PUT /api/v1/log-levels HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

#[test]
fn log_levels_are_told_and_changed_all_or_nothing() {
    let (server, _) = start();
    let set = put_levels(r#"{"raft": "trace"}"#);
    assert_eq!(ask(&server, &set).json()["raft"], "TRACE");
    assert_eq!(get(&server, "/api/v1/log-levels").json()["raft"], "TRACE");
    let half_wrong = put_levels(r#"{"raft": "debug", "typo": "debug"}"#);
    assert_eq!(ask(&server, &half_wrong).status, 400);
    assert_eq!(get(&server, "/api/v1/log-levels").json()["raft"], "TRACE");
    let unset = put_levels(r#"{"raft": null}"#);
    assert_eq!(ask(&server, &unset).json()["raft"], "INFO");
}

#[test]
fn malformed_and_oversized_bodies_are_refused() {
    let (server, _) = start();
    assert_eq!(ask(&server, &put_levels("{")).status, 400);
    let oversized = "PUT /api/v1/log-levels HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
                     content-type: application/json\r\ncontent-length: 99999999\r\n\r\n";
    let answer = ask(&server, oversized);
    assert_eq!(answer.status, 413);
    assert!(answer.head.contains("problem+json"));
}

#[test]
fn a_port_in_use_is_named_and_http_that_nobody_asked_for_gives_way() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = format!("http://{}", taken.local_addr().unwrap());
    assert_eq!(
        Http::start(&starting(&listener, &[])).unwrap().addresses(),
        []
    );
    let asked_for = starting("", &[&format!("ottla.http.listeners={listener}")]);
    let text = Http::start(&asked_for).err().unwrap().to_string();
    assert!(text.contains(&listener), "{text}");
}

#[test]
fn a_stop_ends_idle_connections_and_frees_the_port() {
    let port = ottla_testkit::ports::free_port().unwrap();
    let parts = starting(&format!("http://127.0.0.1:{port}"), &[]);
    let server = Http::start(&parts).unwrap();
    let address = server.addresses()[0];
    assert_eq!(address.port(), port);
    let mut idle = TcpStream::connect(address).unwrap();
    idle.write_all(b"GET /live HTTP/1.1\r\nhost: x\r\n\r\n")
        .unwrap();
    let mut first = [0; 16];
    idle.read_exact(&mut first).unwrap();
    let started = std::time::Instant::now();
    drop(server);
    assert!(started.elapsed() < STOP_TIMEOUT);
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn topics_are_as_open_to_other_machines_as_the_kafka_listeners() {
    let is_open = |access, setting: (&str, &str)| {
        let config = ottla_config::Config::from_pairs([setting]).unwrap();
        admit_address(access, [192, 0, 2, 1].into(), &config).is_ok()
    };
    let local = ("listeners", "PLAINTEXT://localhost:9092");
    assert!(!is_open(Access::Guarded, local) && is_open(Access::AnyName, local));
    assert!(is_open(
        Access::Guarded,
        ("listeners", "PLAINTEXT://192.0.2.2:9092")
    ));
    assert!(is_open(Access::Guarded, ("ottla.http.hosts", "192.0.2.2")));
}

#[test]
fn clients_that_keep_their_connections_lock_no_probe_out() {
    let (server, _) = start();
    let keep = |_| {
        let mut stream = TcpStream::connect(server.addresses()[0]).unwrap();
        stream.set_read_timeout(Some(STOP_TIMEOUT)).unwrap();
        stream
            .write_all(b"GET /live HTTP/1.1\r\nhost: x\r\n\r\n")
            .unwrap();
        stream.read_exact(&mut [0; 12]).unwrap();
        stream
    };
    let _kept: Vec<_> = (0..=CONNECTIONS_MAX).map(keep).collect();
    assert_eq!(get(&server, "/live").status, 200);
}
