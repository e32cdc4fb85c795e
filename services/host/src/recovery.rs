//! Decides whether a new cluster waits for a restore; see [`ottla_broker::services::recovery`].
//!
//! Every broker may decide. The decision follows from the metadata alone, and is stored there.

use ottla_broker::services::recovery::{Wait, wait};
use ottla_controller::version::Level;
use ottla_protocol::health::AWAITS_RESTORE;
use ottla_protocol::owner::{ENDED, OWNERSHIP, RECOVERY, WAITING};
use ottla_store::MarkerKind;
use ottla_store::owner::{Cause, Ownership, Role};

use crate::local_broker::LocalBroker;
use crate::standing::{stored, swap};

#[derive(Default)]
pub(crate) struct Recovery {
    /// The wait that this process has logged.
    logged: Option<Wait>,
}

impl Recovery {
    /// `has_failed` says whether the last look at the archive has failed.
    pub(crate) fn step(&mut self, local: &LocalBroker, has_failed: bool) {
        let Some(image) = local.get().map(|broker| broker.metadata.image()) else {
            return;
        };
        let wait = wait(&local.config, &image);
        self.log(wait, has_failed);
        let before = stored(&image, MarkerKind::Archive, RECOVERY);
        if Level::of(&image) < Level::RECOVERY || before.as_deref() == Some(ENDED) {
            return;
        }
        let ownership = stored(&image, MarkerKind::Archive, OWNERSHIP).unwrap_or_default();
        if let Some(state) = decide(wait, &Ownership::decode(&ownership))
            && before.as_deref() != Some(state)
        {
            // After a failure, the next step decides again.
            swap(local, MarkerKind::Archive, RECOVERY, before, state);
        }
    }

    fn log(&mut self, wait: Option<Wait>, has_failed: bool) {
        let cause = match wait {
            _ if wait == self.logged => return,
            Some(Wait::ForArchive) if !has_failed => return,
            Some(Wait::ForArchive) => "it cannot reach its archive, which may be another cluster's",
            Some(Wait::ForRestore) => "it has found the archive of another cluster",
            None => {
                self.logged = None;
                return tracing::info!("the wait for a restore has ended, and clients are served");
            }
        };
        self.logged = wait;
        tracing::warn!(
            id = AWAITS_RESTORE.id,
            hint = AWAITS_RESTORE.next,
            "clients cannot auto-create topics or use groups: the cluster is new, and {cause}"
        );
    }
}

/// Returns the state to store, if it is known. A take-over does not end the wait, because the
/// restore follows it. A store of the cluster's own does.
fn decide(wait: Option<Wait>, ownership: &Ownership) -> Option<&'static str> {
    let has_taken_over = ownership
        .claim()
        .is_some_and(|it| it.cause == Cause::TakeOver);
    match ownership.role {
        _ if wait.is_none() => Some(ENDED),
        Role::Undecided => None,
        Role::Stranger => Some(WAITING),
        Role::Writer | Role::Claiming if has_taken_over => Some(WAITING),
        Role::Writer | Role::Claiming => Some(ENDED),
    }
}
