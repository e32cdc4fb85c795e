//! The free disk space thresholds for warning and for rejecting records. The broker enforces them.

const WARNING_PERCENT: u64 = 10;
const WARNING_BYTES_MAX: u64 = 10 << 30;
const REJECT_PERCENT: u64 = 3;
const REJECT_BYTES_MAX: u64 = 1 << 30;

/// The thresholds in free bytes. `None` derives a threshold from the size of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskMarks {
    pub warning_bytes: Option<u64>,
    pub reject_bytes: Option<u64>,
}

impl DiskMarks {
    pub fn warning(&self, total_bytes: u64) -> u64 {
        let derived = || (total_bytes / 100 * WARNING_PERCENT).min(WARNING_BYTES_MAX);
        self.warning_bytes.unwrap_or_else(derived)
    }

    pub fn reject(&self, total_bytes: u64) -> u64 {
        let derived = || (total_bytes / 100 * REJECT_PERCENT).min(REJECT_BYTES_MAX);
        self.reject_bytes.unwrap_or_else(derived)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_marks_are_a_part_of_the_disk_and_bounded() {
        let derived = DiskMarks::default();
        assert_eq!((derived.warning(1_000), derived.reject(1_000)), (100, 30));
        let huge = 1 << 50;
        assert_eq!(derived.warning(huge), WARNING_BYTES_MAX);
        assert_eq!(derived.reject(huge), REJECT_BYTES_MAX);
        let set = DiskMarks {
            warning_bytes: Some(7),
            reject_bytes: Some(0),
        };
        assert_eq!((set.warning(huge), set.reject(huge)), (7, 0));
    }
}
