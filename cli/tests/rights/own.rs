//! Tests what comparing single requests cannot show: ACL changes, states, views, and the audit log.

use ottla_protocol::mirror::{MIRROR_ACKS, Order};
use ottla_protocol::private_tags::{ORDERS_TAG, TIER_BOUNDARY_TAG};
use ottla_protocol::types::TopicId;
use ottla_state::Refusal;
use ottla_state::query::{CutPoint, PartitionQuery, Query, Reply, Request, Work};
use ottla_testkit::wait::let_pass;
use serde_json::{Value, json};

use super::*;

/// Starts a server on which `reader` may read the topic `open`.
fn server(more: &str) -> (Server, [Uuid; 2]) {
    let mut server = Server::begin(false, &["reader", "other"], more);
    server.wait();
    server.add_acl("reader", "allow read topic open");
    let ids = server.fill();
    (server, ids)
}

/// Runs a command as `reader`. Returns whether it succeeded, and its output.
fn ottla(server: &Server, line: &str) -> (bool, String) {
    let output = Command::new(OTTLA)
        .args(line.split(' '))
        .args([
            "-Xsecurity.protocol=SASL_PLAINTEXT",
            "-Xsasl.mechanism=PLAIN",
        ])
        .args([
            "-Xsasl.username=reader",
            "-Xsasl.password=secret",
            "-b",
            &server.for_users,
        ])
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[test]
fn a_fetch_session_serves_its_user_for_as_long_as_the_right_lasts() {
    let (server, [open, _]) = server("");
    let (mut reader, mut other) = (server.user("reader"), server.user("other"));
    let first = request!(FetchRequest: session_epoch = 0,
        topics[topic_id = open, partitions[partition_max_bytes = 1000]]);
    let id = reader.call(13, &first).unwrap().session_id;
    let next = |epoch| request!(FetchRequest: session_id = id, session_epoch = epoch);
    assert_eq!(other.call(13, &next(1)).unwrap().error_code, 70);
    other.call(13, &next(-1)).unwrap();
    let mut read = |request: api::FetchRequest| {
        let told = reader.call(13, &request).unwrap().responses[0].partitions[0].clone();
        (told.error_code, !told.records.unwrap().is_empty())
    };
    assert_eq!(read(next(1)), (0, true));
    assert_eq!(read(first.with_replica_id((-2).into())), (29, false));
    server.add_acl("reader", "deny read topic open");
    assert_eq!(read(next(2)), (29, false));
}

#[test]
fn health_cannot_tell_a_user_who_may_not_see_everything() {
    let (server, _) = server("");
    let refused = |line: &str, words: &str| {
        let (is_ok, said) = ottla(&server, line);
        assert!(!is_ok && said.contains(words), "{line}: {said}");
    };
    refused("cluster health", "DESCRIBE on the cluster");
    refused("cluster can-stop 1", "cannot determine");
    refused("cluster logdirs --strays", "does not list");
    server.add_acl("reader", "allow describe cluster kafka-cluster");
    assert!(ottla(&server, "cluster health").0);
    refused("cluster can-stop 1", "more topic(s)");
}

#[test]
fn who_fills_a_mirror_needs_cluster_action_and_write() {
    let (server, [open, hidden]) = server("");
    let (mut reader, mut orders) = (server.user("reader"), bytes::BytesMut::new());
    Order::GetEnd.put(&mut orders);
    let mut error_of = |topic: Uuid| {
        let request = request!(ProduceRequest: acks = MIRROR_ACKS,
            topic_data[topic_id = topic, partition_data[index = 0]]);
        let request = request.with_unknown_tagged_field(ORDERS_TAG as i32, orders.clone().freeze());
        reader.call(13, &request).unwrap().responses[0].partition_responses[0].error_code
    };
    server.add_acl("reader", "allow write topic open");
    assert_eq!(error_of(open), 31);
    server.add_acl("reader", "allow clusteraction cluster");
    assert_eq!((error_of(open), error_of(hidden)), (0, 29));
}

#[test]
fn giving_a_topic_to_a_link_needs_alter_on_the_cluster() {
    let (server, _) = server("");
    server.add_acl("reader", "allow all topic mine");
    let mark = "ottla.mirror.of=link:east:AAAAAAAAAAAAAAAAAAAAAA";
    let refused = |line: String| {
        let (is_ok, said) = ottla(&server, &line);
        assert!(!is_ok && said.contains("ALTER on the cluster"), "{said}");
    };
    refused(format!("topic create mine -c {mark}"));
    assert!(ottla(&server, "topic create mine").0);
    refused(format!("topic config mine --set {mark}"));
    server.add_acl("reader", "allow alter cluster kafka-cluster");
    assert!(ottla(&server, &format!("topic config mine --set {mark}")).0);
}

#[test]
fn a_take_over_needs_alter_on_the_cluster() {
    use ottla_protocol::owner::{ARCHIVE, RESOURCE_TYPE, TAKE_OVER};
    let (server, _) = server("");
    let take_over = request!(IncrementalAlterConfigsRequest:
        resources[resource_type = RESOURCE_TYPE, resource_name = text(ARCHIVE),
            configs[name = text(TAKE_OVER), value = Some(text("1"))]]);
    let mut reader = server.user("reader");
    let mut error = || reader.call(1, &take_over).unwrap().responses[0].error_code;
    server.add_acl("reader", "allow alterconfigs cluster kafka-cluster");
    assert_eq!(error(), 31);
    server.add_acl("reader", "allow alter cluster kafka-cluster");
    // The request is now authorized, and invalid because this cluster has no archive.
    assert_eq!(error(), 42);
}

#[test]
fn advice_names_the_user_and_the_right_that_is_missing() {
    let (server, _) = server("");
    let says = |line: &str, words: &str| {
        let (is_ok, said) = ottla(&server, line);
        assert!(!is_ok && said.contains(words), "{line}: {said}");
        said
    };
    for topic in ["open", "hidden"] {
        let why = format!("User:reader needs WRITE on topic \"{topic}\"");
        says(&format!("produce {topic} x"), &why);
    }
    says(
        "topic trim open --before end --dry-run",
        "User:reader needs DELETE",
    );
    says("consume hidden -e", "User:reader needs READ on topic");
    let said = says("consume open -e -g g", "needs READ on group \"g\"");
    let advice = "with: ottla acl create reader read --group g";
    assert!(said.contains(advice), "{said}");
    let said = says("doctor", "needs DESCRIBE on group");
    assert!(!said.contains("replication.factor"), "{said}");
}

#[test]
fn a_regular_expression_matches_what_its_user_may_describe() {
    let (server, [open, hidden]) = server("");
    server.add_acl("reader", "allow read group g");
    let mut reader = server.user("reader");
    let mut beat = request!(ConsumerGroupHeartbeatRequest: group_id = text("g"),
        member_id = text("m"), rebalance_timeout_ms = 60_000, topic_partitions = Some(Vec::new()),
        subscribed_topic_regex = Some(text(".*")));
    let mut assigned = || {
        let told = reader.call(1, &beat).unwrap();
        beat.member_epoch = told.member_epoch;
        Vec::from_iter(
            told.assignment
                .unwrap()
                .topic_partitions
                .iter()
                .map(|one| one.topic_id),
        )
    };
    until(|| !assigned().is_empty());
    assert_eq!(assigned(), [open]);
    server.add_acl("reader", "allow describe topic hidden");
    until(|| assigned().contains(&hidden));
    server.add_acl("other", "allow describe group g");
    let describe = request!(ConsumerGroupDescribeRequest: group_ids = vec![text("g")]);
    assert_eq!(
        server.user("other").call(1, &describe).unwrap().groups[0].error_code,
        29
    );
}

#[test]
fn states_and_views_need_the_rights_of_their_topic() {
    let (server, [open, hidden]) = server("");
    for (line, works, says) in [
        ("state dump open", true, "first"),
        ("state get open first", true, "value"),
        ("state dump open --at 0:1,1:0", true, "first"),
        ("state snapshot open", false, "ALTER on the topic"),
        ("state dump hidden", false, "E1206"),
        ("state forget open first", true, "replica"),
        ("state forget hidden nobody --check", false, "needs READ"),
        ("state forget absent nobody --check", false, "needs READ"),
    ] {
        let (worked, said) = ottla(&server, line);
        assert!(worked == works && said.contains(says), "{line}: {said}");
    }
    server.add_acl("reader", "allow describeconfigs topic open");
    let (_, past) = ottla(&server, "state cluster");
    assert!(past.contains("open") && !past.contains("hidden"), "{past}");
    let mut reader = server.user("reader");
    let committing = Query::Committing("hidden".into());
    for (id, ask) in [
        (hidden, Query::CutPosition(CutPoint::Latest)),
        (hidden, Query::ArchivedCut(ottla_state::At::Time(0))),
        (open, committing),
        (open, Query::DeleteSnapshots),
    ] {
        let work = Work::New(vec![PartitionQuery {
            topic_id: TopicId(id),
            partition: 0,
            ask,
        }]);
        let told = reader
            .call(6, &Request { work, wait_ms: 0 }.to_wire())
            .unwrap();
        assert!(matches!(
            Reply::from_wire(&told),
            Ok(Reply::Refused(Refusal::NotAuthorized(_)))
        ));
    }
    server.add_acl("reader", "allow describe topic hidden");
    assert!(
        ottla(&server, "state dump hidden")
            .1
            .contains("READ on the topic")
    );
    server.add_acl("reader", "allow alter topic hidden");
    let (_, said) = ottla(&server, "state snapshot hidden");
    assert!(said.contains("READ on the topic"), "{said}");
    // An ACL on the name of a view grants no access to it.
    server.add_acl("reader", "allow read topic hidden@");
    for (view, code) in [("open@offsets.0-1.1-0", 0), ("hidden@offsets.0-1.1-0", 29)] {
        let metadata = request!(MetadataRequest: topics[name = Some(text(view))]);
        let id = reader.call(12, &metadata).unwrap().topics[0].topic_id;
        let fetch = request!(FetchRequest:
            topics[topic = text(view), topic_id = id, partitions[partition = 0]]);
        for version in [12, 13] {
            until(|| {
                reader.call(version, &fetch).unwrap().responses[0].partitions[0].error_code == code
            });
        }
    }
    let positions = Bytes::from(r#"{"positions":[["hidden",0,0]]}"#);
    let lag = api::ListOffsetsRequest::default().with_unknown_tagged_field(10_000, positions);
    let is_told = |mut client: Client| {
        !client
            .call(6, &lag)
            .unwrap()
            .unknown_tagged_fields
            .is_empty()
    };
    assert!(is_told(server.admin()) && !is_told(reader));
}

#[test]
fn a_transaction_counts_from_its_stamp_also_if_it_reaches_a_hidden_topic_later() {
    let (server, _) = server("transaction.partition.verification.enable=false");
    let mut admin = server.admin();
    let cut = || {
        let_pass(Duration::from_millis(50));
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let_pass(Duration::from_millis(50));
        now_ms
    };
    for topic in ["open", "hidden"] {
        let write = request!(ProduceRequest: acks = -1, transactional_id = Some(text("t")),
            topic_data[name = text(topic), partition_data[records = batch("late", Some((77, 0)))]]);
        admin.call(9, &write).unwrap();
    }
    let before = ottla_state::time_text(cut());
    // A coordinator puts the same timestamp on all markers of a transaction.
    let stamp = [(10_002, Bytes::copy_from_slice(&cut().to_be_bytes()))];
    let times = ["open", "hidden"].map(|topic| {
        let commit = request!(WriteTxnMarkersRequest: markers[producer_id = 77.into(),
            transaction_result = true, unknown_tagged_fields = stamp.clone().into(),
            topics[name = text(topic), partition_indexes = vec![0]]]);
        admin.call(1, &commit).unwrap();
        ottla_state::time_text(cut())
    });
    for (time, is_whole) in [&before, &times[0], &times[1]]
        .into_iter()
        .zip([false, true, true])
    {
        let (worked, said) = ottla(&server, &format!("state dump open --at {time}"));
        assert!(worked && said.contains("late") == is_whole, "{said}");
    }
    let stamp_ms = i64::from_be_bytes(stamp[0].1[..].try_into().unwrap());
    let (_, said) = ottla(&server, &format!("state digest open --at {stamp_ms}"));
    assert!(
        said.contains("its offsets alone do not identify it"),
        "{said}"
    );
}

#[test]
fn the_audit_log_counts_every_event_in_a_flood_and_before_a_stop() {
    let (mut server, _) = server("ottla.audit.file=audit.log\nottla.audit.topic=audit");
    let mut reader = server.user("reader");
    assert!(server.login("stranger").is_none());
    (0..100).for_each(|_| assert_eq!(produce(&mut reader, "open", "refused"), 29));
    let fetch = request!(FetchRequest:
        topics[topic = text("audit"), partitions[partition_max_bytes = 1 << 20]]);
    until(|| format!("{:?}", server.admin().call(12, &fetch).unwrap()).contains("User:reader"));
    let mut flood = api::MetadataRequest::default();
    (0..30_000).for_each(|n| set!(flood: topics[name = Some(text(&format!("\n\"{n}")))]));
    reader.call(1, &flood).unwrap();
    server.add_acl("other", "allow read topic open");
    let pid = rustix::process::Pid::from_child(&server.broker.process);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert!(server.broker.process.wait().unwrap().success());

    let log = std::fs::read_to_string(server.folder.path().join("audit.log")).unwrap();
    let lines: Vec<Value> = log.lines().map(|line| line.parse().unwrap()).collect();
    let counts = |like: Value| {
        let is_like = |line: &&Value| {
            like.as_object()
                .unwrap()
                .iter()
                .all(|(key, value)| line[key] == *value)
        };
        Vec::from_iter(
            lines
                .iter()
                .filter(is_like)
                .map(|line| line["count"].as_u64().unwrap()),
        )
    };
    let writes = counts(
        json!({"principal": "User:reader", "host": "127.0.0.1", "allowed": false,
        "request": "Produce", "operation": "WRITE", "resource_type": "TOPIC", "resource": "open"}),
    );
    assert!(
        writes.len() <= 4 && writes.iter().sum::<u64>() == 100,
        "{writes:?}"
    );
    assert_eq!(
        counts(json!({"principal": "User:reader", "mechanism": "PLAIN"})),
        [1]
    );
    assert_eq!(counts(json!({"request": "CreateAcls"})), [1, 1]);
    let detail = "ALLOW User:other READ on TOPIC PREFIXED open from 127.0.0.1";
    assert_eq!(counts(json!({"detail": detail})), [1]);
    assert_eq!(
        counts(json!({"principal": "User:stranger", "allowed": false})),
        [1]
    );
    let lost: u64 = lines.iter().filter_map(|line| line["lost"].as_u64()).sum();
    assert_eq!(
        counts(json!({"request": "Metadata", "allowed": false})).len() as u64 + lost,
        30_000
    );
    assert!(!log.contains("secret"));
}

#[test]
fn a_broker_that_cannot_do_as_configured_does_not_start() {
    for more in [
        "authorizer.class.name=com.example.Authorizer",
        "super.users=admin",
        "ottla.audit.file=no/such/folder",
    ] {
        let mut server = Server::begin(false, &["reader"], more);
        until(|| server.broker.process.try_wait().unwrap().is_some());
        assert_eq!(
            server.broker.process.wait().unwrap().code(),
            Some(2),
            "{more}"
        );
    }
}

#[test]
fn a_streams_group_gets_only_the_internal_topics_that_its_member_may_create() {
    let (server, _) = server("");
    server.add_acl("reader", "allow read group g");
    server.add_acl("other", "allow describe group g");
    server.add_acl("reader", "allow describe topic open");
    let mut reader = server.user("reader");
    let join = request!(StreamsGroupHeartbeatRequest: group_id = text("g"), member_id = text("m"),
        rebalance_timeout_ms = 60_000, topology = Some(reading("open")),
        active_tasks = Some(Vec::new()), standby_tasks = Some(Vec::new()),
        warmup_tasks = Some(Vec::new()));
    let mut missing = || {
        let told = reader.call(1, &join).unwrap();
        let mut statuses = told.status.into_iter().flatten();
        let missing = statuses.find(|status| status.status_code == 3);
        (
            told.error_code,
            missing.map(|it| it.status_detail.to_string()),
        )
    };
    until(|| missing().1.is_some());
    let why = missing().1.unwrap();
    assert!(
        why.contains("Unauthorized to CREATE on topics open-log"),
        "{why}"
    );
    server.add_acl("reader", "allow create topic open-log");
    until(|| missing() == (0, None));
    let describe = request!(StreamsGroupDescribeRequest: group_ids = vec![text("g")]);
    let described = server.user("other").call(1, &describe).unwrap();
    assert_eq!(
        (
            described.groups[0].error_code,
            &described.groups[0].topology
        ),
        (29, &None)
    );
}

#[test]
fn the_boundary_of_the_remote_tier_needs_cluster_action() {
    let (server, _) = server("");
    let mut reader = server.user("reader");
    let mut error = || {
        let mut request = request!(ListOffsetsRequest: topics[partitions[timestamp = -2]]);
        request.replica_id = 2.into();
        request.topics[0].name = api::TopicName("open".into());
        let tags = &mut request.topics[0].partitions[0].unknown_tagged_fields;
        tags.insert(TIER_BOUNDARY_TAG, bytes::Bytes::new());
        reader.call(7, &request).unwrap().topics[0].partitions[0].error_code
    };
    assert_eq!(error(), 31);
    server.add_acl("reader", "allow clusteraction cluster");
    assert_eq!(error(), 0);
}

#[test]
fn an_acl_for_an_empty_host_or_an_ipv4_mapped_network_is_refused() {
    let (server, _) = server("");
    server.add_acl("reader", "allow alter cluster kafka-cluster");
    let mut reader = server.user("reader");
    let hosts = ["", "::ffff:10.0.0.0/104", "10.0.0.0/8", "fd00::/8"];
    let errors = hosts.map(|host| {
        let mut request = request!(CreateAclsRequest: creations[resource_type = 2,
            resource_pattern_type = 3, operation = 2, permission_type = 2]);
        let acl = &mut request.creations[0];
        (acl.resource_name, acl.principal) = ("t".into(), "User:app".into());
        acl.host = host.into();
        reader.call(3, &request).unwrap().results[0].error_code
    });
    assert_eq!(errors, [42, 42, 0, 0]);
}
