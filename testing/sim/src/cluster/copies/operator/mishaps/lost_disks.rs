//! The cluster loses every disk, once or twice, and restarts empty with its id. It must leave the
//! archive alone until it takes it over, get every record back, and go on archiving.

use std::time::Duration;

use ottla_archive::restore::{self, RestoreRequest};
use ottla_client::error::Reason;
use ottla_client::topics;
use ottla_platform::sleep;
use ottla_store::fake::Objects;
use ottla_store::owner::Dispute;
use rand::RngExt as _;

use super::ARCHIVE;
use crate::cluster::copies::mishaps::Order;
use crate::cluster::copies::operator::Operator;
use crate::cluster::copies::oracle::{Finding, Side, Verdict};
use crate::cluster::copies::shared::STORE_TIMEOUT_MS;

/// It is longer than any interval between two backups.
const BACKUP_WAIT: Duration = Duration::from_secs(6);
/// The restore may begin later after the take-over than the brokers keep their own backups.
const RESTORE_DELAY_MAX_MS: u64 = 25_000;

impl Operator {
    pub(super) fn recover_from_lost_disks(&mut self, attaches: bool) -> Verdict {
        self.produce_for_a_while()?;
        self.check_all_copies()?;
        let losses: u32 = self.rng.random_range(1..=2);
        for number in 0..losses {
            self.lose_disks(&format!("newcomer-{number}"))?;
            self.until(Operator::take_stores_over)?;
            self.sleep_up_to(RESTORE_DELAY_MAX_MS);
            self.until(|it| it.restore_cluster(attaches))?;
            self.until(Operator::check_logs)?;
            self.produce_for_a_while()?;
            self.check_all_copies()?;
            self.shared.count("lost clusters restored", 1);
        }
        Ok(())
    }

    /// The empty cluster gets the topic `newcomer`, so that it has something to back up.
    fn lose_disks(&mut self, newcomer: &str) -> Verdict {
        self.order(Order::LoseDisks);
        sleep(Duration::from_millis(STORE_TIMEOUT_MS));
        let before = self.shared.archive(ARCHIVE).lock().objects.clone();
        self.until(|it| {
            let new = topics::new_topic(newcomer, 1, 3, &[]);
            match topics::create(&mut it.connect(Side::East)?, new, false) {
                Err(error) if error.reason == Reason::TopicExists => Ok(()),
                created => Ok(created?),
            }
        })?;
        sleep(BACKUP_WAIT);
        self.until(|it| {
            it.check_is_unchanged(&before)?;
            it.check_dispute(Dispute::Stranger)
        })
    }

    fn check_is_unchanged(&self, before: &Objects) -> Verdict {
        let store = self.shared.archive(ARCHIVE).lock();
        let mut paths = before.keys().chain(store.objects.keys());
        let Some(path) = paths.find(|it| before.get(*it) != store.objects.get(*it)) else {
            return Ok(());
        };
        let what = format!("a cluster that does not own the archive has changed {path}");
        Err(Finding::Wrong(what))
    }

    fn restore_cluster(&mut self, attach: bool) -> Verdict {
        let request = RestoreRequest {
            attach,
            parallel: 4,
            ..RestoreRequest::default()
        };
        let (catalog, plan) = self.plan_by_default(&request)?;
        self.execute(&catalog, &plan, &request)?;
        let mut cluster = self.connect(Side::East)?;
        restore::branch::note_restored(&catalog, &mut cluster, &plan, &request)?;
        let attached = plan.topics.iter().filter(|it| it.attached.is_some());
        self.shared.count("tiers attached", attached.count() as u64);
        Ok(())
    }
}
