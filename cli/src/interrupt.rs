//! Ctrl-C handling for commands that must clean up before they exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// Signals within this interval count as one. The `timeout` program signals its command and then
/// the whole process group.
const SAME_REQUEST: Duration = Duration::from_millis(100);

/// Returns a flag that Ctrl-C or SIGTERM sets. A second signal exits immediately. If the cleanup
/// takes long, `doing` is printed.
pub(crate) fn stop_signal(doing: &'static str) -> Outcome<Arc<AtomicBool>> {
    let stopped = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&stopped);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let (runtime, mut interrupt, mut terminate) = runtime
        .and_then(|runtime| {
            let guard = runtime.enter();
            let interrupt = signal(SignalKind::interrupt())?;
            let terminate = signal(SignalKind::terminate())?;
            drop(guard);
            Ok((runtime, interrupt, terminate))
        })
        .map_err(|error| {
            let what = "cannot listen for signals";
            Fault::new("E1005", Exit::Failed, what).why(error.to_string())
        })?;
    let mut next_signal = async move || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    std::thread::spawn(move || {
        runtime.block_on(async {
            next_signal().await;
            flag.store(true, Ordering::Relaxed);
            let _its_echo = timeout(SAME_REQUEST, next_signal()).await;
            if timeout(NOTICE_DELAY, next_signal()).await.is_err() {
                notice!("{doing}; press Ctrl-C again to exit immediately");
                next_signal().await;
            }
            std::process::exit(130);
        });
    });
    Ok(stopped)
}
