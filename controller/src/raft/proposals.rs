//! The leader's command queues: commands waiting to be decided, decided commands in flight, and the
//! image that decisions are based on.
//!
//! A decision sees all earlier decisions, committed or not, so commands do not wait for each
//! other's disk writes. A reply is held until both its own records and the records that its
//! decision saw are committed. When leadership is lost, all of this state is dropped and every
//! ticket gets a reply.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_protocol::types::{BrokerId, Offset};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::election::mix;
use super::quorum::Event;
use crate::command::{Command, CommandReply, Refusal};
use crate::decide::{BrokerReports, Decision, Limits, decide};
use crate::image::MetadataImage;
use crate::record::MetadataRecord;

/// A reply to send when the entry at `index` is applied. That entry belongs to the current term,
/// because a loss of leadership would have dropped this reply first.
struct InFlight {
    index: u64,
    ticket: u64,
    reply: CommandReply,
}

pub(super) struct Waiting {
    pub(super) ticket: u64,
    pub(super) command: Command,
    pub(super) now_ms: i64,
}

/// The state of a leader that is ready to decide commands.
struct Leadership {
    term: u64,
    /// The image of the last proposed entry.
    proposed: MetadataImage,
    rng: StdRng,
}

#[derive(Default)]
pub(super) struct Proposals {
    max: usize,
    seed: u64,
    waiting: VecDeque<Waiting>,
    in_flight: VecDeque<InFlight>,
    leadership: Option<Leadership>,
    pub(super) reports: BrokerReports,
}

impl Proposals {
    pub(super) fn new(seed: u64, max: usize) -> Proposals {
        Proposals {
            max,
            seed,
            ..Proposals::default()
        }
    }

    /// Queues a command. Returns false if too many are queued or in flight.
    pub(super) fn push(&mut self, waiting: Waiting) -> bool {
        if self.waiting.len() + self.in_flight.len() >= self.max {
            return false;
        }
        self.waiting.push_back(waiting);
        true
    }

    pub(super) fn pop(&mut self) -> Option<Waiting> {
        self.waiting.pop_front()
    }

    /// Whether commands may be decided in `term`.
    pub(super) fn leads(&self, term: u64) -> bool {
        self.leadership
            .as_ref()
            .is_some_and(|leadership| leadership.term == term)
    }

    /// Whether commands were decided in an earlier term than `term`.
    pub(super) fn led_before(&self, term: u64) -> bool {
        self.leadership
            .as_ref()
            .is_some_and(|leadership| leadership.term != term)
    }

    /// Starts a term as leader. The whole log must be applied to `image`. The RNG is also seeded
    /// with the term, so that a restart with the same seed yields different values.
    pub(super) fn begin(&mut self, term: u64, image: &Arc<MetadataImage>) {
        let rng = StdRng::seed_from_u64(mix(self.seed ^ mix(term)));
        self.leadership = Some(Leadership {
            term,
            proposed: (**image).clone(),
            rng,
        });
    }

    pub(super) fn decide(
        &mut self,
        limits: &Limits,
        command: &Command,
        now_ms: i64,
    ) -> Option<Decision> {
        let leadership = self.leadership.as_mut()?;
        Some(decide(
            &leadership.proposed,
            limits,
            &self.reports,
            command,
            now_ms,
            &mut leadership.rng,
        ))
    }

    /// Returns the image with all proposed records applied, on which commands are decided.
    pub(super) fn image(&self) -> Option<&MetadataImage> {
        Some(&self.leadership.as_ref()?.proposed)
    }

    pub(super) fn rng(&mut self) -> Option<&mut StdRng> {
        self.leadership
            .as_mut()
            .map(|leadership| &mut leadership.rng)
    }

    /// Applies records that were appended to the Raft log at `index` to the proposed image.
    pub(super) fn proposed(&mut self, records: &[MetadataRecord], index: u64) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        for record in records {
            leadership.proposed.apply(record);
        }
        leadership.proposed.applied = Offset(i64::try_from(index).unwrap_or(i64::MAX));
        leadership.proposed.term = leadership.term;
    }

    pub(super) fn reply_at(&mut self, index: u64, ticket: u64, reply: CommandReply) {
        self.in_flight.push_back(InFlight {
            index,
            ticket,
            reply,
        });
    }

    /// Returns the index that the last in-flight reply waits for.
    pub(super) fn last_in_flight(&self) -> Option<u64> {
        self.in_flight.back().map(|last| last.index)
    }

    /// Releases the replies for all entries up to the image's position, which are committed and
    /// applied.
    pub(super) fn applied(&mut self, image: &MetadataImage, replies: &mut Vec<Event>) {
        let index = image.applied.0.unsigned_abs();
        let is_applied = |first: &mut InFlight| first.index <= index;
        while let Some(InFlight { ticket, reply, .. }) = self.in_flight.pop_front_if(is_applied) {
            replies.push(Event::Reply { ticket, reply });
        }
        if let Some(leadership) = &mut self.leadership
            && leadership.proposed.applied <= image.applied
        {
            // The images are equal because `apply` is deterministic. Using the committed one shares
            // its memory.
            debug_assert!(
                leadership.proposed.applied != image.applied || leadership.proposed == *image,
                "the proposed image must equal the applied image at the same position"
            );
            leadership.proposed = image.clone();
        }
    }

    /// Fails all queued and in-flight commands after a loss of leadership.
    pub(super) fn end(&mut self, leader: Option<BrokerId>, replies: &mut Vec<Event>) {
        self.leadership = None;
        for InFlight { ticket, .. } in self.in_flight.drain(..) {
            let reply = CommandReply::Refused(Refusal::LeadershipLost { leader });
            replies.push(Event::Reply { ticket, reply });
        }
        for Waiting { ticket, .. } in self.waiting.drain(..) {
            let reply = CommandReply::Refused(Refusal::NotLeader { leader });
            replies.push(Event::Reply { ticket, reply });
        }
    }
}
