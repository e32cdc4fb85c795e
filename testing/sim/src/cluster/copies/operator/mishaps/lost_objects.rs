//! The archive loses objects of each kind in turn. The brokers' background check or `backup repair`
//! must repair it, so that every record can be read and restored again.

use ottla_archive::catalog::Catalog;
use ottla_archive::repair::{Report, Request, repair};
use ottla_storage::archive::{folder, index_folder};
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::ARCHIVE;
use crate::cluster::copies::mishaps::LETTERS;
use crate::cluster::copies::operator::Operator;
use crate::cluster::copies::operator::commands::{cluster_id, create_backup};
use crate::cluster::copies::operator::reads::topic_id;
use crate::cluster::copies::oracle::{Archive, Finding, Side, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lost {
    /// The log still has these records, so the brokers need no command.
    RecordsOfBackup,
    /// Only the vault may have these records.
    RecordsOfTier,
    Index,
    Marker,
}

impl Operator {
    pub(super) fn repair_lost_objects(&mut self) -> Verdict {
        let mut all = [
            Lost::RecordsOfBackup,
            Lost::RecordsOfTier,
            Lost::Index,
            Lost::Marker,
        ];
        all.shuffle(&mut self.rng);
        for lost in all {
            let mut vault = None;
            if lost == Lost::RecordsOfTier {
                vault = Some(self.until(Operator::fill_vault)?);
            }
            self.until(|it| it.lose(lost))?;
            if lost != Lost::RecordsOfBackup {
                self.sleep_up_to(3_000);
                self.until(|it| it.repair_archive(vault.as_ref()))?;
            }
            self.produce_for_a_while()?;
            self.check_all_copies()?;
            self.shared.count("losses of objects repaired", 1);
        }
        Ok(())
    }

    fn fill_vault(&mut self) -> Verdict<Catalog> {
        let mut cluster = self.connect(Side::East)?;
        let store = self.shared.archive(Archive::Vault).store("operator");
        let vault = Catalog::open_for(store, &cluster_id(&mut cluster)?)?;
        create_backup(&mut cluster, &vault, &self.shared.scenario.topics)?;
        Ok(vault)
    }

    fn lose(&mut self, lost: Lost) -> Verdict {
        let tiered = self.any_topic(Side::East, |topic| topic.is_tiered)?.name;
        let mut cluster = self.connect(Side::East)?;
        let (prefix, suffix) = match lost {
            Lost::RecordsOfBackup => (folder((topic_id(&mut cluster, LETTERS)?, 0)), ".records"),
            Lost::RecordsOfTier => (folder((topic_id(&mut cluster, tiered)?, 0)), ".records"),
            Lost::Index => (index_folder((topic_id(&mut cluster, tiered)?, 0)), ""),
            Lost::Marker => ("keeper/mark-".to_owned(), ""),
        };
        let mut store = self.shared.archive(ARCHIVE).lock();
        let mut paths = Vec::from_iter(store.objects.keys().cloned());
        paths.retain(|path| path.starts_with(&prefix) && path.ends_with(suffix));
        let Some(any) = paths.choose(&mut self.rng).cloned() else {
            return Err(Finding::NotYet(format!("the archive has no {prefix}")));
        };
        if matches!(lost, Lost::RecordsOfBackup | Lost::RecordsOfTier) {
            paths = vec![any];
        }
        store.objects.retain(|path, _| !paths.contains(path));
        self.shared.note(format!("the archive loses {paths:?}"));
        Ok(())
    }

    fn repair_archive(&mut self, second: Option<&Catalog>) -> Verdict {
        let mut cluster = self.connect(Side::East)?;
        let store = self.shared.archive(ARCHIVE).store("operator");
        let url = store.url().to_owned();
        let request = Request {
            wanted: &|_| true,
            second,
            skip: None,
        };
        let mut report = Report::default();
        let outcome = repair(store, Some(&mut cluster), &request, &|_, _| {}, &mut report);
        for row in &report.rows {
            self.note(format!("a repair says of {:?}: {}", row.place, row.detail));
        }
        outcome?;
        Ok(report.check(&url)?)
    }
}
