//! Decides which gaps in a topic's log are losses of its log table.
//!
//! A gap is a loss if the records were removed while the topic had the table. A state table
//! mirrors the records that the log has, and is rebuilt from them after a gap. Both kinds lack what
//! a link has missed.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::types::LeaderEpoch;
use ottla_state::Brokers;
use ottla_state::cluster::{self, HistoryError, HistoryResult, PastCluster, When};
use ottla_state::query::{Bounds, CutPosition};
use ottla_state::topic::ResolvedCut;

use crate::properties::Properties;
use crate::store::Head;

/// A partition, and offsets at which records may have been removed.
pub type Gap = (i32, Range<i64>);

/// Tells whether the topic was waiting for its first log table at a time, in milliseconds.
pub(crate) type History = Box<dyn Fn(i64) -> Outcome<bool> + Send>;

/// The present bounds of a topic's logs, by partition.
pub(crate) struct Logs(Vec<Bounds>);

impl Logs {
    /// `cut` only names the topic.
    pub(crate) fn of(brokers: &mut dyn Brokers, cut: &ResolvedCut) -> Outcome<Logs> {
        let positions = cut.positions(brokers, &cut.offsets().0)?;
        Ok(Logs(positions.iter().map(|it| it.bounds).collect()))
    }

    /// Returns the part of a gap that is a loss of a table that needs the records from `needed` on.
    /// A mirror also copies the gaps of its source: the offsets before its first record, and those
    /// that were compacted.
    pub(crate) fn loss(&self, gap: Gap, needed: &[i64]) -> Option<Gap> {
        let (partition, mut offsets) = gap;
        let log = &self.0[partition as usize];
        // After a failback, the table has older rows than the link's first record.
        let was_read = Some(&offsets.end) <= needed.get(partition as usize);
        let doubts_rows = was_read && log.unsafe_epoch.is_some();
        if log.is_mirror && offsets.start == 0 && !doubts_rows {
            offsets.start = log.first_due.unwrap_or(log.log_start);
        }
        // The compacted offsets stay when a mirror is promoted.
        if log.is_mirror || log.last_epoch >= Some(LeaderEpoch::FIRST_OF_MIRROR) {
            offsets.end = offsets.end.min(log.log_start.max(log.cleaned_to));
        }
        (!offsets.is_empty()).then_some((partition, offsets))
    }

    /// Returns the losses of a table that needs the records from these offsets on.
    pub(crate) fn losses_from(&self, needed: &[i64]) -> Vec<Gap> {
        let gaps = (0..).zip(&self.0).map(|(partition, log)| {
            let first = needed.get(partition as usize).copied().unwrap_or(0);
            (partition, first..log.log_start.max(log.compacted_to))
        });
        Vec::from_iter(gaps.filter_map(|gap| self.loss(gap, needed)))
    }

    /// Returns the losses before a table's first commit. No position shows where such a gap begins,
    /// so it counts from offset 0 if the log's last removal took place while the table was awaited.
    pub(crate) fn losses_before_first_commit(&self, history: &History) -> Outcome<Vec<Gap>> {
        let removed_ms = |gap: &Gap| self.0[gap.0 as usize].window_ms;
        let mut gaps = self.losses_from(&[]);
        let times = BTreeSet::from_iter(gaps.iter().filter_map(removed_ms));
        // Each question replays the metadata log. The answer for the latest time is usually no.
        let mut since_ms = i64::MAX;
        for time_ms in times.into_iter().rev() {
            if !history(time_ms)? {
                break;
            }
            since_ms = time_ms;
        }
        gaps.retain(|gap| removed_ms(gap) >= Some(since_ms));
        Ok(gaps)
    }
}

/// Returns the gaps of links that a table has too. Those are the gaps in the log, and for a log
/// table also older ones if `had_table` is true for the time at which they were found.
pub(crate) fn link_gaps(
    answers: &[CutPosition],
    properties: &Properties,
    had_table: &dyn Fn(i64) -> Outcome<bool>,
) -> Outcome<Vec<Gap>> {
    let is_log = properties.definition.is_log();
    let starts = properties.position.starts();
    let mut gaps = Vec::new();
    for (at, answer) in answers.iter().enumerate() {
        let start = starts.0.get(at).copied().filter(|_| is_log);
        let start = start.unwrap_or(answer.bounds.log_start);
        for gap in &answer.link_gaps {
            if gap.offsets.end > start || (is_log && had_table(gap.found_ms)?) {
                gaps.push((at as i32, gap.offsets.clone()));
            }
        }
        // A leader whose metadata is out of date omits gaps, so only the log's start ends one.
        let stored = properties.missing.iter().filter(|_| !is_log);
        let lasting = stored.filter(|gap| gap.0 == at as i32 && gap.1.end > start);
        gaps.extend(lasting.cloned());
    }
    Ok(gaps)
}

/// Whether the table's snapshots show that it existed at a time.
pub(crate) fn existed_at(head: &Head, time_ms: i64) -> bool {
    let mut snapshots = head.metadata.snapshots.iter();
    snapshots.any(|it| it.timestamp_ms <= time_ms)
}

/// Returns the cluster's metadata at a time, or at the start of its history if that is later.
pub(crate) fn cluster_at(connected: &mut Cluster, time_ms: i64) -> Outcome<PastCluster> {
    let mut ask = |when: When| -> Outcome<HistoryResult> {
        let response = connected.any(|_| cluster::query(when))?;
        Ok(cluster::answered(&response)?)
    };
    // The time comes from the clock of another broker.
    let mut answer = ask(When::TimeMs(time_ms.min(ottla_platform::wall_ms())))?;
    if let Err(HistoryError::Forgotten { oldest_ms }) = answer {
        answer = ask(oldest_ms.map_or(When::AgeMs(0), When::TimeMs))?;
    }
    let why = match answer {
        Ok(past) => return Ok(past),
        Err(HistoryError::Forgotten { .. }) => "its start has moved".to_owned(),
        Err(HistoryError::Future { .. }) => "the clock was set back".to_owned(),
        Err(HistoryError::Failed(why)) => why,
    };
    let what = "the history of the topic's settings cannot be read";
    Err(Error::new(Reason::StateUnavailable, ErrorKind::Unavailable, what).why(why))
}

/// Returns whether a topic then had a log table in the store that has this marker.
pub(crate) fn had_log_table(past: &PastCluster, topic: &str, marker: Option<&str>) -> bool {
    let value = |kind: &str, name: &str, key: &str| {
        let mut all = past.resources.iter();
        let found = all.find(|it| it.kind == kind && it.name == name)?;
        found.configs.get(key)?.as_deref()
    };
    value("topic", topic, "ottla.table") == Some("log")
        && !value("topic", topic, MIRROR_OF).is_some_and(|it| it.starts_with("restore:"))
        && value("broker", "all", "ottla.table.id").is_none_or(|id| Some(id) == marker)
}

#[cfg(test)]
mod tests {
    use ottla_state::cluster::Resource;

    use super::*;
    use crate::properties::Definition;

    fn removed(log_start: i64, window_ms: i64) -> Bounds {
        Bounds {
            log_start,
            window_ms: Some(window_ms),
            ..Bounds::default()
        }
    }

    #[test]
    fn a_gap_ends_where_the_log_has_all_records_again() {
        let compacted = Bounds {
            compacted_to: 9,
            ..removed(2, 200)
        };
        let logs = Logs(vec![removed(5, 200), compacted, removed(3, 200)]);
        assert_eq!(logs.losses_from(&[5, 4]), [(1, 4..9), (2, 0..3)]);
    }

    #[test]
    fn a_mirror_has_lost_nothing_that_was_gone_when_its_link_began() {
        let mirror = |first_due| Bounds {
            is_mirror: true,
            first_due,
            ..removed(5, 200)
        };
        let logs = Logs([Some(5), Some(2), None].map(mirror).to_vec());
        assert_eq!(logs.losses_from(&[]), [(1, 2..5)]);
        assert_eq!(logs.losses_from(&[5, 5, 3]), [(2, 3..5)]);
    }

    #[test]
    fn a_mirror_has_lost_only_what_it_has_compacted_itself() {
        let promoted = |cleaned_to| Bounds {
            compacted_to: 90,
            cleaned_to,
            last_epoch: Some(LeaderEpoch::FIRST_OF_MIRROR),
            ..removed(0, 200)
        };
        let logs = Logs(vec![promoted(4), promoted(7)]);
        assert_eq!(logs.losses_from(&[4, 4]), [(1, 4..7)]);
    }

    #[test]
    fn a_state_table_keeps_a_gap_that_a_leader_omits_until_the_log_starts_after_it() {
        let missing_at = |log_start: i64| {
            let mut properties = Properties::new(Definition {
                kind: "state".to_owned(),
                format: "raw".to_owned(),
            });
            properties.note_missing(0, 2..9);
            let answer = CutPosition {
                bounds: removed(log_start, 200),
                offset: 9,
                epoch: 0,
                by_timestamps: false,
                around_ms: (None, None),
                start: None,
                torn: ottla_state::Offsets::default(),
                plain_end: None,
                ends_in_transaction: false,
                link_gaps: Vec::new(),
            };
            let gaps = link_gaps(&[answer], &properties, &|_| Ok(true)).unwrap();
            properties.note_link_gaps(&gaps);
            properties.missing
        };
        assert_eq!(missing_at(8), [(0, 2..9)]);
        assert_eq!(missing_at(9), []);
    }

    #[test]
    fn before_the_first_commit_only_a_removal_after_the_table_was_set_is_a_loss() {
        let logs = Logs(vec![removed(5, 300), removed(7, 150), Bounds::default()]);
        let losses = |set_ms: i64| {
            let history: History = Box::new(move |time_ms| Ok(time_ms >= set_ms));
            logs.losses_before_first_commit(&history).unwrap()
        };
        assert_eq!(losses(100), [(0, 0..5), (1, 0..7)]);
        assert_eq!(losses(200), [(0, 0..5)]);
        assert_eq!(losses(400), []);
    }

    #[test]
    fn a_restore_and_the_tables_of_another_store_do_not_count_as_the_table() {
        let had = |topic: &[(&str, &str)], cluster: &[(&str, &str)]| {
            let resource = |kind: &str, name: &str, keys: &[(&str, &str)]| Resource {
                kind: kind.to_owned(),
                name: name.to_owned(),
                partitions: None,
                replicas: None,
                configs: keys
                    .iter()
                    .map(|it| (it.0.to_owned(), Some(it.1.to_owned())))
                    .collect(),
            };
            let resources = vec![
                resource("topic", "t", topic),
                resource("broker", "all", cluster),
            ];
            let past = PastCluster {
                time_ms: 0,
                resources,
            };
            had_log_table(&past, "t", Some("ours"))
        };
        let log = ("ottla.table", "log");
        assert!(had(&[log], &[]) && had(&[log], &[("ottla.table.id", "ours")]));
        assert!(!had(&[], &[]) && !had(&[("ottla.table", "state")], &[]));
        assert!(!had(&[log], &[("ottla.table.id", "earlier")]));
        assert!(!had(&[log, (MIRROR_OF, "restore:x")], &[]));
    }

    #[test]
    fn rows_that_a_failback_has_voided_are_a_loss_although_its_link_began_after_them() {
        let logs = Logs(vec![Bounds {
            log_start: 48,
            is_mirror: true,
            first_due: Some(48),
            unsafe_epoch: Some(LeaderEpoch::FIRST_OF_MIRROR),
            ..Bounds::default()
        }]);
        assert_eq!(logs.loss((0, 0..32), &[32]), Some((0, 0..32)));
        assert_eq!(logs.loss((0, 0..48), &[0]), None);
    }
}
