//! Checks the writers that replicas keep. A replica may have lost a name, but never has a wrong
//! one.

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::Offset;

use super::{States, replica, topic_partitions, wrong};
use crate::model::Violation;

/// The number of the newest committed offsets that each check covers.
const CHECKED_COUNT: i64 = 200;

/// Returns the client id with which a batch is sent. It differs between most batches, so that a
/// name that outlives a truncated batch does not fit the next batch at that offset.
pub(super) fn client_id_of(header: &BatchHeader) -> String {
    format!("client-{}", header.max_timestamp % 7)
}

impl States {
    pub(super) fn check_writer_names(&mut self) -> Result<(), Violation> {
        let mut on_followers = 0_u64;
        for tp in topic_partitions() {
            for machine in &self.world.machines {
                let Some(replica) = replica(machine, tp) else {
                    continue;
                };
                let committed = replica.marks().map_or(0, |marks| marks.high_watermark.0);
                let end = committed.min(self.reference.end(tp));
                let offsets = Vec::from_iter(((end - CHECKED_COUNT).max(0)..end).map(Offset));
                let writers = replica.writers(&offsets).unwrap_or_default();
                for (offset, writer) in offsets.into_iter().zip(writers) {
                    let Some(writer) = writer else { continue };
                    let sent = self.reference.of(tp).log[offset.0 as usize]
                        .client_id
                        .as_deref();
                    if self.windows_ms[tp.0] == 0 || sent != Some(writer.client_id()) {
                        let id = machine.id;
                        return wrong(format!(
                            "broker {id} has {writer:?} for {tp:?} at {offset}, not {sent:?}"
                        ));
                    }
                    on_followers += u64::from(!replica.is_led_here());
                }
            }
        }
        self.count("writers on followers", on_followers);
        Ok(())
    }
}
