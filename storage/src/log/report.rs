//! The findings of log recovery, for operators and tests.

use ottla_protocol::types::Offset;

use super::error::Fault;

/// The report of one [`super::Log::open`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Offsets below this one were trusted. Equals the log end offset after a clean shutdown.
    pub trusted_to: Offset,
    pub log_end_offset: Offset,
    /// Batches and bytes whose CRC was computed.
    pub checked_batches: u64,
    pub checked_bytes: u64,
    /// The bytes truncated from the end of the log, and the number of whole segments removed.
    pub truncated_bytes: u64,
    pub dropped_segments: u32,
    /// The corruption found, in offset order.
    pub damage: Vec<Damage>,
    /// The checkpointed recovery point, if the recovered log ends below it.
    pub lost_below_recovery_point: Option<Offset>,
    /// Producer snapshots that could not be used.
    pub discarded_snapshots: u32,
    /// The leader epoch checkpoint was missing or corrupt, and was rebuilt from the batches.
    pub epochs_rebuilt: bool,
}

impl RecoveryReport {
    /// Whether recovery found corruption or data loss that a torn tail alone does not explain.
    pub fn is_corrupt(&self) -> bool {
        let corrupt = |damage: &Damage| damage.kind != DamageKind::TornTail;
        self.lost_below_recovery_point.is_some() || self.damage.iter().any(corrupt)
    }
}

/// One corrupt range in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment file, relative to the log directory.
    pub path: String,
    pub position: u64,
    pub fault: Fault,
    pub kind: DamageKind,
}

/// How the corruption affects the data after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// No valid batch follows, as after an interrupted write. The log was truncated here.
    TornTail,
    /// Valid batches follow, above the offset known to be durable. The log was truncated before the
    /// corruption, and the remaining bytes were saved in the `salvaged` files next to the segment.
    CutOff {
        valid_batches_after: u64,
        salvaged: Vec<String>,
    },
    /// The corruption is below the offset known to be durable, and is left in place. Reads of this
    /// range fail; the rest of the log is served.
    Kept { until_position: u64 },
}
