//! Reports records that could not be produced as they fail, shows progress on a terminal, and
//! determines the final exit code.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use serde_json::json;

use super::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, log_verbatim, notice};

/// The minimum time between two progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

pub(in crate::commands) struct Tally {
    output: OutputFormat,
    /// The unit that messages count in: input lines, or values on the command line.
    unit: &'static str,
    refused: u64,
    /// Acknowledged records were lost.
    has_lost: bool,
    blank: u64,
    first_blank: u64,
    /// When progress was last shown. `None` if progress is disabled.
    shown: Option<Instant>,
}

impl Tally {
    pub(in crate::commands) fn new(output: OutputFormat, unit: &'static str) -> Self {
        // Show no progress if the user types the input interactively.
        let watched = io::stderr().is_terminal() && !io::stdin().is_terminal();
        Tally {
            output,
            unit,
            refused: 0,
            has_lost: false,
            blank: 0,
            first_blank: 0,
            shown: watched.then(Instant::now),
        }
    }

    /// Overrides whether progress is shown, for records that do not come from standard input.
    pub(in crate::commands) fn with_progress(mut self, is_wanted: bool) -> Self {
        self.shown = (is_wanted && io::stderr().is_terminal()).then(Instant::now);
        self
    }

    /// Whether no line was rejected or skipped.
    pub(in crate::commands) fn is_empty(&self) -> bool {
        self.refused == 0 && self.blank == 0
    }

    /// Reports that line `number` was not produced.
    pub(in crate::commands) fn refuse(&mut self, number: u64, why: &str) {
        self.refused += 1;
        self.clear();
        match self.output {
            OutputFormat::Json | OutputFormat::Ndjson => {
                log_verbatim(&json!({ self.unit: number, "refused": why }).to_string());
            }
            OutputFormat::Table | OutputFormat::Csv => {
                notice!("{} {number} was not produced: {why}", self.unit);
            }
        }
    }

    /// Reports data loss: a partition that had reached offset `last` continues at `next`. Either
    /// the topic was recreated, or a broker lost acknowledged records.
    pub(in crate::commands) fn lost(&mut self, partition: i32, next: i64, last: i64) {
        self.has_lost = true;
        self.clear();
        notice!(
            "partition {partition} had reached offset {last} and continues at {next}: the records \
             acknowledged in between are lost"
        );
    }

    /// Counts line `number` as skipped: it is blank, and the format needs more than a value, so no
    /// data is lost.
    pub(in crate::commands) fn skip_blank(&mut self, number: u64) {
        self.blank += 1;
        if self.blank == 1 {
            self.first_blank = number;
        }
    }

    pub(in crate::commands) fn progress(&mut self, produced: u64, payload_bytes: u64) {
        if let Some(shown) = &mut self.shown
            && shown.elapsed() >= PROGRESS_INTERVAL
        {
            *shown = Instant::now();
            let refused = self.refused;
            let mib = payload_bytes >> 20;
            let line = format!("\r{produced} records, {mib} MiB, {refused} not produced ");
            let _write_error = io::stderr().write_all(line.as_bytes());
        }
    }

    /// Erases the progress line before other output is written.
    pub(in crate::commands) fn clear(&self) {
        if self.shown.is_some() {
            let _write_error = io::stderr().write_all(b"\r\x1b[K");
        }
    }

    /// Returns an error if records were lost or not produced, in the latter case with both counts.
    pub(in crate::commands) fn outcome(&self, produced: u64) -> Outcome {
        let unit = self.unit;
        if self.blank > 0 && self.output == OutputFormat::Table {
            let blank = self.blank;
            let first = self.first_blank;
            notice!("{blank} blank lines skipped, the first is line {first}");
        }
        if self.refused == 0 && self.has_lost {
            let what = "acknowledged records were lost";
            return Err(Fault::new("E1307", Exit::Partial, what)
                .why("the topic was recreated, or a broker has lost data"));
        }
        if self.refused == 0 {
            return Ok(());
        }
        let exit = match produced {
            0 => Exit::Failed,
            _ => Exit::Partial,
        };
        let refused = self.refused;
        let what = format!(
            "{} produced, {refused} not produced",
            counted(produced, "record")
        );
        Err(Fault::new("E1302", exit, what).why(format!("each rejected {unit} is reported above")))
    }
}
