//! Measures the throughput and latency of the `ottla bench` threads. Prints a line to standard
//! error every second, so that a stall stays visible, and the totals to standard output.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::json;

use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, cells, log_notice};

/// The interval at which waiting threads check whether the run has ended.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const LATENCY_MAX_US: u64 = 86_400_000_000;

struct Counts {
    records: u64,
    value_bytes: u64,
    latencies_us: Histogram<u64>,
}

impl Counts {
    fn new() -> Self {
        let latencies_us = Histogram::new_with_max(LATENCY_MAX_US, 3)
            .expect("the histogram bounds are valid constants");
        Self {
            records: 0,
            value_bytes: 0,
            latencies_us,
        }
    }

    /// Returns records per second and megabytes per second.
    fn rates(&self, time: Duration) -> (u64, f64) {
        let seconds = time.as_secs_f64().max(f64::EPSILON);
        (
            (self.records as f64 / seconds).round() as u64,
            (self.value_bytes as f64 / seconds / 1e4).round() / 100.0,
        )
    }

    fn latency_ms(&self, quantile: f64) -> Option<f64> {
        let all = &self.latencies_us;
        (!all.is_empty()).then(|| all.value_at_quantile(quantile) as f64 / 1000.0)
    }
}

struct State {
    all: Counts,
    /// The counts since the last progress line.
    recent: Counts,
    /// The time from the start to the last record. Leaving the group does not count towards the
    /// rate.
    time: Duration,
}

pub(super) struct Meter {
    began: OnceLock<Instant>,
    state: Mutex<State>,
}

impl Meter {
    pub(super) fn begin() -> Self {
        let meter = Self::waiting();
        meter.start_clock();
        meter
    }

    /// Creates a meter whose clock does not run until `start_clock` is called.
    pub(super) fn waiting() -> Self {
        let state = Mutex::new(State {
            all: Counts::new(),
            recent: Counts::new(),
            time: Duration::ZERO,
        });
        Self {
            began: OnceLock::new(),
            state,
        }
    }

    pub(super) fn start_clock(&self) {
        self.began.get_or_init(Instant::now);
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts records, each given as the size of its value and its latency, if measured.
    pub(super) fn count(&self, records: impl Iterator<Item = (usize, Option<Duration>)>) {
        let state = &mut *self.state();
        let now = self.elapsed();
        for (size_bytes, latency) in records {
            state.time = now;
            for counts in [&mut state.all, &mut state.recent] {
                counts.records += 1;
                counts.value_bytes += size_bytes as u64;
                if let Some(latency) = latency {
                    counts
                        .latencies_us
                        .saturating_record(latency.as_micros() as u64);
                }
            }
        }
    }

    pub(super) fn records(&self) -> u64 {
        self.state().all.records
    }

    /// Shows progress while `work` runs, then prints the result, even if `work` failed.
    pub(super) fn watch(
        &self,
        output: OutputFormat,
        work: impl FnOnce() -> Outcome + Send,
    ) -> Outcome {
        let outcome = std::thread::scope(|scope| {
            let work = scope.spawn(work);
            let mut shown = Duration::ZERO;
            let mut next = PROGRESS_INTERVAL;
            while !work.is_finished() {
                std::thread::sleep(POLL_INTERVAL);
                let now = self.elapsed();
                if now >= next && output == OutputFormat::Table {
                    log_notice(&self.progress(now, now - shown));
                    shown = now;
                    next = Duration::from_secs(now.as_secs()) + PROGRESS_INTERVAL;
                }
            }
            joined(work)
        });
        self.result().print(output);
        outcome
    }

    fn progress(&self, now: Duration, interval: Duration) -> String {
        let recent = std::mem::replace(&mut self.state().recent, Counts::new());
        let seconds = now.as_secs();
        let (records, megabytes) = recent.rates(interval);
        let mut line = format!("{seconds:>4} s {records:>9} records/s {megabytes:>8.2} MB/s");
        for (name, quantile) in [("p50", 0.5), ("p99", 0.99)] {
            line.extend(
                recent
                    .latency_ms(quantile)
                    .map(|ms| format!("   {name} {ms:>7.2} ms")),
            );
        }
        line
    }

    fn result(&self) -> Table {
        let State { all, time, .. } = &*self.state();
        let (records, megabytes) = all.rates(*time);
        let mut columns = vec!["records", "seconds", "records_per_s", "mb_per_s"];
        let mut cells = cells![
            all.records,
            time.as_millis() as f64 / 1000.0,
            records,
            megabytes
        ];
        for (column, quantile) in [
            ("p50_ms", 0.5),
            ("p95_ms", 0.95),
            ("p99_ms", 0.99),
            ("max_ms", 1.0),
        ] {
            if let Some(ms) = all.latency_ms(quantile) {
                columns.push(column);
                cells.push(json!(ms));
            }
        }
        let mut table = Table::new(&columns);
        table.row(cells);
        table
    }
}

/// Runs `work` in one thread per worker. A failing worker sets `stopped` to stop the others.
pub(super) fn run_parallel<W: Send>(
    workers: Vec<W>,
    stopped: &AtomicBool,
    work: impl Fn(W) -> Outcome + Sync,
) -> Outcome {
    let work = |worker| work(worker).inspect_err(|_| stopped.store(true, Ordering::Relaxed));
    std::thread::scope(|scope| {
        let threads = workers
            .into_iter()
            .map(|worker| scope.spawn(move || work(worker)));
        Vec::from_iter(threads).into_iter().try_for_each(joined)
    })
}

fn joined(thread: ScopedJoinHandle<'_, Outcome>) -> Outcome {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
