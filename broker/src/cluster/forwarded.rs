//! Tracks commands that were forwarded to the active controller and await its reply.
//!
//! A controller with a stalled disk keeps its connections open but does not reply. A command
//! therefore expires soon after that node loses the quorum leadership, and after a timeout in any
//! case.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::types::BrokerId;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// A healthy former leader replies within this time.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// The forwarded commands that await a reply; see the module documentation.
pub(crate) struct Forwarded<T> {
    waiting: BTreeMap<u64, (BrokerId, Instant, T)>,
    next_ticket: u64,
}

impl<T> Forwarded<T> {
    pub(crate) fn new() -> Forwarded<T> {
        Forwarded {
            waiting: BTreeMap::new(),
            next_ticket: 0,
        }
    }

    /// Adds a command and returns the ticket that identifies its reply.
    pub(crate) fn add(&mut self, to: BrokerId, command: T, now: Instant) -> u64 {
        self.next_ticket += 1;
        let entry = (to, now + ANSWER_TIMEOUT, command);
        self.waiting.insert(self.next_ticket, entry);
        self.next_ticket
    }

    /// Removes and returns the command for `ticket`, or `None` if it has expired.
    pub(crate) fn answered(&mut self, ticket: u64) -> Option<T> {
        self.waiting.remove(&ticket).map(|(.., command)| command)
    }

    /// Removes and returns the expired commands. `leader` is the current active controller.
    pub(crate) fn expire(&mut self, leader: Option<BrokerId>, now: Instant) -> Vec<T> {
        let is_over = |_: &u64, (to, deadline, _): &mut (BrokerId, Instant, T)| {
            if leader != Some(*to) {
                *deadline = (*deadline).min(now + FORMER_LEADER_TIMEOUT);
            }
            now >= *deadline
        };
        let expired = self.waiting.extract_if(.., is_over);
        expired.map(|(_, (.., command))| command).collect()
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_values().map(|(.., command)| command)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_given_up_soon_after_its_controller_was_replaced_and_at_last_in_any_case() {
        let mut forwarded = Forwarded::new();
        let now = Instant::now();
        let one = BrokerId(1);
        let two = BrokerId(2);
        let first = forwarded.add(one, "first", now);
        forwarded.add(two, "second", now);
        assert!(forwarded.expire(Some(two), now).is_empty());
        let soon = now + FORMER_LEADER_TIMEOUT;
        assert_eq!(forwarded.expire(Some(two), soon), ["first"]);
        assert_eq!(forwarded.answered(first), None);
        assert_eq!(
            forwarded.expire(Some(two), now + ANSWER_TIMEOUT),
            ["second"]
        );
    }
}
