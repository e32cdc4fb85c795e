//! An HTTP consumer: a member of a consumer group, with its position in each assigned partition.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use ottla_client::consumer::member::Member;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::consumer::reader::{Reader, ReaderOptions};

use super::Membership;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;
use crate::state::TIMEOUT;

/// The session timeout: how long a group waits for the members of a broker that crashed.
const SESSION_MS: i32 = 10_000;

/// The topics that a consumer reads, and its options.
pub(crate) struct Subscription {
    pub(crate) topics: BTreeSet<String>,
    pub(crate) start: ReadPosition,
    pub(crate) read_committed: bool,
    /// The consumer leaves its group after this long without a request.
    pub(crate) idle_max: Duration,
}

/// The state of a consumer while it is a member of its group.
pub(crate) struct ConsumerState {
    pub(crate) member: Member,
    pub(crate) reader: Reader,
}

impl Membership for Subscription {
    const NOUN: &str = "consumer";

    type State = ConsumerState;

    fn join(&self, node: &UserSession, group: &str, id: &str) -> Answer<ConsumerState> {
        let topics = Vec::from_iter(self.topics.iter().cloned());
        let reading = ReaderOptions {
            read_committed: self.read_committed,
            has_end: false,
            endless: false,
            lost: Some(self.start),
        };
        let limits = &node.config.group_limits;
        let session_ms = SESSION_MS
            .max(limits.min_session_timeout_ms)
            .min(limits.max_session_timeout_ms);
        let session = Duration::from_millis(session_ms.unsigned_abs().into());
        Ok(ConsumerState {
            member: Member::new(group, &topics, self.start, None).with_session(session),
            reader: Reader::new(node.connect(id, TIMEOUT)?, reading),
        })
    }

    fn maintain(state: &mut ConsumerState) -> Answer<bool> {
        Ok(state.member.maintain_membership(&mut state.reader)?)
    }

    fn is_abandoned(&self, _: &ConsumerState, idle: Duration) -> bool {
        idle >= self.idle_max
    }

    fn leave(mut state: ConsumerState) {
        state.member.leave(&mut state.reader.cluster);
    }

    fn absent(group: &str, id: &str) -> Problem {
        Problem::new(
            StatusCode::NOT_FOUND,
            "E1606",
            format!("consumer \"{id}\" never joined group \"{group}\" on this broker, or has left"),
            "join with POST /consumers/{group}, and send all of a consumer's requests to one \
             broker",
        )
    }
}
