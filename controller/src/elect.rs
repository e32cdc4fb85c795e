//! Leader election from the ISR, as a pure function.
//!
//! Only an ISR member may be elected, because only ISR members have every acknowledged record. If
//! none is alive, this function finds no leader. Elections from the ELR and unclean elections are
//! in `decide/leader_election.rs`.

use ottla_protocol::types::BrokerId;

/// Returns the leader for `replicas`, which are in order of preference: the current leader if it is
/// alive and in the ISR, otherwise the first replica that is, otherwise `BrokerId::NONE`.
pub fn elect(
    replicas: &[BrokerId],
    isr: &[BrokerId],
    current: BrokerId,
    alive: impl Fn(BrokerId) -> bool,
) -> BrokerId {
    let valid = |id: BrokerId| isr.contains(&id) && alive(id);
    if current != BrokerId::NONE && valid(current) {
        return current;
    }
    replicas
        .iter()
        .copied()
        .find(|id| valid(*id))
        .unwrap_or(BrokerId::NONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_alive_in_sync_and_the_most_preferred_unless_it_leads_already() {
        // replicas, isr, current leader, alive, expected
        let table: &[(&[i32], &[i32], i32, &[i32], i32)] = &[
            (&[1, 2, 3], &[1, 2, 3], 2, &[1, 2, 3], 2),
            (&[1, 2, 3], &[1, 2, 3], 2, &[1, 3], 1),
            (&[1, 2, 3], &[3, 2], 1, &[1, 2, 3], 2),
            (&[1, 2, 3], &[3], 1, &[1, 2], -1),
            (&[1], &[1], -1, &[1], 1),
            (&[1], &[1], 1, &[], -1),
        ];
        for (replicas, isr, current, alive, expected) in table {
            let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<Vec<_>>();
            let alive = ids(alive);
            let leader = elect(&ids(replicas), &ids(isr), BrokerId(*current), |id| {
                alive.contains(&id)
            });
            assert_eq!(
                leader,
                BrokerId(*expected),
                "{replicas:?} {isr:?} {current}"
            );
        }
    }
}
