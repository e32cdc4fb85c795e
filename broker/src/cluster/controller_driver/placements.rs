//! The quorum leader's check of the moves that Ottla has planned.
//!
//! A broker that has just died is not fenced yet, so the metadata does not show that it is gone.
//! A plan therefore waits until each broker that would get a new replica has answered a heartbeat
//! that was sent after the plan arrived, or is fenced. The decision then refuses the unfit ones.

use std::time::{Duration, Instant};

use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_protocol::types::BrokerId;

use crate::cluster::peers::heartbeats::Heartbeats;

/// How long a plan waits for a broker that neither answers nor is fenced. A node that has forwarded
/// the plan waits longer than this for the reply.
const WAIT_MAX: Duration = Duration::from_secs(12);

#[derive(Debug, PartialEq)]
pub(super) enum Check {
    Passed,
    Waiting,
    Refused(CommandReply),
}

/// Checks a command that reached the quorum leader at `arrived_at`.
pub(super) fn check(
    command: &Command,
    image: &MetadataImage,
    heartbeats: &Heartbeats,
    arrived_at: Instant,
    now: Instant,
) -> Check {
    let Command::Reassign {
        partitions,
        is_limited: true,
        ..
    } = command
    else {
        return Check::Passed;
    };
    let is_silent = |id: &BrokerId| {
        image.brokers.is_alive(*id) && !heartbeats.has_answered_since(*id, arrived_at)
    };
    let mut new = partitions.iter().flat_map(|one| one.new_replicas(image));
    match new.find(is_silent) {
        None => Check::Passed,
        Some(_) if now < arrived_at + WAIT_MAX => Check::Waiting,
        Some(broker) => {
            let results = partitions.iter().map(|one| Err(one.unfit(broker)));
            Check::Refused(CommandReply::PartitionsReassigned(results.collect()))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_controller::command::Reassignment;
    use ottla_replica::disk_health::DiskHealth;
    use ottla_replica::testing;
    use uuid::Uuid;

    use super::*;
    use crate::cluster::peers::SessionTimeout;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn a_plan_waits_until_its_new_broker_has_answered_or_is_fenced() {
        let test = TestBroker::new();
        test.create_topic("t", 1);
        let me = BrokerId(1);
        let new = BrokerId(2);
        let start = test.now;
        let with_new_broker = |fenced| {
            let mut image = MetadataImage::clone(&test.image());
            image.apply(&test.registration(new.0, 1, fenced));
            image
        };
        let [leader, broker] = [me, new].map(|id| {
            let disks = DiskHealth::new(testing::log_dirs(&testing::disks(1)));
            Heartbeats::new(id, Uuid::nil(), SessionTimeout::default(), disks, start)
        });
        let one = Reassignment {
            topic_id: test.image().topics.by_name("t").unwrap().id,
            partition: 0,
            replicas: Some(vec![me, new]),
            expected: None,
        };
        let checked = |is_limited, fenced, now| {
            let command = Command::Reassign {
                partitions: vec![one.clone()],
                may_change_factor: true,
                is_limited,
            };
            check(&command, &with_new_broker(fenced), &leader, start, now)
        };
        assert_eq!(checked(false, false, start), Check::Passed, "a user's own");
        assert_eq!(checked(true, false, start), Check::Waiting);
        assert_eq!(checked(true, true, start), Check::Passed, "to be refused");
        let refusal = CommandReply::PartitionsReassigned(vec![Err(one.unfit(new))]);
        assert_eq!(
            checked(true, false, start + WAIT_MAX),
            Check::Refused(refusal)
        );
        broker.heard(me, Uuid::nil(), leader.heartbeat(Some(new), start), start);
        leader.heard(new, Uuid::nil(), broker.heartbeat(Some(me), start), start);
        assert_eq!(checked(true, false, start), Check::Passed);
    }
}
