//! Fuzzes configuration files, through the broker's loader and the report of `ottla config check`.

use ottla_config::check::report_text;
use ottla_config::load::Sources;

pub(crate) fn run(data: &[u8]) {
    let sources = Sources {
        file: Some(("server.properties".to_owned(), data.to_vec())),
        hostname: Some("this-host".to_owned()),
        ..Sources::default()
    };
    match sources.load() {
        Ok(loaded) => loaded.notices.iter().for_each(|it| drop(it.to_string())),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
    let _ = report_text("server.properties", data).map(|report| report.to_string());
}

/// Returns the `---- file` sections of the configuration tests.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../libs/config/tests/data/files"
    );
    let entries = std::fs::read_dir(folder).expect("the tests of the configuration");
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    let section = |path| {
        let text = std::fs::read_to_string(path).ok()?;
        let (_, file) = text.split_once("---- file\n")?;
        Some(file.split("---- ").next()?.into())
    };
    paths.iter().filter_map(section).collect()
}
