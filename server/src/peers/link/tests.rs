//! Tests of how a connection handles the frames and rejections of a newer release.
#![allow(clippy::unwrap_used)]

use bytes::BufMut as _;
use ottla_controller::{Command, CommandReply, Refusal};
use uuid::Uuid;

use super::*;
use crate::peers::PeerAuthenticator;
use ottla_broker::cluster::controller_driver::{ForwardOutcome, Peers as _};
use ottla_broker::security::certificates::Certificates;

const GREETING: &str = r#"{"Greeting":{"node":2,"cluster_id":null,"standing":"Member",
    "incarnation":"00000000-0000-0000-0000-000000000007","votes":true,"later":1}}"#;

fn network() -> Arc<Network> {
    let config = ottla_replica::testing::config(&[]);
    let certificates = Arc::new(Certificates::load(&config).unwrap());
    Network::new(
        &PeerAuthenticator::new(&config, &certificates).0,
        Uuid::nil(),
    )
}

#[test]
fn unknown_messages_leave_the_connection_open_and_no_command_unanswered() {
    let network = network();
    let (frames, mut sent) = mpsc::channel(8);
    let mut from = None;
    let mut receive = |kind: u8, body: &str| {
        let mut input = BytesMut::new();
        input.put_u32(1 + body.len() as u32);
        input.put_u8(kind);
        input.put_slice(body.as_bytes());
        handle_frames(&network, 9, None, &mut input, &mut from, &frames).unwrap();
    };
    let mut next_sent = || serde_json::from_slice(&sent.try_recv().unwrap()[5..]).unwrap();
    receive(2, GREETING);
    receive(2, r#"{"Later":{}}"#);
    receive(3, "a later kind of frame");

    receive(2, r#"{"Command":{"ticket":5,"command":{"Later":{}}}}"#);
    let PeerMessage::Answer { ticket, reply, .. } = next_sent() else {
        panic!("no answer");
    };
    let refused = CommandReply::Refused(Refusal::UnknownCommand);
    assert_eq!((ticket, reply), (5, refused));

    let (done, outcome) = std::sync::mpsc::channel();
    let broker_id = BrokerId(2);
    let done = Box::new(move |passed| done.send(passed).unwrap());
    network.forward(broker_id, &Command::UnregisterBroker { broker_id }, done);
    let PeerMessage::Command { ticket, .. } = next_sent() else {
        panic!("no command");
    };
    let answer = format!(r#"{{"Answer":{{"ticket":{ticket},"position":1,"reply":"Later"}}}}"#);
    receive(2, &answer);
    assert!(matches!(outcome.try_recv(), Ok(ForwardOutcome::Lost)));
}

/// Startup fails only if a rejection persists, so it must persist while the rejected node keeps
/// reconnecting.
#[test]
fn a_refusal_lasts_until_a_peer_keeps_the_connection() {
    let network = network();
    let (frames, _sent) = mpsc::channel(8);
    let greet = || {
        let Ok(PeerMessage::Greeting(greeting)) = serde_json::from_str(GREETING) else {
            panic!("no greeting");
        };
        network
            .greeted(9, *greeting, &frames, Instant::now())
            .unwrap();
    };
    network.refused("too old".to_owned().into());
    greet();
    assert_eq!(network.greetings(), Err("too old".to_owned()));
    greet();
    assert!(network.greetings().is_ok());
}
