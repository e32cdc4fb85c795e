//! The requests and tool calls that both brokers receive.

use anyhow::Result;
use ottla_compat_tests::rust_client::{self as client, value_record};
use serde_json::{Value, json};

use super::{HEARTBEAT, Session};

const METADATA: i16 = 3;
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const CLASSIC_HEARTBEAT: i16 = 12;
const LEAVE_GROUP: i16 = 13;
const DESCRIBE_GROUPS: i16 = 15;
const LIST_GROUPS: i16 = 16;
const INIT_PRODUCER_ID: i16 = 22;
const END_TXN: i16 = 26;
const TXN_OFFSET_COMMIT: i16 = 28;
const DELETE_GROUPS: i16 = 42;
const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
const OFFSET_DELETE: i16 = 47;
const CONSUMER_HEARTBEAT: i16 = 68;
const DESCRIBE: i16 = 89;

const REPARTITION: &str = "app-words-repartition";
const CHANGELOG: &str = "app-counts-changelog";

fn with(mut base: Value, fields: Value) -> Value {
    if let (Some(base), Value::Object(fields)) = (base.as_object_mut(), fields) {
        base.extend(fields);
    }
    base
}

fn topic(name: &str, partitions: i32) -> Value {
    json!({"name": name, "partitions": partitions, "replicationFactor": 0,
        "topicConfigs": [{"key": "cleanup.policy", "value": "compact"}]})
}

fn part(id: &str, fields: Value) -> Value {
    let empty = json!({"subtopologyId": id, "sourceTopics": [], "sourceTopicRegex": [],
        "stateChangelogTopics": [], "repartitionSinkTopics": [], "repartitionSourceTopics": [],
        "copartitionGroups": []});
    with(empty, fields)
}

fn reading(topic: &str) -> Value {
    json!([part("0", json!({"sourceTopics": [topic]}))])
}

/// Returns the subtopologies of a word count that reads `source`.
fn counting(source: &str, repartition: &str, changelog: &str) -> Value {
    let first = json!({"sourceTopics": [source], "repartitionSinkTopics": [repartition]});
    let second = json!({"repartitionSourceTopics": [topic(repartition, 0)],
        "stateChangelogTopics": [topic(changelog, 0)], "copartitionGroups": [
            {"sourceTopics": [], "sourceTopicRegex": [], "repartitionSourceTopics": [0]}]});
    json!([part("0", first), part("1", second)])
}

fn beat(group: &str, member: &str, epoch: i32) -> Value {
    json!({"groupId": group, "memberId": member, "memberEpoch": epoch})
}

/// Returns a heartbeat whose member has `active` of both subtopologies, and `standby` of the
/// stateful one.
fn owning(member: &str, epoch: i32, active: &[i32], standby: &[i32]) -> Value {
    let tasks = |id: &str, partitions| json!({"subtopologyId": id, "partitions": partitions});
    let standby = Vec::from_iter((!standby.is_empty()).then(|| tasks("1", standby)));
    let lists = json!({"activeTasks": [tasks("0", active), tasks("1", active)],
        "standbyTasks": standby, "warmupTasks": []});
    with(beat("app", member, epoch), lists)
}

fn join(group: &str, member: &str, subtopologies: Value) -> Value {
    let fields = json!({"rebalanceTimeoutMs": 900_000, "processId": format!("process-{member}"),
        "activeTasks": [], "standbyTasks": [], "warmupTasks": [], "clientTags": [],
        "topology": {"epoch": 1, "subtopologies": subtopologies}});
    with(beat(group, member, 0), fields)
}

fn join_app(member: &str) -> Value {
    join("app", member, counting("in", REPARTITION, CHANGELOG))
}

fn offsets(topic: &str, partitions: &[i32]) -> Value {
    let each = partitions.iter().map(|partition| {
        json!({"partitionIndex": partition, "committedOffset": 2, "committedLeaderEpoch": -1,
            "committedMetadata": ""})
    });
    json!([{"name": topic, "partitions": Vec::from_iter(each)}])
}

fn commit(group: &str, member: &str, epoch: i32, topics: Value) -> Value {
    json!({"groupId": group, "memberId": member, "generationIdOrMemberEpoch": epoch,
        "topics": topics})
}

fn fetch(group: &str, member: Option<&str>, epoch: i32) -> Value {
    json!({"groups": [{"groupId": group, "memberId": member, "memberEpoch": epoch,
        "topics": [{"name": "in", "partitionIndexes": [0, 1]}]}]})
}

fn describe(session: &mut Session, group: &str) -> Result<()> {
    session.ask(DESCRIBE, 1, &json!({"groupIds": [group]}))?;
    Ok(())
}

fn has_tasks(response: &Value) -> bool {
    response["activeTasks"][0].is_object()
}

pub(super) fn run(session: &mut Session) -> Result<()> {
    for (topic, partitions) in [(REPARTITION, 2), (CHANGELOG, 2), ("in", 2), ("three", 3)] {
        client::create_topic(&session.bootstrap, topic, partitions, &[])?;
    }
    let records = vec![value_record(b"word"); 5];
    client::produce(&session.bootstrap, "in", 0, &records, &[])?;
    for (key_type, key) in [(0, "app"), (1, "txn")] {
        session.send(
            FIND_COORDINATOR,
            3,
            &json!({"key": key, "keyType": key_type}),
        )?;
    }
    // Wait until the group coordinator knows the last topic.
    session.send_until(
        HEARTBEAT,
        1,
        &join("probe", "a", reading("three")),
        has_tasks,
    )?;
    invalid_requests(session)?;
    topologies(session)?;
    rebalances(session)?;
    commits(session)?;
    other_protocols(session)?;
    static_members(session)?;
    tools(session)?;
    session.records("app")?;
    creation_and_settings(session)
}

fn invalid_requests(session: &mut Session) -> Result<()> {
    let good = join("bad", "a", reading("in"));
    let one_task = json!([{"subtopologyId": "0", "partitions": [0]}]);
    for change in [
        json!({"groupId": ""}),
        json!({"memberId": ""}),
        json!({"instanceId": ""}),
        json!({"rackId": ""}),
        json!({"rebalanceTimeoutMs": -1}),
        json!({"topology": null}),
        json!({"activeTasks": one_task}),
        json!({"warmupTasks": null}),
        json!({"memberEpoch": 1}),
    ] {
        session.beat(with(good.clone(), change))?;
    }
    for epoch in [-3, -2, -1, 1] {
        session.beat(beat("bad", "a", epoch))?;
    }
    session.beat(with(beat("probe", "a", 1), json!({"activeTasks": []})))?;
    let request = json!({"groupIds": ["bad", ""], "includeAuthorizedOperations": true});
    session.ask(DESCRIBE, 0, &request)?;
    Ok(())
}

fn topologies(session: &mut Session) -> Result<()> {
    let both = json!([{"sourceTopics": [0, 1], "sourceTopicRegex": [],
        "repartitionSourceTopics": []}]);
    let cases = [
        json!({"sourceTopics": ["in"], "sourceTopicRegex": ["i.*"]}),
        json!({"sourceTopics": ["__consumer_offsets"]}),
        json!({"sourceTopics": ["in"], "repartitionSinkTopics": ["a/b"]}),
        json!({"sourceTopics": ["in"], "stateChangelogTopics": [topic("log", 2)]}),
        json!({}),
        json!({"sourceTopics": ["in"], "repartitionSourceTopics": [topic("unwritten", 0)]}),
        json!({"repartitionSourceTopics": [topic("loop", 0)], "repartitionSinkTopics": ["loop"]}),
        json!({"sourceTopics": ["in", "absent"]}),
        json!({"sourceTopics": ["in", "three"], "copartitionGroups": both}),
        json!({"sourceTopics": ["in"], "stateChangelogTopics": [topic("three", 0)]}),
        json!({"sourceTopics": ["in"], "stateChangelogTopics": [
            with(topic("refused", 0), json!({"replicationFactor": 9}))]}),
        json!({"sourceTopics": ["in", "three"]}),
    ];
    for (at, case) in cases.into_iter().enumerate() {
        let group = format!("topology-{at}");
        session.beat(join(&group, "a", json!([part("0", case)])))?;
        describe(session, &group)?;
    }
    session.beat(join("nothing", "a", json!([])))?;
    for epoch in [0, 1, 2] {
        let mut other = join("topology-11", "b", reading("in"));
        other["topology"]["epoch"] = json!(epoch);
        session.beat(other)?;
    }
    Ok(())
}

/// Leaves `a` with partition 0 since epoch 2 and `b` with partition 1, both at epoch 3.
fn rebalances(session: &mut Session) -> Result<()> {
    let details = json!({"userEndpoint": {"host": "a.example", "port": 40_000}, "rackId": "r1",
        "clientTags": [{"key": "zone", "value": "z1"}]});
    session.beat(with(join_app("a"), details))?;
    session.beat(owning("a", 2, &[0, 1], &[]))?;
    session.beat(join_app("b"))?;
    session.beat(beat("app", "a", 2))?;
    describe(session, "app")?;
    session.beat(owning("a", 2, &[0, 1], &[]))?;
    session.beat(beat("app", "b", 3))?;
    session.beat(owning("a", 2, &[0], &[1]))?;
    let sums = json!([{"subtopologyId": "1", "partition": 0, "offset": 17}]);
    let sums = json!({"taskOffsets": sums, "taskEndOffsets": sums});
    session.beat(with(beat("app", "b", 3), sums))?;
    for wrong in [
        beat("app", "a", 9),
        beat("app", "a", 2),
        owning("a", 2, &[0, 1], &[]),
        owning("a", 1, &[0], &[]),
        owning("a", 3, &[0, 7], &[]),
        beat("app", "stranger", 3),
        beat("app", "stranger", -1),
    ] {
        session.beat(wrong)?;
    }
    // The member has missed a response, and then joins again.
    session.beat(owning("a", 2, &[0], &[1]))?;
    session.beat(join_app("b"))?;
    let request = json!({"groupIds": ["app"], "includeAuthorizedOperations": true,
        "includeTopologyDescription": true});
    session.ask(DESCRIBE, 1, &request)?;
    session.ask(HEARTBEAT, 0, &beat("topology-11", "a", 2))?;
    Ok(())
}

fn commits(session: &mut Session) -> Result<()> {
    let id = json!({"transactionalId": "txn", "transactionTimeoutMs": 600_000});
    let producer = session.send(INIT_PRODUCER_ID, 5, &id)?;
    let producer = json!({"transactionalId": "txn", "producerId": producer["producerId"],
        "producerEpoch": producer["producerEpoch"]});
    for (member, epoch, topic, partitions) in [
        ("a", 3, "in", &[0][..]),
        ("a", 2, REPARTITION, &[0]),
        ("a", 2, "in", &[0, 1]),
        ("a", 2, "three", &[0]),
        ("a", 1, "in", &[0]),
        ("a", 4, "in", &[0]),
        ("a", 3, "three", &[0]),
        ("stranger", 3, "in", &[0]),
        ("", -1, "in", &[0]),
    ] {
        let topics = offsets(topic, partitions);
        session.ask(
            OFFSET_COMMIT,
            9,
            &commit("app", member, epoch, topics.clone()),
        )?;
        let fields = json!({"groupId": "app", "memberId": member, "generationId": epoch,
            "generationIdOrMemberEpoch": epoch, "topics": topics});
        let request = with(producer.clone(), fields);
        let response = session.send(TXN_OFFSET_COMMIT, 5, &request)?;
        // Kafka's first producer id is 0, and Ottla's is random.
        let shown = with(request, json!({"producerId": 0}));
        session.keep(format!("{TXN_OFFSET_COMMIT} v5 {shown}"), response);
    }
    session.send(END_TXN, 5, &with(producer, json!({"committed": true})))?;
    // Wait for the transaction's marker.
    let stable = with(fetch("app", None, -1), json!({"requireStable": true}));
    let is_stable = |response: &Value| !response.to_string().contains(r#""errorCode":88"#);
    session.send_until(OFFSET_FETCH, 9, &stable, is_stable)?;
    session.ask(
        OFFSET_COMMIT,
        8,
        &commit("app", "a", 3, offsets("in", &[0])),
    )?;
    for (member, epoch) in [(None, -1), (Some("a"), 3), (Some("a"), 2), (Some("c"), 3)] {
        session.ask(OFFSET_FETCH, 9, &fetch("app", member, epoch))?;
    }
    for topic in ["in", REPARTITION, "three"] {
        let request = json!({"groupId": "app", "topics": offsets(topic, &[0])});
        session.ask(OFFSET_DELETE, 0, &request)?;
    }
    session.ask(DELETE_GROUPS, 2, &json!({"groupsNames": ["app"]}))?;
    Ok(())
}

fn other_protocols(session: &mut Session) -> Result<()> {
    let classic = |group: &str| {
        json!({"groupId": group, "sessionTimeoutMs": 600_000, "rebalanceTimeoutMs": 600_000,
            "protocolType": "connect", "protocols": [{"name": "any", "metadata": ""}]})
    };
    let leave = |group: &str, member: &Value| json!({"groupId": group, "memberId": member});
    let consumer = json!({"groupId": "app", "memberId": "c", "rebalanceTimeoutMs": 60_000,
        "subscribedTopicNames": ["in"], "topicPartitions": []});
    session.ask(CONSUMER_HEARTBEAT, 1, &consumer)?;
    session.ask(JOIN_GROUP, 3, &classic("app"))?;
    session.ask(CLASSIC_HEARTBEAT, 3, &leave("app", &json!("a")))?;
    session.ask(LEAVE_GROUP, 2, &leave("app", &json!("a")))?;
    session.ask(DESCRIBE_GROUPS, 6, &json!({"groups": ["app"]}))?;

    // A group of offsets becomes a streams group, a classic group, and a streams group again.
    session.ask(
        OFFSET_COMMIT,
        9,
        &commit("both", "", -1, offsets("in", &[1])),
    )?;
    describe(session, "both")?;
    for _ in 0..2 {
        session.beat(join("both", "a", reading("in")))?;
        session.ask(OFFSET_FETCH, 9, &fetch("both", Some("a"), 2))?;
        session.beat(beat("both", "a", -1))?;
        let joined = session.send(JOIN_GROUP, 3, &classic("both"))?;
        session.beat(join("both", "a", reading("in")))?;
        // The member id is random, so it is no part of the recorded question.
        let left = session.send(LEAVE_GROUP, 2, &leave("both", &joined["memberId"]))?;
        session.keep("the classic member leaves".to_owned(), left);
    }
    session.ask(
        LIST_GROUPS,
        5,
        &json!({"statesFilter": ["stable", "Empty"]}),
    )?;
    Ok(())
}

fn static_members(session: &mut Session) -> Result<()> {
    let fixed = |request| with(request, json!({"instanceId": "one", "processId": "p"}));
    let joining = |member| fixed(join("static", member, reading("in")));
    let shutdown = json!({"shutdownApplication": true});
    for request in [
        joining("a"),
        joining("b"),
        fixed(beat("static", "b", 2)),
        with(beat("static", "a", 2), json!({"instanceId": "two"})),
        fixed(beat("static", "a", -2)),
        joining("b"),
        fixed(beat("static", "a", -1)),
        join("static", "c", reading("in")),
        with(fixed(beat("static", "b", -1)), shutdown),
        beat("static", "c", 3),
        beat("static", "c", -1),
        join("static", "d", reading("in")),
    ] {
        session.beat(request)?;
        describe(session, "static")?;
    }
    Ok(())
}

fn tools(session: &mut Session) -> Result<()> {
    const RUNNING: &str = "--list
        --list --state
        --list --state Stable,Empty
        --describe --group app
        --describe --group app --offsets --verbose
        --describe --group app --members
        --describe --group app --members --verbose
        --describe --group app --state
        --describe --group app --state --verbose
        --describe --group app --topology
        --describe --group topology-7 --state
        --describe --group nobody
        --describe --group both
        --reset-offsets --group app --all-input-topics --to-earliest --execute
        --delete-offsets --group app --input-topic in
        --delete --group app";
    const EMPTY: &str = "--describe --group app
        --describe --group app --members
        --describe --group app --state --verbose
        --reset-offsets --group app --input-topic in:0 --to-latest --dry-run
        --reset-offsets --group app --input-topic in:0 --shift-by 1 --execute
        --reset-offsets --group app --all-input-topics --to-offset 4 --dry-run --export
        --delete-offsets --group app --input-topic app-words-repartition:0
        --reset-offsets --group app --input-topic in:0 --to-earliest --execute \
            --delete-internal-topic app-words-repartition
        --delete --group nobody";
    for arguments in ["--list", "--list --group-type streams", "--list --streams"] {
        session.tool("all-groups", arguments)?;
    }
    let call_all = |session: &mut Session, calls: &str| {
        let mut calls = calls.lines();
        calls.try_for_each(|call| session.tool("streams-groups", call.trim()))
    };
    call_all(session, RUNNING)?;
    session.beat(beat("app", "b", -1))?;
    session.beat(beat("app", "a", 3))?;
    session.beat(beat("app", "a", -1))?;
    call_all(session, EMPTY)?;
    wait_until_deleted(session, REPARTITION)?;
    call_all(session, "--delete --group app\n--list")
}

fn wait_until_deleted(session: &mut Session, prefix: &str) -> Result<()> {
    let is_gone = |response: &Value| !response.to_string().contains(&format!("\"{prefix}"));
    session.send_until(METADATA, 12, &json!({"topics": null}), is_gone)?;
    Ok(())
}

/// The epochs depend on when the broker learns of each change, so they are not compared here.
fn creation_and_settings(session: &mut Session) -> Result<()> {
    let joining = join(
        "new",
        "a",
        counting("three", "new-words-repartition", "new-counts-changelog"),
    );
    session.beat(joining.clone())?;
    let ready = session.send_until(HEARTBEAT, 1, &joining, has_tasks)?;
    session.keep(
        "tasks of the created topics".to_owned(),
        ready["activeTasks"].clone(),
    );
    let described = session.send(DESCRIBE, 1, &json!({"groupIds": ["new"]}))?;
    session.keep(
        "created topics".to_owned(),
        described["groups"][0]["topology"].clone(),
    );
    session.tool("configs", "--describe --topic new-counts-changelog")?;

    let settings = [
        ("streams.heartbeat.interval.ms", "7000"),
        ("streams.initial.rebalance.delay.ms", "900000"),
        ("streams.rack.aware.assignment.tags", "zone,rack"),
    ];
    let settings =
        settings.map(|(key, value)| json!({"name": key, "configOperation": 0, "value": value}));
    let request = json!({"resources": [
        {"resourceType": 32, "resourceName": "new", "configs": settings}]});
    session.ask(INCREMENTAL_ALTER_CONFIGS, 1, &request)?;
    session.send_until(HEARTBEAT, 1, &joining, |it| {
        it["heartbeatIntervalMs"] == 7_000
    })?;
    session.send(HEARTBEAT, 1, &beat("new", "a", -1))?;
    for version in [0, 1] {
        let response = session.send(HEARTBEAT, version, &joining)?;
        let call = format!("the group's own settings in version {version}");
        session.keep(call, with(response, json!({"memberEpoch": null})));
    }
    session.send(HEARTBEAT, 1, &beat("new", "a", -1))?;
    session.tool(
        "streams-groups",
        "--delete --group new --delete-all-internal-topics",
    )?;
    wait_until_deleted(session, "new-")
}
