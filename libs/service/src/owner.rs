//! Picks the one broker that does a piece of work.
//!
//! Every broker computes the result from its own metadata, so two may be owners for a moment. The
//! work must tolerate that.

use ottla_protocol::types::BrokerId;

/// Returns the first of `preferred` that is `able`, or else the lowest broker that is.
pub fn pick_owner(
    preferred: impl IntoIterator<Item = BrokerId>,
    able: &[BrokerId],
) -> Option<BrokerId> {
    let first = preferred.into_iter().find(|id| able.contains(id));
    first.or_else(|| able.iter().copied().min())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preferred_broker_is_the_owner_only_if_it_is_able() {
        let able = [BrokerId(4), BrokerId(2), BrokerId(3)];
        assert_eq!(
            pick_owner([1, 3, 4].map(BrokerId), &able),
            Some(BrokerId(3))
        );
        assert_eq!(pick_owner([BrokerId(1)], &able), Some(BrokerId(2)));
        assert_eq!(pick_owner([BrokerId(1)], &[]), None);
    }
}
