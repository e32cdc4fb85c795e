//! The Heartbeat request, and session renewal by other requests.

use ottla_protocol::error::ErrorCode;

use super::{ClassicContext, Group, State};
use crate::command::MemberRef;

impl Group {
    pub(crate) fn heartbeat(
        &mut self,
        at: &mut ClassicContext<'_, '_>,
        member: &MemberRef,
    ) -> ErrorCode {
        if let Err(error) = self.check_generation(member) {
            return error;
        }
        if self.state == State::Empty {
            return ErrorCode::UNKNOWN_MEMBER_ID;
        }
        self.renew_session(at, &member.member_id);
        match self.state {
            State::Preparing => ErrorCode::REBALANCE_IN_PROGRESS,
            _ => ErrorCode::NONE,
        }
    }

    /// Restarts the member's session timeout.
    pub(crate) fn renew_session(&mut self, at: &mut ClassicContext<'_, '_>, member_id: &str) {
        if let Some(member) = self.members.get_mut(member_id) {
            let deadline_ms = at.now_ms() + i64::from(member.session_timeout_ms);
            member.arm(&self.id, deadline_ms, at.timers);
        }
    }
}
