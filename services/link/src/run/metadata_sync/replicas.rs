//! Chooses the replication factor of a new copy.

use ottla_client::error::Outcome;
use ottla_client::topics;
use ottla_protocol::error::ErrorCode;

use super::MetadataSync;

/// A higher factor at the source is lowered to this one, which bounds the dry runs.
const FACTOR_MAX: usize = 32;

impl MetadataSync<'_> {
    /// Returns the source's factor as far as this cluster has brokers for it, or the cluster's
    /// default if that is higher. The controller is asked, because it also counts brokers that are
    /// restarting, and does not count those that are being removed.
    pub(super) fn factor_for(&mut self, name: &str, theirs: usize) -> Outcome<i16> {
        if let Some(known) = self.factors.get(&theirs) {
            return Ok(*known);
        }
        let mut dry_run = |factor| {
            let topic = topics::new_topic(name, 1, factor, &[]);
            let results = topics::create_all(&mut self.here, vec![topic], true)?.topics;
            match results.first() {
                Some(one) if one.error_code != ErrorCode::INVALID_REPLICATION_FACTOR.0 => {
                    topics::created(one).map(|()| Some(one.replication_factor))
                }
                _ => Ok(None),
            }
        };
        let mut factor = dry_run(-1)?.unwrap_or(-1);
        for higher in (factor.max(0) + 1..=theirs.min(FACTOR_MAX) as i16).rev() {
            if dry_run(higher)?.is_some() {
                factor = higher;
                break;
            }
        }
        self.factors.insert(theirs, factor);
        Ok(factor)
    }
}
