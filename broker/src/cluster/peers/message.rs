//! The messages between nodes and their framing. A new field needs a default value, so that nodes
//! of different releases can communicate during an upgrade. `message/golden.txt` holds the messages
//! that released versions send.

use bytes::{BufMut as _, Bytes, BytesMut};
use ottla_controller::raft::QuorumSettings;
use ottla_controller::record::{BrokerEpoch, ControllerAddress};
use ottla_controller::version::{Level, OTTLA_VERSION, Version};
use ottla_controller::{Command, CommandReply, LogEnd, QuorumState};
use ottla_protocol::types::{BrokerId, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::heartbeats::Heartbeat;

const RAFT: u8 = 1;
const PEER_MESSAGE: u8 = 2;
/// The maximum frame size. Metadata snapshots are the largest frames.
const FRAME_BYTES_MAX: usize = 1 << 30;
/// The maximum frame size until a peer has sent its first `Greeting`.
const GREETING_BYTES_MAX: usize = 64 << 10;

/// The broker epoch that a process announces until it has registered.
pub const NOT_REGISTERED: BrokerEpoch = BrokerEpoch(-1);

/// A node's membership state in the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipState {
    /// The node has not determined its state yet.
    Starting,
    /// The node has no metadata and is waiting to form or join a quorum.
    Empty,
    /// The node has helped to form a new quorum, which has not written anything yet.
    Founded,
    Member,
}

/// A node's handshake and heartbeat message, which describes its own state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    pub node: BrokerId,
    pub incarnation: Uuid,
    pub cluster_id: Option<String>,
    #[serde(rename = "standing")]
    pub membership: MembershipState,
    /// Whether the node is configured as a voter.
    pub votes: bool,
    /// The quorum state, if the node is the leader. Only the leader knows the progress of all
    /// nodes.
    #[serde(default)]
    pub quorum: Option<QuorumState>,
    /// The node's client address. A refused connection there means that its process has exited.
    #[serde(default)]
    pub answers_at: Option<(String, u16)>,
    /// Present once the node's controller is running.
    #[serde(default)]
    pub heartbeat: Option<Heartbeat>,
    /// The end of the node's metadata log, present once its controller is running. Nodes of release
    /// 0.2.0 ignore it.
    #[serde(default)]
    pub log_end: Option<LogEnd>,
    #[serde(default = "Version::unannounced")]
    pub version: Version,
    /// Absent from nodes of release 0.2.0, which also ignore it.
    #[serde(default)]
    pub settings: Option<QuorumSettings>,
    /// The addresses of the voters that the node knows from its metadata.
    #[serde(default)]
    pub voter_addresses: Vec<(BrokerId, ControllerAddress)>,
    /// The epoch of this process's registration, or [`NOT_REGISTERED`]. Absent from nodes of
    /// release 0.3.0 and earlier, which also ignore it.
    #[serde(default)]
    pub broker_epoch: Option<BrokerEpoch>,
}

/// The reason why a node closes the connection of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub why: String,
    /// The broker epoch of the other process that is connected with the rejected node's id.
    #[serde(default)]
    pub rival_epoch: Option<BrokerEpoch>,
}

impl From<String> for Rejection {
    fn from(why: String) -> Rejection {
        let rival_epoch = None;
        Rejection { why, rival_epoch }
    }
}

impl Greeting {
    /// Rejects a node of another cluster than `ours`, which is the cluster of node `own`.
    pub fn check_cluster(&self, own: BrokerId, ours: Option<&str>) -> Result<(), String> {
        match (ours, self.cluster_id.as_deref()) {
            (Some(ours), Some(theirs)) if ours != theirs => Err(format!(
                "node {own} belongs to cluster {ours}, but node {} belongs to cluster {theirs}: \
                 one of them has the data directory or controller.quorum.voters of another cluster",
                self.node
            )),
            _ => Ok(()),
        }
    }

    /// Rejects a node that does not support the finalised level, because it must neither vote nor
    /// lead. The error is sent to that node.
    pub fn check_level(&self, finalized: Level) -> Result<(), String> {
        let Version { min, max, .. } = &self.version;
        let release = self.version.number();
        if self.version.supports(finalized) {
            return Ok(());
        }
        Err(format!(
            "the cluster has finalised {OTTLA_VERSION} {finalized}, and node {} has release \
             {release} with levels {min} to {max}: start it with the release of the other nodes",
            self.node
        ))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PeerMessage {
    Greeting(Box<Greeting>),
    /// The last message on the connection to a rejected node.
    Refused(Rejection),
    /// A command forwarded to the quorum leader.
    Command {
        ticket: u64,
        command: Command,
    },
    Answer {
        ticket: u64,
        /// The metadata log offset that the reply refers to.
        position: Offset,
        reply: CommandReply,
    },
}

/// The part of an unknown message that this release can still parse.
#[derive(Debug, Deserialize)]
pub enum Unknown {
    Command { ticket: u64 },
    Answer { ticket: u64 },
    Other,
}

pub enum Frame {
    Raft(Vec<u8>),
    PeerMessage(PeerMessage),
    Unknown(Unknown),
}

#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("the peer does not use the controller protocol")]
    WrongProtocol,
    #[error("the peer sent a message that this release cannot parse: {0}")]
    Unknown(#[from] serde_json::Error),
}

impl PeerMessage {
    pub fn frame(&self) -> Bytes {
        // Serialization cannot fail, because all map keys are strings.
        frame(PEER_MESSAGE, &serde_json::to_vec(self).unwrap_or_default())
    }
}

pub fn raft_frame(message: &[u8]) -> Bytes {
    frame(RAFT, message)
}

fn frame(kind: u8, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(5 + body.len());
    frame.put_u32(u32::try_from(1 + body.len()).unwrap_or(u32::MAX));
    frame.put_u8(kind);
    frame.put_slice(body);
    frame.freeze()
}

/// Removes and returns the next complete frame from `input`.
pub fn next_frame(input: &mut BytesMut, has_greeted: bool) -> Result<Option<Frame>, FrameError> {
    let Some(length) = input.first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    let most = if has_greeted {
        FRAME_BYTES_MAX
    } else {
        GREETING_BYTES_MAX
    };
    if length == 0 || length > most {
        return Err(FrameError::WrongProtocol);
    }
    if input.len() < 4 + length {
        return Ok(None);
    }
    let frame = input.split_to(4 + length);
    let body = &frame[5..];
    Ok(Some(match (frame[4], has_greeted) {
        (PEER_MESSAGE, false) => Frame::PeerMessage(serde_json::from_slice(body)?),
        (_, false) => return Err(FrameError::WrongProtocol),
        (RAFT, true) => Frame::Raft(body.to_vec()),
        (PEER_MESSAGE, true) => match serde_json::from_slice(body) {
            Ok(word) => Frame::PeerMessage(word),
            Err(_) => Frame::Unknown(serde_json::from_slice(body).unwrap_or(Unknown::Other)),
        },
        (_, true) => Frame::Unknown(Unknown::Other),
    }))
}

#[cfg(test)]
impl Greeting {
    /// Returns a controller's greeting without any of the optional parts.
    pub(crate) fn of(node: i32, membership: MembershipState, cluster_id: Option<&str>) -> Greeting {
        Greeting {
            node: BrokerId(node),
            incarnation: Uuid::from_u128(7),
            cluster_id: cluster_id.map(str::to_owned),
            membership,
            votes: true,
            quorum: None,
            answers_at: None,
            heartbeat: None,
            log_end: None,
            version: Version::current(),
            settings: None,
            voter_addresses: Vec::new(),
            broker_epoch: None,
        }
    }
}

#[cfg(test)]
mod golden;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn words_arrive_however_they_are_cut_and_strangers_are_told_from_peers() {
        let greeting = Greeting::of(2, MembershipState::Founded, Some("c"));
        let sent = [
            PeerMessage::Greeting(Box::new(greeting.clone())).frame(),
            raft_frame(b"message"),
        ];
        let mut input = BytesMut::new();
        let mut has_greeted = false;
        let mut seen = Vec::new();
        for byte in sent.concat() {
            input.put_u8(byte);
            match next_frame(&mut input, has_greeted).unwrap() {
                Some(Frame::PeerMessage(PeerMessage::Greeting(told))) => {
                    assert_eq!(*told, greeting);
                    has_greeted = true;
                }
                Some(Frame::Raft(message)) => seen.push(message),
                Some(Frame::PeerMessage(other)) => panic!("{other:?}"),
                Some(Frame::Unknown(other)) => panic!("{other:?}"),
                None => {}
            }
        }
        assert_eq!(seen, [b"message"]);
        let early = next_frame(&mut BytesMut::from(&raft_frame(b"x")[..]), false);
        assert!(matches!(early, Err(FrameError::WrongProtocol)));
        let page = next_frame(&mut BytesMut::from(&b"GET / HTTP/1.1"[..]), false);
        assert!(matches!(page, Err(FrameError::WrongProtocol)));
    }

    proptest! {
        #[test]
        fn noise_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            for greeted in [false, true] {
                let _ = next_frame(&mut BytesMut::from(&bytes[..]), greeted);
            }
        }
    }
}
