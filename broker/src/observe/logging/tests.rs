//! Tests of the subscriber's output and of changing levels while it is in use.
#![allow(clippy::unwrap_used)]

use std::io::Write;

use parking_lot::Mutex;

use super::*;

/// Collects the written output.
#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Written {
    fn lines(&self) -> Vec<String> {
        let text = String::from_utf8(std::mem::take(&mut *self.0.lock())).unwrap();
        text.lines().map(str::to_owned).collect()
    }
}

fn with_logging(json: bool, levels: &LogLevels, say: impl FnOnce(&Written)) {
    let format = match json {
        true => LogFormat::Json,
        false => LogFormat::Text,
    };
    with_shape(LineFormat::of(format, false, Some(7)), levels, say);
}

fn with_shape(line_format: LineFormat, levels: &LogLevels, say: impl FnOnce(&Written)) {
    let written = Written::default();
    let writer = written.clone();
    let (subscriber, handle) = subscriber(line_format, levels.targets(), move || writer.clone());
    levels.apply_to(handle);
    tracing::subscriber::with_default(subscriber, || say(&written));
}

#[test]
fn a_json_line_has_the_events_fields_beside_ours() {
    with_logging(true, &LogLevels::new(), |written| {
        tracing::info!(
            partition = 3,
            offset = -1_i64,
            ok = true,
            level = "mine",
            "log opened"
        );
        let lines = written.lines();
        let line: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(line["msg"], "log opened");
        assert_eq!(line["level"], "INFO");
        assert_eq!(line["level_"], "mine");
        assert_eq!(line["node_id"], 7);
        assert_eq!(
            (&line["partition"], &line["offset"]),
            (&3.into(), &(-1).into())
        );
        assert_eq!(line["ok"], true);
        assert_eq!(line["target"], "ottla_broker::observe::logging::tests");
        assert!(line["ts"].as_str().unwrap().ends_with('Z'));
    });
}

#[test]
fn a_text_line_is_for_people() {
    with_logging(false, &LogLevels::new(), |written| {
        tracing::warn!(partition = 3, "log is slow");
        let lines = written.lines();
        assert!(lines[0].contains("WARN") && lines[0].contains("log is slow partition=3"));
    });
}

#[test]
fn a_terminal_shows_the_time_of_day_and_no_module() {
    let line_format = LineFormat::of(LogFormat::Auto, true, Some(7));
    with_shape(line_format, &LogLevels::new(), |written| {
        tracing::info!("the broker starts");
        let line = written.lines().remove(0);
        assert!(line.contains("the broker starts"), "{line}");
        assert!(
            !line.contains("ottla_broker") && !line.contains("-"),
            "{line}"
        );
    });
}

#[test]
fn whatever_is_said_is_one_line() {
    for json in [true, false] {
        with_logging(json, &LogLevels::new(), |written| {
            tracing::error!(why = "one\ntwo", "three\nfour");
            assert_eq!(written.lines().len(), 1);
        });
    }
}

#[test]
fn what_programs_wait_for_is_said_at_every_level() {
    let levels = LogLevels::new();
    levels.replace("off").unwrap();
    with_logging(true, &levels, |written| {
        tracing::error!("an error");
        tracing::info!(target: ALWAYS, "ready");
        assert_eq!(written.lines().len(), 1);
        levels.set("ottla_broker", "off").unwrap();
        tracing::info!(target: ALWAYS, "ready");
        assert_eq!(written.lines().len(), 1);
    });
}

#[test]
fn repeated_warnings_are_left_out_and_other_lines_are_not() {
    with_logging(true, &LogLevels::new(), |written| {
        for _ in 0..50 {
            tracing::warn!("the same again");
            tracing::info!("news");
        }
        tracing::warn!("another problem");
        let lines = written.lines();
        let count = |text: &str| lines.iter().filter(|line| line.contains(text)).count();
        assert_eq!(count("the same again"), 10);
        assert_eq!(count("news"), 50);
        assert_eq!(count("another problem"), 1);
    });
}

#[test]
fn levels_change_while_the_subscriber_is_in_use() {
    let levels = LogLevels::new();
    with_logging(true, &levels, |written| {
        let say = || {
            tracing::debug!(target: "ottla_broker::net::listener", "detail");
            written.lines().len()
        };
        assert_eq!(say(), 0);
        levels.set("ottla_broker.net", "debug").unwrap();
        assert_eq!(say(), 1);
        levels.unset("ottla_broker::net").unwrap();
        assert_eq!(say(), 0);
        levels.set("root", "TRACE").unwrap();
        assert_eq!(say(), 1);
        levels.set("ottla_broker", "OFF").unwrap();
        assert_eq!(say(), 0);
    });
}

#[test]
fn loggers_are_listed_with_the_level_they_inherit() {
    let levels = LogLevels::new();
    levels
        .replace("warn,ottla_broker=debug,ottla_broker::net::listener=trace")
        .unwrap();
    let rows = levels.rows();
    let level = |name: &str| rows.iter().find(|(row, _)| row == name).unwrap().1;
    assert_eq!(rows[0], ("root".to_owned(), "WARN"));
    assert_eq!(level("ottla_storage::log"), "WARN");
    assert_eq!(level("ottla_broker::net"), "DEBUG");
    assert_eq!(level("ottla_broker::net::listener"), "TRACE");
}

#[test]
fn typing_errors_are_refused_rather_than_silently_accepted() {
    let levels = LogLevels::new();
    assert!(matches!(
        levels.set("root", "loud"),
        Err(LevelError::Level { .. })
    ));
    assert!(matches!(
        levels.set("otla_broker", "INFO"),
        Err(LevelError::Logger { .. })
    ));
    assert!(matches!(
        levels.set("ottla_broker::", "INFO"),
        Err(LevelError::Logger { .. })
    ));
    assert_eq!(levels.unset("root"), Err(LevelError::RootIsNeeded));
    for wrong in [
        "x=y=z",
        "chatty",
        "info,otla_broker=debug",
        "ottla_broker=chatty",
        "info;warn",
    ] {
        assert!(levels.replace(wrong).is_err(), "{wrong}");
    }
    for right in [
        "WARN",
        "info, ottla_broker::net=debug",
        "ottla_broker::net",
        "off,tokio=info",
    ] {
        assert_eq!(levels.replace(right), Ok(()), "{right}");
    }
    assert_eq!(levels.check("ROOT", "fatal"), Ok(()));
    for index in 0..300 {
        let _ = levels.set(&format!("raft::m{index}"), "INFO");
    }
    assert_eq!(
        levels.set("raft::one_more", "INFO"),
        Err(LevelError::TooMany)
    );
}

#[test]
fn format_auto_is_text_on_a_terminal_only() {
    let is_json = |format, is_terminal| LineFormat::of(format, is_terminal, None).json;
    assert!(!is_json(LogFormat::Auto, true) && is_json(LogFormat::Auto, false));
    assert!(is_json(LogFormat::Json, true) && !is_json(LogFormat::Text, false));
}

#[test]
fn a_level_for_a_module_counts_where_it_is_now() {
    let levels = LogLevels::new();
    let level = |logger: &str| {
        let rows = levels.rows();
        rows.into_iter().find(|(name, _)| name == logger).unwrap().1
    };
    levels.set("ottla_broker::partition", "debug").unwrap();
    assert_eq!(level("ottla_replica::partition"), "DEBUG");
    assert_eq!(level("ottla_replica::flusher"), "INFO");
    let shown = levels.targets();
    assert!(shown.would_enable("ottla_replica::partition::state", &tracing::Level::DEBUG));
    levels.set("ottla_replica::partition", "error").unwrap();
    assert_eq!(level("ottla_replica::partition"), "ERROR");
    assert_eq!(level("ottla_broker::partition"), "DEBUG");

    levels.set("ottla_broker::start", "debug").unwrap();
    levels.set("ottla_broker::leading", "trace").unwrap();
    let is_shown = |logger| {
        levels
            .targets()
            .would_enable(logger, &tracing::Level::DEBUG)
    };
    assert!(is_shown("ottla_server::start::ending"));
    assert!(is_shown("ottla_server::tasks::replica_fetchers"));
    assert!(is_shown("ottla_broker::cluster::isr_and_elections"));
    assert!(!is_shown("ottla_server::net"));
    levels.set("ottla_broker::login::logins", "debug").unwrap();
    assert!(is_shown("ottla_broker::security::login::logins"));
    assert!(!is_shown("ottla_broker::security::certificates"));

    // The lines about starting and stopping were never written by `ottla_broker`.
    levels.set("ottla_broker", "debug").unwrap();
    assert!(is_shown("ottla_server::net"));
    assert!(!is_shown("ottla_server::node"));
}
