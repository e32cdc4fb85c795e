//! A minimal consumer group member. With the classic protocol it joins, assigns partitions if it is
//! the leader, syncs, and sends heartbeats until it must rejoin. With KIP-848 it sends heartbeats
//! and acknowledges each assignment immediately.
//!
//! Many members run in one tokio runtime, each with its own connection.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use ottla_protocol::consumer_protocol::{Assignment, assignment, put_assignment, put_subscription};
use ottla_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::messages::leave_group_request::MemberIdentity;
use ottla_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use ottla_protocol::messages::{
    self, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    Request, Response, StrBytes, SyncGroupRequest, SyncGroupResponse, TopicName,
};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::wire::text;

const REBALANCE_IN_PROGRESS: i16 = 27;
const MEMBER_ID_REQUIRED: i16 = 79;
const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER_ID: i16 = 25;
const FENCED_MEMBER_EPOCH: i16 = 110;
const PROTOCOL: &str = "range";

/// The settings shared by all members of a group.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub group: String,
    pub topic: String,
    pub partitions: i32,
    /// Whether to use the classic protocol. Otherwise the broker assigns partitions and sets the
    /// heartbeat interval and session timeout.
    pub classic: bool,
    pub heartbeat_every: Duration,
    pub session_timeout_ms: i32,
}

/// A member's state. The generation is that of its last assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    Joining,
    Assigned { generation: i32, partitions: usize },
}

/// A command to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    Stay,
    Leave,
    /// Exit without leaving the group.
    Die,
}

pub(crate) struct Connection {
    stream: TcpStream,
}

impl Connection {
    /// Connects, and returns once the broker has accepted the connection.
    pub(crate) async fn open(bootstrap: &str) -> Result<Connection> {
        let stream = TcpStream::connect(bootstrap).await?;
        stream.set_nodelay(true)?;
        let mut connection = Connection { stream };
        let _: messages::ApiVersionsResponse = connection
            .call(0, &messages::ApiVersionsRequest::default())
            .await?;
        Ok(connection)
    }

    pub(crate) async fn call<Q: Request, A: Response>(
        &mut self,
        version: i16,
        request: &Q,
    ) -> Result<A> {
        let frame = messages::encode_request(1, "ottla-bench", version, request)?;
        self.stream.write_all(&frame).await?;
        let length = usize::try_from(self.stream.read_i32().await?)?;
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await?;
        Ok(messages::decode_response(Bytes::from(body), version)?.1)
    }
}

/// Runs one member from its first request until it exits.
pub(crate) async fn run(
    connection: Connection,
    membership: Membership,
    state: watch::Sender<MemberState>,
    mut wish: watch::Receiver<Wish>,
) -> Result<()> {
    let mut member = Member {
        membership,
        connection,
        id: StrBytes::default(),
        generation: -1,
    };
    if !member.membership.classic {
        return member.follow(state, wish).await;
    }
    loop {
        let partitions = member.join().await?;
        let generation = member.generation;
        let assigned = MemberState::Assigned {
            generation,
            partitions,
        };
        state.send_replace(assigned);
        loop {
            let heartbeat = tokio::time::sleep(member.membership.heartbeat_every);
            tokio::select! {
                _ = wish.changed() => {}
                () = heartbeat => {}
            }
            let wanted = *wish.borrow_and_update();
            match wanted {
                Wish::Stay => {}
                Wish::Leave => return member.leave().await,
                Wish::Die => return Ok(()),
            }
            match member.heartbeat().await? {
                0 => {}
                REBALANCE_IN_PROGRESS => break,
                code => bail!("heartbeat: error {code}"),
            }
        }
        state.send_replace(MemberState::Joining);
    }
}

struct Member {
    membership: Membership,
    connection: Connection,
    id: StrBytes,
    generation: i32,
}

impl Member {
    fn group(&self) -> GroupId {
        GroupId(text(&self.membership.group))
    }

    /// Runs the member with the KIP-848 protocol. The member epoch serves as the generation.
    async fn follow(
        &mut self,
        state: watch::Sender<MemberState>,
        mut wish: watch::Receiver<Wish>,
    ) -> Result<()> {
        let plain = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.group())
            .with_member_id(text(&crate::target::unique_name()));
        let join = plain
            .clone()
            .with_rebalance_timeout_ms(300_000)
            .with_subscribed_topic_names(Some(vec![TopicName(text(&self.membership.topic))]))
            .with_topic_partitions(Some(Vec::new()));
        let (mut request, mut partitions) = (join.clone(), 0);
        loop {
            let answer: ConsumerGroupHeartbeatResponse = self.connection.call(1, &request).await?;
            match answer.error_code {
                0 | UNKNOWN_MEMBER_ID if request.member_epoch < 0 => return Ok(()),
                0 => {}
                UNKNOWN_MEMBER_ID | FENCED_MEMBER_EPOCH => {
                    state.send_replace(MemberState::Joining);
                    (request, partitions) = (join.clone(), 0);
                    continue;
                }
                14..=16 => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                }
                code => bail!("heartbeat: error {code}"),
            }
            let generation = answer.member_epoch;
            request = plain.clone().with_member_epoch(generation);
            if let Some(assignment) = answer.assignment {
                let topics = assignment.topic_partitions;
                partitions = topics.iter().map(|one| one.partitions.len()).sum();
                let owned = topics.into_iter().map(|one| {
                    TopicPartitions::default()
                        .with_topic_id(one.topic_id)
                        .with_partitions(one.partitions)
                });
                request.topic_partitions = Some(owned.collect());
                continue;
            }
            state.send_replace(MemberState::Assigned {
                generation,
                partitions,
            });
            let interval = Duration::from_millis(u64::try_from(answer.heartbeat_interval_ms)?);
            let _ = tokio::time::timeout(interval, wish.changed()).await;
            match *wish.borrow_and_update() {
                Wish::Stay => {}
                Wish::Leave => request.member_epoch = -1,
                Wish::Die => return Ok(()),
            }
        }
    }

    /// Joins and syncs until a generation completes. Returns the number of assigned partitions.
    async fn join(&mut self) -> Result<usize> {
        loop {
            let joined = self.send_join().await?;
            match joined.error_code {
                0 => {}
                MEMBER_ID_REQUIRED => {
                    self.id = joined.member_id;
                    continue;
                }
                UNKNOWN_MEMBER_ID => {
                    self.id = StrBytes::default();
                    continue;
                }
                REBALANCE_IN_PROGRESS => continue,
                // The coordinator is still loading.
                14..=16 => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                }
                code => bail!("join: error {code}"),
            }
            self.id = joined.member_id.clone();
            self.generation = joined.generation_id;
            let synced = self.sync(&joined).await?;
            match synced.error_code {
                0 => {
                    let topics = assignment(&synced.assignment).context("a bad assignment")?;
                    return Ok(topics.into_values().flatten().count());
                }
                REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION => {}
                code => bail!("sync: error {code}"),
            }
        }
    }

    async fn send_join(&mut self) -> Result<JoinGroupResponse> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text(PROTOCOL))
            .with_metadata(put_subscription(&[self.membership.topic.clone()].into()).into());
        let request = JoinGroupRequest::default()
            .with_group_id(self.group())
            .with_session_timeout_ms(self.membership.session_timeout_ms)
            .with_rebalance_timeout_ms(300_000)
            .with_member_id(self.id.clone())
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        self.connection.call(5, &request).await
    }

    async fn sync(&mut self, joined: &JoinGroupResponse) -> Result<SyncGroupResponse> {
        let mut assignments = Vec::new();
        if joined.leader == self.id {
            let count = joined.members.len();
            for (index, member) in joined.members.iter().enumerate() {
                // The assignment is round-robin.
                let partitions = (0..self.membership.partitions).skip(index).step_by(count);
                let share =
                    Assignment::from([(self.membership.topic.clone(), partitions.collect())]);
                let assignment = SyncGroupRequestAssignment::default()
                    .with_member_id(member.member_id.clone())
                    .with_assignment(put_assignment(&share).into());
                assignments.push(assignment);
            }
        }
        let request = SyncGroupRequest::default()
            .with_group_id(self.group())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_assignments(assignments);
        self.connection.call(3, &request).await
    }

    async fn heartbeat(&mut self) -> Result<i16> {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        let response: HeartbeatResponse = self.connection.call(3, &request).await?;
        Ok(response.error_code)
    }

    async fn leave(&mut self) -> Result<()> {
        let leaving = MemberIdentity::default().with_member_id(self.id.clone());
        let request = LeaveGroupRequest::default()
            .with_group_id(self.group())
            .with_members(vec![leaving]);
        let response: LeaveGroupResponse = self.connection.call(3, &request).await?;
        ensure!(
            response.error_code == 0,
            "leave: error {}",
            response.error_code
        );
        Ok(())
    }
}
