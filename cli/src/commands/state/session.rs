//! One command's questions to a cluster, with a line of progress on a terminal, and what a person
//! should know beside each answer.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use ottla_cluster_client::cluster::Cluster;
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_cluster_client::state::Remote;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Moment, Page, Pages, State};
use ottla_state::{At, Brokers, StateError, time_text};

use super::StateArgs;
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::interrupt::stop_signal;
use crate::output::say;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
const BAR_WIDTH: usize = 25;

static PROGRESS_IS_SHOWN: AtomicBool = AtomicBool::new(false);

pub(super) struct Session {
    pub(super) cluster: Cluster,
    /// What the line of progress calls the work.
    pub(super) doing: &'static str,
    /// When progress was shown last; `None`: nobody looks.
    shown: Option<Instant>,
    stopped: Arc<AtomicBool>,
}

impl Session {
    pub(super) fn open(client: &ClientArgs) -> Outcome<Session> {
        Ok(Session {
            cluster: client.connect()?,
            doing: "reading the log",
            shown: io::stderr().is_terminal().then(Instant::now),
            stopped: Arc::default(),
        })
    }

    pub(super) fn at(args: &StateArgs, client: &ClientArgs) -> Outcome<(Session, Moment)> {
        let at = args.at.parse()?;
        let mut session = Session::open(client)?;
        let moment = session.moment(&args.topic, &at)?;
        Ok((session, moment))
    }

    /// From now on Ctrl-C makes questions fail, so that the command can tidy up.
    pub(super) fn catch_interrupt(&mut self) -> Outcome {
        self.stopped = stop_signal("tidying up")?;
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
            if self
                .shown
                .is_some_and(|shown| shown.elapsed() >= PROGRESS_INTERVAL)
            {
                self.shown = Some(Instant::now());
                show_progress(self.doing, done, total);
            }
            !self.stopped.load(Ordering::Relaxed)
        };
        let outcome = work(&mut Remote::new(&mut self.cluster).watched_by(watcher));
        if self.is_stopped() {
            return Err(Fault::new(
                "E1727",
                Exit::Failed,
                "interrupted; nothing was kept",
            ));
        }
        Ok(outcome?)
    }

    pub(super) fn moment(&mut self, topic: &str, at: &At) -> Outcome<Moment> {
        let moment = self.ask(|brokers| Moment::at(brokers, topic, at))?;
        if moment.by_timestamps {
            tell("when these records were appended is not known: the cut is by their timestamps");
        }
        Ok(moment)
    }

    pub(super) fn state(&mut self, moment: &Moment, prefix: &[u8]) -> Outcome<State> {
        self.ask(|brokers| moment.state(brokers, prefix))
    }

    /// Gives `take` each record with its partition, while the next page is fetched.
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

impl Drop for Session {
    fn drop(&mut self) {
        clear_progress();
    }
}

fn show_progress(doing: &str, done: u64, total: u64) {
    let percent = (done.saturating_mul(100) / total.max(1)).min(100) as usize;
    let bar = "#".repeat(percent * BAR_WIDTH / 100);
    let line = format!("\r\x1b[K[{bar:BAR_WIDTH$}] {percent:3}% {doing}\r");
    let mut terminal = io::stderr().lock();
    PROGRESS_IS_SHOWN.store(true, Ordering::Relaxed);
    let _nobody_looks = terminal.write_all(line.as_bytes());
}

/// Before anything else goes to the terminal.
pub(super) fn clear_progress() {
    if PROGRESS_IS_SHOWN.swap(false, Ordering::Relaxed) {
        let _nobody_looks = io::stderr().write_all(b"\r\x1b[K");
    }
}

pub(super) fn tell(text: &str) {
    clear_progress();
    say(text);
}

/// A time is shown in UTC, so whoever meant another zone sees it.
pub(super) fn shown(moment: &Moment) -> String {
    match moment.time_ms {
        Some(time_ms) => format!("{} (offsets {})", time_text(time_ms), moment.cut()),
        None => format!("offsets {}", moment.cut()),
    }
}

pub(super) fn tell_left_out(state: &State) {
    if state.keyless > 0 {
        let records = counted(state.keyless, "record");
        tell(&format!(
            "left out: {records} without a key, which `ottla consume` shows"
        ));
    }
    if state.shadowed > 0 {
        let records = counted(state.shadowed, "record");
        tell(&format!(
            "left out: {records} whose key was written later in another partition"
        ));
    }
}
