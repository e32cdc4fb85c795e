//! Tests of realistic configurations. Each data file in `libs/config/tests/data/files` has the
//! input and, below `---- result`, the expected output. `UPDATE=1 cargo test -p ottla-config --test
//! it files::` rewrites the results.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use ottla_config::check;
use ottla_config::load::{LoadError, Loaded, Sources};

/// The sections of a data file, by title.
struct Case {
    path: PathBuf,
    text: String,
}

const RESULT: &str = "---- result\n";

impl Case {
    fn section(&self, title: &str) -> Option<String> {
        let head = format!("---- {title}");
        let mut inside = false;
        let mut found = None::<String>;
        for line in self.text.lines() {
            if let Some(rest) = line.strip_prefix("---- ") {
                inside = rest == title || line.starts_with(&format!("{head} "));
                if inside {
                    found.get_or_insert_default();
                }
            } else if let (true, Some(text)) = (inside, found.as_mut()) {
                let _ = writeln!(text, "{line}");
            }
        }
        found
    }

    fn pairs(&self, title: &str) -> Vec<(String, String)> {
        let split = |line: &str| {
            line.split_once('=')
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
        };
        self.section(title)
            .unwrap_or_default()
            .lines()
            .filter_map(split)
            .collect()
    }

    fn sources(&self) -> Sources {
        let overrides = self.section("override").unwrap_or_default();
        Sources {
            defaults: self.pairs("defaults"),
            file: self
                .section("file")
                .map(|text| ("server.properties".to_owned(), text.into_bytes())),
            environment: self.pairs("environment"),
            overrides: overrides.lines().map(str::to_owned).collect(),
            insecure: self.section("insecure").is_some(),
            hostname: Some("this-host".to_owned()),
        }
    }

    fn result(&self) -> String {
        let mut out = String::new();
        match self.sources().load() {
            Ok(loaded) => show_loaded(&mut out, &loaded),
            Err(error) => show_error(&mut out, &error),
        }
        if self.section("check").is_some() {
            let text = self.section("file").unwrap_or_default();
            out.push_str("config check:\n");
            match check::report_text("server.properties", text.as_bytes()) {
                Ok(report) => {
                    let _ = writeln!(out, "{report}valid: {}", report.is_valid());
                }
                Err(error) => show_error(&mut out, &error),
            }
        }
        out
    }
}

fn show_loaded(out: &mut String, loaded: &Loaded) {
    let config = &loaded.config;
    let _ = writeln!(
        out,
        "node {} of cluster {:?}",
        config.node_id, config.cluster_id
    );
    for (bound, advertised) in config.listeners.iter().zip(&config.advertised_listeners) {
        let _ = writeln!(out, "listens on {bound}, advertises {advertised}");
    }
    for listener in &config.controller_listeners {
        let _ = writeln!(out, "controller listener {listener}");
    }
    for listener in &config.http_listeners {
        let _ = writeln!(out, "serves {listener}");
    }
    let _ = writeln!(out, "data in {:?}", config.log_dirs);
    for (key, value) in config.static_values.iter() {
        let _ = writeln!(out, "{key} = {} ({})", value.text, value.origin);
    }
    for notice in &loaded.notices {
        let kind = if notice.is_warning() {
            "warning"
        } else {
            "note"
        };
        let _ = writeln!(out, "{kind}: {notice}");
    }
}

fn show_error(out: &mut String, error: &LoadError) {
    for line in error.to_string().lines() {
        let _ = writeln!(out, "error: {line}");
    }
}

fn cases() -> Vec<Case> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/files");
    let mut paths: Vec<PathBuf> = fs::read_dir(dir)
        .expect("the data directory")
        .map(|entry| entry.expect("a directory entry").path())
        .collect();
    paths.sort();
    paths
        .into_iter()
        .map(|path| Case {
            text: fs::read_to_string(&path).expect("a text file"),
            path,
        })
        .collect()
}

#[test]
fn every_configuration_means_what_its_data_file_says() {
    let mut failures = String::new();
    let cases = cases();
    assert!(cases.len() >= 10, "only {} cases", cases.len());
    for case in &cases {
        let (input, expected) = case.text.split_once(RESULT).unwrap_or((&case.text, ""));
        let result = case.result();
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&case.path, format!("{input}{RESULT}{result}")).expect("a writable tree");
        } else if result != expected {
            let _ = writeln!(
                failures,
                "{}\nis\n{result}not\n{expected}",
                case.path.display()
            );
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// A misread file would start the broker with defaults, in an empty data directory.
#[test]
fn a_file_means_the_same_however_an_editor_saved_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("server.properties");
    let text = "# Jörg\nnode.id=7\nlog.dirs=/data/f\u{fc}r \u{1f4e6}\n";
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
    let marked = format!("\u{feff}{text}");
    let latin1 = "node.id=7\nlog.dirs=/data/f\u{fc}r \\ud83d\\udce6";
    let ways: [Vec<u8>; 7] = [
        text.into(),
        marked.clone().into(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        text.replace('\n', "\r\n").into(),
        text.replace('\n', "\r").into(),
        latin1.chars().map(|letter| letter as u8).collect(),
    ];
    for way in ways {
        fs::write(&path, &way).expect("written");
        let loaded = Sources::from_system(Some(&path), &[]).and_then(Sources::load);
        let config = loaded.expect("a valid file").config;
        assert_eq!(config.node_id, 7, "{way:?}");
        assert_eq!(
            config.log_dirs,
            [Path::new("/data/f\u{fc}r \u{1f4e6}")],
            "{way:?}"
        );
    }
}

#[test]
fn a_report_on_a_file_shows_no_secret_however_it_is_spelt() {
    let secrets = [
        "ssl.key.password",
        "listener.name.a.ssl.key.password",
        "ssl.keystore.pasword",
        "zookeeper.ssl.keystore.password",
        "my.plugin.token",
        "rsm.config.access",
    ];
    let lines = secrets.map(|key| format!("{key}=s3cret\n")).concat();
    let report = check::report_text("server.properties", lines.as_bytes()).expect("a file");
    assert_eq!(report.keys.len(), secrets.len());
    let shown = report.keys.iter().filter(|key| key.value.is_some());
    let shown: Vec<_> = shown.map(|key| &key.key).collect();
    assert!(shown.is_empty(), "{shown:?}");
    assert!(!report.to_string().contains("s3cret"), "{report}");
}

/// Kafka's config directory has client and tool configurations next to `server.properties`, so one
/// is easily passed by mistake.
#[test]
fn a_file_that_configures_something_else_starts_no_broker() {
    for (text, names) in [
        (
            "bootstrap.servers=a:9092\ngroup.id=test",
            "bootstrap.servers",
        ),
        ("log.dirz=/data", "did you mean log.dir?"),
        ("18:00 INFO the first line of a log", "18 is not one"),
    ] {
        let error = check::report_text("it", text.as_bytes()).expect_err(text);
        assert!(error.to_string().contains(names), "{error}");
    }
    let nothing = check::report_text("it", b"# all as it is\n").expect("a file");
    assert!(nothing.is_valid());
}

#[test]
fn what_is_no_properties_file_is_refused_instead_of_ignored() {
    let foreign: [&[u8]; 8] = [
        br"{\rtf1\ansi{\fonttbl}\f0 log.dirs=/data\",
        b"<!DOCTYPE html>\n<html lang=\"en\">\n<h1>Not found</h1>",
        br#"{ "log.dirs": "/data" }"#,
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03",
        b"n\0o\0d\0e\0",
        b"n\0\0\0o\0\0\0d\0\0\0",
        b"\xff\xfe\0\0n\0\0\0",
        b"\xff\xfen\0\n\0\0\xdc",
    ];
    for text in foreign {
        let error = check::report_text("server.properties", text).expect_err("no properties");
        assert!(error.to_string().contains("save"), "{error}");
        let has_line = error.to_string().starts_with("server.properties:");
        assert_eq!(
            has_line,
            !matches!(error, LoadError::OtherFormat { .. }),
            "{error}"
        );
    }
}

#[test]
fn a_file_is_read_from_disk_and_a_missing_or_foreign_one_is_named() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("server.properties");
    // Latin-1, as Kafka writes it.
    fs::write(&path, b"broker.rack=Z\xfcrich\n").expect("written");
    let loaded = Sources::from_system(Some(&path), &["node.id=4".to_owned()])
        .and_then(Sources::load)
        .expect("a valid file");
    assert_eq!(loaded.config.broker_rack.as_deref(), Some("Zürich"));
    assert_eq!(loaded.config.node_id, 4);

    let missing = dir.path().join("no.properties");
    let error = Sources::from_system(Some(&missing), &[]).expect_err("no such file");
    assert!(error.to_string().contains("no.properties"), "{error}");

    let huge = dir.path().join("huge");
    fs::File::create(&huge)
        .and_then(|file| file.set_len(1 << 30))
        .expect("a sparse file");
    let error = Sources::from_system(Some(&huge), &[]).expect_err("too large");
    assert!(matches!(error, LoadError::TooLarge { .. }), "{error}");

    let yaml = dir.path().join("server.yaml");
    fs::write(&yaml, "node.id: 1\n").expect("written");
    let error = Sources::from_system(Some(&yaml), &[]).and_then(Sources::load);
    assert!(matches!(error, Err(LoadError::OtherFormat { .. })));
}
