//! The routes and the rights of the brokers' catalog.

use std::process::Command;

use ottla_compat_tests::issuer::Issuer;
use ottla_testkit::process::run_ok;

use super::*;

/// Sends a request with curl, and returns the status and the body.
pub(super) fn curl(options: &[&str], method: &str, url: &str, body: &str) -> Result<(u16, Value)> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}", url]);
    match method {
        "HEAD" => curl.arg("-I"),
        _ => curl.args(["-X", method]),
    };
    if !body.is_empty() {
        curl.args(["-H", "content-type: application/json", "-d", body]);
    }
    let output = run_ok(curl.args(options), b"")?.stdout;
    let (body, status) = output.rsplit_once('\n').context("no status")?;
    Ok((
        status.parse()?,
        serde_json::from_str(body).unwrap_or_default(),
    ))
}

pub(super) const TABLE: [(&str, &str); 2] = [
    ("ottla.table", "log"),
    ("ottla.table.commit.interval.ms", "100"),
];

#[test]
fn the_catalog_answers_in_icebergs_form_and_refuses_writes() -> Result<()> {
    require!(CURL);
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|it| it.with("ottla.table.url", folder.path().display()))?;
    client::create_topic(broker.bootstrap(), "plain", 1, &[])?;
    client::create_topic(broker.bootstrap(), "a.b", 1, &TABLE)?;
    let ask = |request: &str| {
        let (method, path) = request.split_once(' ').unwrap();
        let url = format!("http://{}/iceberg/v1/{path}", broker.http_address());
        curl(&[], method, &url, "")
    };
    // A topic without records has a table too.
    eventually(|| Loaded::from_broker(&broker.http_address(), "a.b"))?;
    let names = ["a.b", "a.b~errors"].map(|name| json!({"namespace": ["ottla"], "name": name}));
    assert_eq!(
        ask("GET namespaces/ottla/tables")?.1["identifiers"],
        json!(names)
    );
    assert_eq!(ask("GET namespaces")?.1["namespaces"], json!([["ottla"]]));
    assert_eq!(
        ask("GET namespaces?parent=ottla")?.1["namespaces"],
        json!([])
    );
    for (request, status, kind) in [
        ("GET namespaces/ottla", 200, ""),
        ("HEAD namespaces/ottla", 204, ""),
        ("HEAD namespaces/other", 404, ""),
        ("HEAD namespaces/ottla/tables/a.b%7Eerrors", 204, ""),
        ("HEAD namespaces/ottla%1Fa/tables/b", 204, ""),
        ("HEAD namespaces/other%1Fa/tables/b", 404, ""),
        ("HEAD namespaces/ottla/tables/plain", 404, ""),
        ("GET namespaces/other/tables", 404, "NoSuchNamespace"),
        ("GET namespaces/ottla/tables/plain", 404, "NoSuchTable"),
        ("GET namespaces/ottla/tables/..%2Fa.b", 404, "NoSuchTable"),
        (
            "GET namespaces/ottla%1Fa.b/tables/files",
            404,
            "NoSuchTable",
        ),
        ("GET namespaces/ottla/tables/%FF", 400, "BadRequest"),
        ("GET namespaces/ottla/views", 404, "NotFound"),
        ("POST namespaces/ottla/tables/a.b", 405, "Unsupported"),
        ("DELETE namespaces/ottla/tables/a.b", 405, "Unsupported"),
        ("POST transactions/commit", 405, "Unsupported"),
    ] {
        let (found, body) = ask(request)?;
        let found_kind = body["error"]["type"].as_str().unwrap_or_default();
        let is_expected = found == status && found_kind.starts_with(kind);
        ensure!(is_expected, "{request}: {found} {body}");
    }
    Ok(())
}

#[test]
fn readers_log_in_and_have_the_rights_of_the_topic() -> Result<()> {
    require!(TABLE_READERS, CURL, OPENSSL);
    let (folder, issuer) = (tempfile::tempdir()?, Issuer::new()?);
    let keys = folder.path().join("keys.json");
    std::fs::write(&keys, issuer.keys()?)?;
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required \
        username=\"admin\" password=\"a\" user_admin=\"a\" user_alice=\"b\";";
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let broker = Broker::start_ours(|settings| {
        let keys = format!("file://{}", keys.display());
        settings
            .with("ottla.table.url", folder.path().join("tables").display())
            .with("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT")
            .with("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER")
            .with("listener.name.plaintext.plain.sasl.jaas.config", users)
            .with("sasl.oauthbearer.jwks.endpoint.url", keys)
            .with("sasl.oauthbearer.expected.audience", "ottla")
            .with("sasl.oauthbearer.expected.issuer", "issuer")
            .with("authorizer.class.name", authorizer)
            .with("super.users", "User:admin")
    })?;
    let url = format!("http://{}", broker.http_address());
    let ask = |user: &str, method: &str, path: &str, body: &str| {
        curl(&["-u", user], method, &format!("{url}{path}"), body)
    };
    let administer = |path: &str, body: Value| {
        let (status, answer) = ask("admin:a", "POST", path, &body.to_string())?;
        ensure!(status < 300, "{path}: {answer}");
        Ok(())
    };
    for (topic, right) in [("read", "READ"), ("seen", "DESCRIBE"), ("hidden", "")] {
        let config = Value::from_iter(TABLE);
        administer("/admin/topics", json!({"name": topic, "config": config}))?;
        let rule = json!({
            "principal": "alice", "operation": right, "resource": "TOPIC", "name": topic,
        });
        if !right.is_empty() {
            administer("/admin/acls", rule)?;
        }
    }
    let record = json!({"key": "k", "value": "v", "partition": 0, "timestamp": 7});
    administer("/produce/read", record)?;
    let as_alice = |method, table: &str| ask("alice:b", method, &format!("{TABLES}{table}"), "");
    eventually(|| {
        let (status, table) = as_alice("GET", "/read")?;
        ensure!(status == 200 && cut_of(Loaded(table).current())[0] == 1);
        Ok(())
    })?;

    let listed = as_alice("GET", "")?.1;
    let names = listed["identifiers"].as_array().context("no list")?.iter();
    let names = Value::from_iter(names.map(|one| one["name"].clone()));
    assert_eq!(names, json!(["read", "read~errors", "seen", "seen~errors"]));
    assert_eq!(as_alice("HEAD", "/seen")?.0, 204);
    assert_eq!(as_alice("HEAD", "/hidden")?.0, 403);
    for table in ["/seen", "/seen~errors", "/hidden", "/absent"] {
        assert_eq!(
            as_alice("GET", table)?.1["error"]["type"],
            "ForbiddenException"
        );
    }

    let catalog = format!("{url}/iceberg");
    let read = |table: &str, how: &str, secret: &Value| {
        let mut request = json!({"catalog": catalog, "table": table});
        request[how] = secret.clone();
        request
    };
    let row = json!({
        "key": "k", "value": "v", "_kafka_partition": 0, "_kafka_offset": 0,
        "_kafka_timestamp": 7000, "_kafka_headers": [], "_kafka_tombstone": false,
    });
    let (password, token) = (
        json!(["alice", "b"]),
        issuer.token("RS256", &json!({}))?.into(),
    );
    let unknown = || Wanted::Error(&["401", "NotAuthorized"]);
    readers::check(&[
        (
            read("read", "login", &password),
            Wanted::Rows(vec![row.clone()]),
        ),
        (read("read", "token", &token), Wanted::Rows(vec![row])),
        (
            read("read~errors", "token", &token),
            Wanted::Rows(Vec::new()),
        ),
        (
            read("seen", "login", &password),
            Wanted::Error(&["lacks READ"]),
        ),
        (read("read", "login", &json!(["alice", "wrong"])), unknown()),
        (json!({"catalog": catalog, "table": "read"}), unknown()),
    ])
}
