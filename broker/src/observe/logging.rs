//! Logging: JSON lines for programs, text for terminals, log levels that can change at runtime, and
//! a rate limit on repeated warnings so that one problem does not hide others.
//!
//! This module owns the process's only subscriber and its levels ([`levels`]), which are shared by
//! the broker-logger config resource, the HTTP API and the command line. The rest of the broker
//! just calls macros such as `tracing::warn!`. Lines are written synchronously by the thread that
//! logs them. All output of the process takes this form, including panics
//! (`broker/src/observe/panics.rs`).

mod format;
mod levels;
mod recent;
mod repeats;

pub use levels::{ALWAYS, LogLevels, levels};
pub use ottla_config::log_levels::{LevelError, ROOT};
pub use recent::recent;

use std::io::{IsTerminal as _, stderr, stdout};
use std::sync::Arc;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{FilterExt as _, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, fmt, reload};

use format::{JsonLines, TextLines};
use ottla_config::LogFormat;
use repeats::Repeats;

/// The destination of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// For a server, whose output is its log.
    Stdout,
    /// For a command, whose standard output is data.
    Stderr,
}

#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    #[error(transparent)]
    Level(#[from] LevelError),
    #[error("logging is already initialized")]
    AlreadySetUp,
}

/// Initializes logging for the process. `level` uses the syntax of `ottla.log.level`.
pub fn init(
    format: LogFormat,
    level: &str,
    node_id: Option<i32>,
    output: Output,
) -> Result<(), LoggingError> {
    let (is_terminal, writer) = match output {
        Output::Stdout => (stdout().is_terminal(), BoxMakeWriter::new(stdout)),
        Output::Stderr => (stderr().is_terminal(), BoxMakeWriter::new(stderr)),
    };
    let line_format = LineFormat::of(format, is_terminal, node_id);
    let levels = levels();
    levels.replace(level)?;
    let (subscriber, handle) = subscriber(line_format, levels.targets(), writer);
    subscriber
        .try_init()
        .map_err(|_| LoggingError::AlreadySetUp)?;
    levels.apply_to(handle);
    Ok(())
}

/// Runs `say` with its log lines going to standard error in the given format. Works even before
/// logging is initialized.
pub fn on_stderr(format: LogFormat, say: impl FnOnce()) {
    let line_format = LineFormat::of(format, stderr().is_terminal(), None);
    let targets = Targets::new().with_default(LevelFilter::INFO);
    let (subscriber, _levels) = subscriber(line_format, targets, stderr);
    tracing::subscriber::with_default(subscriber, say);
}

#[derive(Clone, Copy)]
struct LineFormat {
    json: bool,
    is_terminal: bool,
    node_id: Option<i32>,
}

impl LineFormat {
    fn of(format: LogFormat, is_terminal: bool, node_id: Option<i32>) -> LineFormat {
        let json = match format {
            LogFormat::Json => true,
            LogFormat::Text => false,
            LogFormat::Auto => !is_terminal,
        };
        LineFormat {
            json,
            is_terminal,
            node_id,
        }
    }
}

/// Builds the subscriber and the handle for changing its levels.
fn subscriber<W>(
    line_format: LineFormat,
    targets: Targets,
    writer: W,
) -> (
    impl tracing::Subscriber + Send + Sync,
    reload::Handle<Targets, Registry>,
)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (targets, handle) = reload::Layer::new(targets);
    let repeats = Arc::new(Repeats::default());
    let filter = targets.and(repeats::Limit(repeats.clone()));
    let ansi = line_format.is_terminal && std::env::var_os("NO_COLOR").is_none();
    let layer = fmt::layer().with_writer(writer).with_ansi(ansi);
    let lines = if line_format.json {
        layer
            .event_format(JsonLines {
                node_id: line_format.node_id,
                repeats,
            })
            .boxed()
    } else {
        layer
            .event_format(TextLines::new(line_format.is_terminal, ansi, repeats))
            .boxed()
    };
    (Registry::default().with(lines.with_filter(filter)), handle)
}

#[cfg(test)]
mod tests;
