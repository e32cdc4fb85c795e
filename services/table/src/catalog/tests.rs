//! Tests of the decisions and the logins, against a server with prepared answers.
//! `compat-tests/tests/tables.rs` uses a real catalog.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use super::*;
use crate::metadata::{Schema, Snapshot, summary};

/// Returns a server's URL, and the requests that it has received.
fn serve(answers: Vec<(u16, Value)>) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for ((status, body), stream) in answers.into_iter().zip(listener.incoming()) {
            let (mut stream, mut request) = (BufReader::new(stream.unwrap()), String::new());
            while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).unwrap() > 0 {}
            let mut lines = request.lines();
            let length = lines.find_map(|line| line.strip_prefix("content-length: "));
            let length = length.map_or(0, |length| length.parse().unwrap());
            let mut rest = stream.by_ref().take(length);
            rest.read_to_string(&mut request).unwrap();
            let _ = sender.send(request);
            let head = "location: /elsewhere\r\nconnection: close";
            write!(
                stream.get_mut(),
                "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}"
            )
            .unwrap();
        }
    });
    (url, requests)
}

fn open(settings: &str) -> Outcome<Option<Catalog>> {
    let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(key, value)| (key.to_owned(), value.to_owned()));
    Catalog::open(&Vec::from_iter(pairs))
}

/// Returns metadata with these sequence numbers. The id of each snapshot is ten times its number.
fn ours(numbers: std::ops::RangeInclusive<i64>) -> Metadata {
    let mut metadata = Metadata::new("/tables/t/rows".to_owned());
    metadata.table_uuid = uuid::Uuid::from_u128(7);
    metadata.current_schema_id = 0;
    metadata.schemas.push(Schema {
        kind: "struct".to_owned(),
        schema_id: 0,
        fields: json!([{"id": 1, "name": "a", "required": false, "type": "decimal(9,2)"}]),
    });
    for number in numbers {
        metadata.add_snapshot(Snapshot {
            snapshot_id: number * 10,
            parent_snapshot_id: None,
            sequence_number: number,
            timestamp_ms: number * 1000,
            manifest_list: String::new(),
            summary: [(summary::TOPIC_ID.to_owned(), "id".to_owned())].into(),
            schema_id: 0,
        });
    }
    metadata
}

/// Returns a catalog's answer for a table that follows `metadata`, with its own id of the schema.
fn loaded(metadata: &Metadata) -> Value {
    let mut copy = json!(metadata);
    copy["properties"] = changes::creation("t", metadata)["properties"].take();
    copy["properties"]["ottla.source.uuid"] = json!(metadata.table_uuid);
    copy["schemas"][0]["schema-id"] = 5.into();
    copy["schemas"][0]["fields"][0]["type"] = "decimal(9, 2)".into();
    copy["current-schema-id"] = 5.into();
    json!({"metadata": copy})
}

fn commit(theirs: Value, ours: &Metadata) -> Option<Value> {
    let remote = Remote::parse(theirs).unwrap();
    assert_eq!(remote.commit_of_schemas(ours), None);
    remote.commit_of_snapshots(ours, false).unwrap()
}

#[test]
fn a_catalog_that_is_current_or_ahead_is_not_changed() {
    assert_eq!(commit(loaded(&ours(2..=4)), &ours(2..=4)), None);
    assert_eq!(commit(loaded(&ours(2..=4)), &ours(1..=4)), None);
    assert_eq!(commit(loaded(&ours(1..=4)), &ours(3..=3)), None);
}

#[test]
fn a_commit_adds_and_expires_on_the_condition_of_the_branch() {
    let mut theirs = loaded(&ours(1..=2));
    theirs["metadata"]["last-updated-ms"] = 3500.into();
    let commit = commit(theirs, &ours(2..=4)).unwrap();
    assert_eq!(commit["requirements"][1]["snapshot-id"], 20);
    let updates = commit["updates"].as_array().unwrap();
    let added = |at: usize| {
        ["snapshot-id", "timestamp-ms", "schema-id"].map(|key| updates[at]["snapshot"][key].clone())
    };
    assert_eq!(
        (added(0), added(1)),
        (
            [30, 3501, 5].map(Value::from),
            [40, 4000, 5].map(Value::from)
        )
    );
    assert_eq!(updates[2]["snapshot-id"], 40);
    assert_eq!(updates[3]["snapshot-ids"], json!([10]));
    assert_eq!(updates.len(), 4);
}

#[test]
fn a_table_that_is_not_ours_is_only_read() {
    let metadata = ours(1..=2);
    for (place, value, why) in [
        ("/properties", json!({}), "not created by Ottla"),
        (
            "/properties/ottla.source.location",
            json!("x"),
            "another topic",
        ),
        ("/properties/ottla.source.uuid", json!("x"), "were removed"),
        ("/snapshots/0/summary", json!({}), "another writer"),
    ] {
        let mut theirs = loaded(&ours(1..=1));
        *theirs["metadata"].pointer_mut(place).unwrap() = value;
        let (url, requests) = serve(vec![(200, theirs), (200, json!({}))]);
        let catalog = open(&format!("url={url} prefix=p")).unwrap().unwrap();
        let error = catalog.follow("t", &metadata, false).unwrap_err();
        assert!(error.summary().contains(why), "{}", error.summary());
        assert_eq!(requests.try_iter().count(), 1);
    }
}

#[test]
fn an_expired_token_is_replaced_and_the_prefix_comes_from_the_catalog() {
    let metadata = ours(1..=1);
    let (url, requests) = serve(vec![
        (200, json!({"access_token": "first"})),
        (200, json!({"overrides": {"prefix": "p"}})),
        (401, json!({})),
        (200, json!({"access_token": "second"})),
        (200, loaded(&metadata)),
    ]);
    let login = "oauth.client.id=me oauth.client.secret=a&b oauth.scope=all";
    let catalog = open(&format!("url={url}/ warehouse=s3://w {login}"));
    catalog
        .unwrap()
        .unwrap()
        .follow("t", &metadata, false)
        .unwrap();
    let requests = Vec::from_iter(requests.try_iter());
    for (at, text) in [
        (0, "POST /v1/oauth/tokens "),
        (
            0,
            "client_credentials&client_id=me&client_secret=a%26b&scope=all",
        ),
        (1, "GET /v1/config?warehouse=s3%3A%2F%2Fw "),
        (2, "authorization: Bearer first"),
        (4, "GET /v1/p/namespaces/ottla/tables/t "),
        (4, "authorization: Bearer second"),
    ] {
        assert!(requests[at].contains(text), "{}", requests[at]);
    }
}

#[test]
fn errors_hide_the_token_and_redirects_are_not_followed() {
    for status in [403, 307] {
        let refusal = json!({"error": {"message": "hush is wrong"}});
        let (url, requests) = serve(vec![(status, refusal), (200, json!({}))]);
        let catalog = open(&format!("url={url} token=hush")).unwrap().unwrap();
        let error = catalog
            .follow("t", &ours(1..=1), false)
            .unwrap_err()
            .summary();
        assert!(error.ends_with(": [hidden] is wrong"), "{error}");
        let requests = Vec::from_iter(requests.try_iter());
        assert!(requests.len() == 1 && requests[0].contains("Bearer hush"));
    }
}

#[test]
fn requests_are_signed_for_the_region_and_the_service() {
    let (url, requests) = serve(vec![(200, loaded(&ours(1..=1)))]);
    let key = "sigv4.access.key.id=me sigv4.secret.access.key=hush";
    let catalog = open(&format!(
        "url={url} prefix=p {key} sigv4.region=r sigv4.service=s"
    ));
    catalog
        .unwrap()
        .unwrap()
        .follow("t", &ours(1..=1), false)
        .unwrap();
    let request = requests.recv().unwrap();
    assert!(
        request.contains("AWS4-HMAC-SHA256 Credential=me/"),
        "{request}"
    );
    assert!(request.contains("/r/s/aws4_request") && !request.contains("hush"));
}

#[test]
fn wrong_settings_are_refused_without_their_values() {
    assert!(open("namespace=n").unwrap().is_none());
    for (settings, key) in [
        ("url=ftp://127.0.0.1", "url"),
        ("url=http://me:hush@127.0.0.1", "url"),
        ("url=http://127.0.0.1 token=hush\u{e9}", "token"),
        ("url=http://127.0.0.1 oauth.client.secret=hush", "client.id"),
        (
            "url=http://127.0.0.1 sigv4.secret.access.key=hush",
            "key.id",
        ),
        (
            "url=http://127.0.0.1 token=hush oauth.client.secret=hush",
            "exclude",
        ),
    ] {
        let error = open(settings).err().unwrap().summary();
        assert!(error.contains(key) && !error.contains("hush"), "{error}");
    }
}
