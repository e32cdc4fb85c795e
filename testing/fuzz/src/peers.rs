//! Fuzzes the messages between nodes: their frames, and the metadata records in Raft entries.

use bytes::BytesMut;
use ottla_broker::cluster::peers::{Frame, next_frame};
use ottla_controller::record::{decode_batch, encode_batch};

/// The input is a flag for "handshake completed" and a frame body. Property: a message that parses
/// also parses after it is encoded again.
pub(crate) fn frames(data: &[u8]) {
    let [flag, body @ ..] = data else {
        return;
    };
    let has_greeted = flag % 2 == 1;
    let _ = next_frame(&mut BytesMut::from(body), has_greeted);
    let framed = [&(body.len() as u32).to_be_bytes(), body].concat();
    if let Ok(Some(Frame::PeerMessage(word))) = next_frame(&mut framed[..].into(), has_greeted) {
        let again = next_frame(&mut word.frame().into(), true);
        assert!(matches!(again, Ok(Some(Frame::PeerMessage(_)))), "{word:?}");
    }
}

pub(crate) fn frame_seeds() -> Vec<Vec<u8>> {
    let lines = include_str!("../../../broker/src/cluster/peers/message/golden.txt").lines();
    let messages = lines.filter_map(|line| Some(line.split_once(' ')?.1));
    let after_a_greeting = |json: &str| [&[1, 2], json.as_bytes()].concat();
    messages.map(after_a_greeting).collect()
}

/// Property: records that decode can be encoded and decoded again.
pub(crate) fn metadata(data: &[u8]) {
    if let Ok(records) = decode_batch(data) {
        let written = encode_batch(&records);
        let again = decode_batch(&written).map(|records| encode_batch(&records));
        assert_eq!(again.ok(), Some(written));
    }
}

pub(crate) fn metadata_seeds() -> Vec<Vec<u8>> {
    let lines = include_str!("../../../controller/tests/golden/records.txt").lines();
    let byte = |hex: &str, at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes = |hex: &str| (0..hex.len()).step_by(2).map(|at| byte(hex, at)).collect();
    lines
        .filter_map(|it| bytes(it.split_once(' ')?.1))
        .collect()
}
