//! Reports what a restore of the newest backup would lack, apart from missed records and from
//! topics whose copies fail.

use std::collections::BTreeSet;

use ottla_protocol::health::{ARCHIVE_INCOMPLETE, ARCHIVE_OMITS, Kind};
use ottla_service::{Board, CopyKind, Remark, Reporter};

use crate::format::Manifest;
use crate::settings::{SECRET, Settings};

const NAMED_MAX: usize = 10;

pub(super) struct Lacks {
    reporter: Reporter,
    time_ms: i64,
    /// What the backup of that time lacks, without the causes.
    before: BTreeSet<String>,
}

impl Lacks {
    pub(super) fn new(board: &Board) -> Lacks {
        Lacks {
            reporter: board.reporter(CopyKind::Backup, "backing up", ""),
            time_ms: 0,
            before: BTreeSet::new(),
        }
    }

    pub(super) fn update(&mut self, backup: &Manifest) {
        let settings = &backup.settings;
        if self.time_ms == 0 {
            let none = "everything, until the first backup has finished".to_owned();
            let remark = remark(ARCHIVE_OMITS, "", &[&none]).filter(|_| backup.time_ms == 0);
            self.reporter.set_remarks(Vec::from_iter(remark));
        }
        // A backup of some topics says nothing about the rest.
        if !settings.is_whole || backup.time_ms <= self.time_ms {
            return;
        }
        let (secrets, unread): (Vec<_>, Vec<_>) =
            settings.lacks.iter().partition(|it| it.ends_with(SECRET));
        // One backup may meet a coordinator that is moving, or a topic that is being deleted.
        let lasting = unread
            .iter()
            .filter(|it| Settings::is_lack_of_cluster(it) || self.before.contains(subject(it)));
        // The manifests have the positions that these topics store.
        let excluded = settings.excluded.iter().filter(|it| !it.starts_with("__"));
        let (tiered, excluded): (Vec<_>, Vec<_>) =
            excluded.partition(|it| settings.tiers.contains_key(*it));
        let remarks = [
            remark(ARCHIVE_INCOMPLETE, "", &Vec::from_iter(lasting.copied())),
            remark(ARCHIVE_OMITS, "excluded topics: ", &excluded),
            remark(ARCHIVE_OMITS, "the untiered records of: ", &tiered),
            remark(ARCHIVE_OMITS, "", &secrets),
        ];
        self.reporter
            .set_remarks(remarks.into_iter().flatten().collect());
        self.time_ms = backup.time_ms;
        self.before = unread.iter().map(|it| subject(it).to_owned()).collect();
    }
}

fn subject(lack: &str) -> &str {
    lack.split_once(": ").map_or(lack, |(subject, _)| subject)
}

fn remark(kind: Kind, prefix: &str, items: &[&String]) -> Option<Remark> {
    let named = Vec::from_iter(items.iter().take(NAMED_MAX).map(|it| it.as_str()));
    let mut text = format!("{prefix}{}", named.join(", ")).replace(char::is_control, " ");
    if items.len() > NAMED_MAX {
        text += &format!(" and {} more", items.len() - NAMED_MAX);
    }
    let records = 0;
    (!items.is_empty()).then_some(Remark {
        kind,
        text,
        records,
    })
}

#[cfg(test)]
mod tests {
    use ottla_service::Condition;

    use super::*;

    #[test]
    fn a_lack_is_reported_while_it_lasts_and_an_exclusion_is_a_remark() {
        let board = Board::default();
        let mut lacks = Lacks::new(&board);
        let mut backup = Manifest::default();
        lacks.update(&backup);
        let found = board.findings(ottla_platform::now());
        assert!(format!("{found:?}").contains("until the first backup"));
        let mut after = |is_whole: bool, unread: &[&str], excluded: &[&str]| {
            backup.time_ms += 1;
            backup.settings.is_whole = is_whole;
            backup.settings.lacks = unread.iter().map(|it| (*it).to_owned()).collect();
            backup.settings.excluded = excluded.iter().map(|it| (*it).to_owned()).collect();
            lacks.update(&backup);
            lacks.update(&backup);
            let findings = board.findings(ottla_platform::now()).into_iter();
            let lines = findings.map(|finding| match finding.condition {
                Condition::Remarked(it) => format!("{} {}", it.kind.id, it.text),
                other => panic!("{other:?}"),
            });
            Vec::from_iter(lines).join("; ")
        };
        let groups = "no positions of some groups: moved";
        assert_eq!(after(true, &[groups], &[]), "");
        let lasting = format!("archive_incomplete {groups}");
        assert_eq!(after(true, &[groups], &[]), lasting);
        assert_eq!(after(false, &[], &[]), lasting);
        assert_eq!(
            after(true, &["no users: denied"], &[]),
            "archive_incomplete no users: denied"
        );
        assert_eq!(
            after(true, &[], &["__consumer_offsets", "logs"]),
            "archive_omits excluded topics: logs"
        );
        assert_eq!(after(true, &[], &[]), "");
    }
}
