//! The two log line formats. JSON has one object per line with `ts`, `level`, `target`, `msg`,
//! `node_id`, the ids of the current request and the event's own fields. Text is the compact format
//! of `tracing-subscriber`, without the date and module on a terminal. Both report how many lines
//! from the same call site were suppressed, and both always write one line per event.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{Compact, Format, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::recent;
use super::repeats::Repeats;
use crate::request::request_id::{RequestId, SpanIds};

pub(super) struct JsonLines {
    pub(super) node_id: Option<i32>,
    pub(super) repeats: Arc<Repeats>,
}

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut line = Map::new();
        let mut now = String::new();
        SystemTime.format_time(&mut Writer::new(&mut now))?;
        line.insert("ts".to_owned(), Value::String(now));
        line.insert("level".to_owned(), Value::from(metadata.level().as_str()));
        line.insert("target".to_owned(), Value::from(metadata.target()));
        if let Some(node_id) = self.node_id {
            line.insert("node_id".to_owned(), Value::from(node_id));
        }
        if let Some(request) = RequestId::current() {
            let SpanIds { trace, span } = request.ids();
            line.insert("trace_id".to_owned(), format!("{trace:032x}").into());
            line.insert("span_id".to_owned(), format!("{span:016x}").into());
            line.insert("connection".to_owned(), request.connection.into());
        }
        let left_out = self.repeats.take_suppressed(metadata);
        if left_out > 0 {
            line.insert("similar_left_out".to_owned(), Value::from(left_out));
        }
        event.record(&mut Fields(&mut line));
        let text = serde_json::to_string(&line).map_err(|_| fmt::Error)?;
        recent::keep(&text);
        writeln!(writer, "{text}")
    }
}

/// Adds an event's fields to the JSON object. A field whose name collides with a standard field
/// gets a trailing underscore.
struct Fields<'a>(&'a mut Map<String, Value>);

impl Fields<'_> {
    fn put(&mut self, field: &Field, value: Value) {
        let name = match field.name() {
            "message" => "msg".to_owned(),
            name @ ("ts" | "level" | "target" | "node_id" | "msg") => format!("{name}_"),
            name => name.to_owned(),
        };
        self.0.insert(name, value);
    }
}

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, Value::String(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, Value::from(value));
    }
}

pub(super) struct TextLines {
    inner: Format<Compact, TimestampFormat>,
    repeats: Arc<Repeats>,
}

impl TextLines {
    pub(super) fn new(is_terminal: bool, ansi: bool, repeats: Arc<Repeats>) -> TextLines {
        let inner = Format::default().compact().with_ansi(ansi);
        let inner = inner.with_target(!is_terminal);
        TextLines {
            inner: inner.with_timer(TimestampFormat { is_terminal }),
            repeats,
        }
    }
}

/// Timestamp format: time only on a terminal, date and time otherwise.
struct TimestampFormat {
    is_terminal: bool,
}

impl FormatTime for TimestampFormat {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        if !self.is_terminal {
            return SystemTime.format_time(writer);
        }
        let mut now = String::new();
        SystemTime.format_time(&mut Writer::new(&mut now))?;
        let time_of_day = now.split_once('T').and_then(|(_, time)| time.get(..8));
        write!(writer, "{}Z", time_of_day.unwrap_or_default())
    }
}

impl<S, N> FormatEvent<S, N> for TextLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.inner
            .format_event(context, Writer::new(&mut line), event)?;
        let mut line = line.trim_end().replace('\n', "\\n");
        let left_out = self.repeats.take_suppressed(event.metadata());
        if left_out > 0 {
            write!(line, " similar_left_out={left_out}")?;
        }
        recent::keep(&line);
        writeln!(writer, "{line}")
    }
}
