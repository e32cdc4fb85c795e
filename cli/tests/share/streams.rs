//! Tests `ottla group` on a streams group. The test itself acts as its member.

use ottla_client::cluster::{group_id, str_bytes, topic_name};
use ottla_protocol::messages::StreamsGroupHeartbeatRequest;
use ottla_protocol::messages::streams_group_heartbeat_request::{Subtopology, Topology};
use ottla_testkit::wait::until;
use serde_json::json;

use super::Queue;

#[test]
fn a_streams_group_is_shown_with_its_tasks_and_has_committed_offsets() {
    let queue = Queue::new(2);
    queue.run("topic create small -p 1");
    queue.run("produce jobs -p 0 a b c");
    queue.run("group config app --set streams.initial.rebalance.delay.ms=0");
    let subtopology = Subtopology::default()
        .with_subtopology_id(str_bytes("0"))
        .with_source_topics(vec![topic_name("jobs"), topic_name("small")]);
    let member = StreamsGroupHeartbeatRequest::default()
        .with_group_id(group_id("app"))
        .with_member_id(str_bytes("m"));
    let join = member
        .clone()
        .with_process_id(Some(str_bytes("p")))
        .with_rebalance_timeout_ms(600_000)
        .with_topology(Some(
            Topology::default().with_subtopologies(vec![subtopology]),
        ))
        .with_active_tasks(Some(Vec::new()))
        .with_standby_tasks(Some(Vec::new()))
        .with_warmup_tasks(Some(Vec::new()));
    let mut cluster = queue.connect();
    let mut send = |request: StreamsGroupHeartbeatRequest| {
        let response = cluster.on_coordinator("app", 0, |_| request.clone(), |it| it.error_code);
        let response = response.unwrap();
        assert_eq!(response.error_code, 0, "{response:?}");
        response.member_epoch
    };
    let mut epoch = send(join);
    let described = || queue.json("group describe app")[0].clone();
    until(|| {
        epoch = send(member.clone().with_member_epoch(epoch));
        described()["members"][0]["active_tasks"] == json!(["0_0", "0_1"])
    });
    let group = described();
    assert_eq!(group["type"], "streams");
    assert_eq!(group["members"][0]["process_id"], "p");
    let read = json!([
        {"topic": "jobs", "partitions": [0, 1]},
        {"topic": "small", "partitions": [0]},
    ]);
    assert_eq!(group["members"][0]["assignment"], read);
    assert_eq!(group["offsets"][2]["member_id"], "m");
    let text = queue.run("group describe app");
    assert!(
        text.contains("ACTIVE-TASKS") && text.contains("0_1"),
        "{text}"
    );
    queue.ends(4, "group seek app -t jobs --to 1", "has members");

    send(member.with_member_epoch(-1));
    queue.run("group seek app -t jobs:0 --to 1");
    assert_eq!(queue.json("group lag app")[0]["lag"], 2);
    assert_eq!(queue.json("group list")[0]["type"], "streams");
    let address = &queue.broker.address;
    let script =
        format!("kafka-consumer-groups --bootstrap-server {address} --describe --group app");
    queue.ends(1, &script, "is a streams group");
    queue.run("group offset-delete app -t jobs -y");
    assert_eq!(queue.json("group lag app"), json!([]));
    queue.run("group delete app -y");
    assert_eq!(queue.json("group list"), json!([]));
}
