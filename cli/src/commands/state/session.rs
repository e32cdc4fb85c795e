//! Runs the state queries of one command against a cluster or an archive. Shows progress on a
//! terminal, and prints the caveats that apply to each result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};

use ottla_archive::as_of::Archived;
use ottla_archive::catalog::Catalog;
use ottla_client::cluster::Cluster;
use ottla_client::cut;
use ottla_client::state::Remote;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Page, Pages, ResolvedCut, State, Window, window};
use ottla_state::{At, Brokers, StateError, time_text};

use super::{ArchiveArgs, StateArgs};
use crate::arguments::ClientArgs;
use crate::commands::backup::open_store;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::interrupt::stop_signal;
use crate::output::{log_notice, notice};
use crate::progress::Meter;
pub(super) use crate::progress::clear_progress;
use crate::registry::archived::Schemas;

pub(super) const INTERRUPTED_ID: &str = "E1727";

pub(super) struct Session {
    /// When reading from an archive, the cluster is connected on first use.
    cluster: Option<Cluster>,
    archive: Option<Archived>,
    allows_partial: bool,
    /// The archive's schemas, loaded on first use.
    schemas: OnceLock<Schemas>,
    /// The label of the progress line.
    pub(super) doing: &'static str,
    meter: Meter,
    stopped: Arc<AtomicBool>,
}

impl Session {
    pub(super) fn open(client: &ClientArgs) -> Outcome<Session> {
        Session::reading(&ArchiveArgs::default(), client)
    }

    pub(super) fn reading(from: &ArchiveArgs, client: &ClientArgs) -> Outcome<Session> {
        let open = |url| -> Outcome<_> {
            let store = open_store(Some(url), &from.archive_option, client)?;
            let catalog = Catalog::open(store)?;
            let catalog = match from.branch {
                Some(number) => catalog.named_branch(number)?,
                None => catalog.default_branch()?,
            };
            if from.branch.is_none() && catalog.owner().is_some_and(|it| !it.claims.is_empty()) {
                let origin = catalog.origin();
                notice!("reading this branch, unless --branch names another: {origin}");
            }
            Ok(Archived::open(catalog)?)
        };
        let archive = from.archive.as_deref().map(open).transpose()?;
        Ok(Session {
            cluster: archive.is_none().then(|| client.connect()).transpose()?,
            archive,
            allows_partial: from.partial,
            schemas: OnceLock::new(),
            doing: "reading the log",
            meter: Meter::new(),
            stopped: Arc::default(),
        })
    }

    pub(super) fn at(args: &StateArgs, client: &ClientArgs) -> Outcome<(Session, ResolvedCut)> {
        Session::reading_at(&ArchiveArgs::default(), args, client)
    }

    pub(super) fn reading_at(
        from: &ArchiveArgs,
        args: &StateArgs,
        client: &ClientArgs,
    ) -> Outcome<(Session, ResolvedCut)> {
        let at = args.at.parse()?;
        let mut session = Session::reading(from, client)?;
        let cut = session.resolve_cut(&args.topic, &at)?;
        Ok((session, cut))
    }

    pub(super) fn cluster(&mut self, client: &ClientArgs) -> Outcome<&mut Cluster> {
        let cluster = self.cluster.take().map_or_else(|| client.connect(), Ok)?;
        Ok(self.cluster.insert(cluster))
    }

    /// Returns a second client of the cluster, unless the session only reads an archive.
    pub(super) fn another_cluster(&self) -> Option<Cluster> {
        self.cluster.as_ref().map(Cluster::another)
    }

    /// Makes Ctrl-C fail the following queries instead of ending the process, so that the command
    /// can clean up.
    pub(super) fn catch_interrupt(&mut self) -> Outcome {
        self.stopped = stop_signal("cleaning up")?;
        Ok(())
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    pub(super) fn ask<T>(
        &mut self,
        work: impl FnOnce(&mut dyn Brokers) -> Result<T, StateError>,
    ) -> Outcome<T> {
        let watcher = |done, total| {
            self.meter.show(self.doing, done, total);
            !self.stopped.load(Ordering::Relaxed)
        };
        let outcome = match (&self.archive, self.cluster.as_mut().map(Remote::new)) {
            (Some(archive), None) => work(&mut archive.brokers().watched_by(watcher)),
            (Some(archive), Some(mut remote)) => {
                work(&mut archive.brokers().beside(&mut remote).watched_by(watcher))
            }
            (None, Some(remote)) => work(&mut remote.watched_by(watcher)),
            (None, None) => unreachable!("a session always has a cluster or an archive"),
        };
        if self.is_stopped() {
            let what = "interrupted; nothing was kept";
            return Err(Fault::new(INTERRUPTED_ID, Exit::Failed, what));
        }
        Ok(outcome?)
    }

    /// Like [`Session::ask`], for work that has other errors too.
    pub(super) fn run<T, E: Into<Fault>>(
        &mut self,
        work: impl FnOnce(&mut dyn Brokers) -> Result<T, E>,
    ) -> Outcome<T> {
        self.ask(|brokers| Ok(work(brokers)))?.map_err(E::into)
    }

    pub(super) fn resolve_cut(&mut self, topic: &str, at: &At) -> Outcome<ResolvedCut> {
        match &self.archive {
            Some(archive) => Ok(archive.resolve_cut(topic, at).inspect(print_cut_caveats)?),
            None => self.requested_cut(topic, at),
        }
    }

    /// Resolves a cut that need be exact only for the key with these encodings.
    pub(super) fn resolve_cut_for_key(
        &mut self,
        topic: &str,
        at: &At,
        keys: &[&[u8]],
    ) -> Outcome<ResolvedCut> {
        if self.archive.is_some() || self.allows_partial {
            return self.resolve_cut(topic, at);
        }
        self.ask(|brokers| ResolvedCut::for_key(brokers, topic, at, keys))
            .inspect(print_live_cut_caveats)
    }

    /// Resolves a cut in the cluster, even if the session reads from an archive.
    pub(super) fn live_cut(
        &mut self,
        topic: &str,
        at: &At,
        client: &ClientArgs,
    ) -> Outcome<ResolvedCut> {
        self.cluster(client)?;
        self.requested_cut(topic, at)
    }

    fn requested_cut(&mut self, topic: &str, at: &At) -> Outcome<ResolvedCut> {
        let cut = if self.allows_partial {
            ResolvedCut::partial_at
        } else {
            ResolvedCut::at
        };
        self.ask(|brokers| cut(brokers, topic, at))
            .inspect(print_live_cut_caveats)
    }

    /// Returns the schema source for the records at cuts from [`Session::cut`].
    pub(super) fn schemas(&self, client: &ClientArgs) -> Schemas {
        match &self.archive {
            Some(archive) => self
                .schemas
                .get_or_init(|| Schemas::of_archive(archive, client))
                .clone(),
            None => Schemas::Registry,
        }
    }

    pub(super) fn is_from_other_cluster(&mut self, client: &ClientArgs) -> Outcome<bool> {
        let ours = self.cluster(client)?.metadata(Some(&[]), false)?.cluster_id;
        Ok(self
            .archive
            .as_ref()
            .is_some_and(|archive| !archive.is_of_cluster(ours.as_deref())))
    }

    pub(super) fn window(&mut self, topic: &str) -> Outcome<Window> {
        match &self.archive {
            Some(archive) => Ok(archive.window(topic)?),
            None => self.ask(|brokers| window(brokers, topic)),
        }
    }

    pub(super) fn state(&mut self, cut: &ResolvedCut, prefix: &[u8]) -> Outcome<State> {
        self.ask(|brokers| cut.state(brokers, prefix))
    }

    /// Calls `take` for each record and its partition, while another thread fetches the next page.
    pub(super) fn each(
        &mut self,
        mut pages: Pages,
        mut take: impl FnMut(i32, &RecordRef<'_>) -> Outcome,
    ) -> Outcome {
        self.doing = "fetching records";
        std::thread::scope(|scope| {
            let (fetched, arrived) = sync_channel::<Outcome<Page>>(1);
            scope.spawn(move || {
                while let Some(page) = self.ask(|brokers| pages.next(brokers)).transpose() {
                    let has_failed = page.is_err();
                    if fetched.send(page).is_err() || has_failed {
                        return;
                    }
                }
            });
            arrived.into_iter().try_for_each(|page| {
                page.and_then(|page| page.each(|record| take(page.partition, record)))
            })
        })
    }
}

pub(super) fn print_live_cut_caveats(cut: &ResolvedCut) {
    print_cut_caveats(cut);
    if cut.is_partial() {
        notice!(
            "this state is partial: records before offsets {} may have been removed, so keys may \
             be missing, deleted ones may be back, and values may be older",
            cut.complete_from
        );
    }
    if cut.is_archived {
        log_notice(
            "this cut is older than the state window of the brokers' logs, so it is read from the \
             archive",
        );
    }
}

fn print_cut_caveats(cut: &ResolvedCut) {
    if cut.needs_time() {
        let time = cut::name(cut);
        notice!(
            "a transaction was being committed at this cut: use --at {time} to get this state \
             again, because its offsets alone do not identify it"
        );
    }
    if cut.may_have_expired {
        log_notice(
            "retention ran between the backups around this time, so the state may include old \
             records that had already been deleted. Use the time of a backup for an exact \
             state",
        );
    }
    if cut.by_timestamps {
        notice!(
            "the append times of these records are not known, so the cut is based on their \
             timestamps, at {}",
            cut::name(cut)
        );
    }
}

/// Fails if the cut is only in the archive. For operations that need the brokers' logs.
pub(super) fn needs_logs(work: &str, cut: &ResolvedCut) -> Outcome {
    let what = format!("{work} needs a cut that the brokers' logs still have");
    if cut.is_archived {
        Err(Fault::new("E2092", Exit::NotFound, what))
    } else {
        Ok(())
    }
}

/// Formats a cut. The time is shown in UTC, so that a user who meant another time zone notices.
pub(super) fn shown(cut: &ResolvedCut) -> String {
    match cut.time_ms {
        Some(time_ms) => format!("{} (offsets {})", time_text(time_ms), cut.offsets()),
        None => format!("offsets {}", cut.offsets()),
    }
}

pub(super) fn print_skipped(state: &State) {
    if state.keyless > 0 {
        let records = counted(state.keyless, "record");
        notice!("left out: {records} without a key, which `ottla consume` shows");
    }
    if state.shadowed > 0 {
        let records = counted(state.shadowed, "record");
        notice!("left out: {records} whose key was written later in another partition");
    }
    if state.tied > 0 {
        notice!(
            "{} written to two partitions in the same millisecond: the higher partition wins, and \
             `ottla state history` shows both records",
            counted(state.tied, "key")
        );
    }
}
