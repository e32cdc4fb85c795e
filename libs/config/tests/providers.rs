//! Placeholders in a broker's configuration.

#![allow(clippy::disallowed_methods)] // the providers read real files

use std::fs;
use std::path::Path;

use ottla_config::check::report_text;
use ottla_config::load::{Loaded, Sources};

const DECLARED: &str = "config.providers=env,file,secrets,vault
config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
config.providers.env.param.allowlist.pattern=MY_.*
config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
config.providers.secrets.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
config.providers.vault.class=com.example.Vault
";

fn load(text: &str, data: &Path) -> Result<Loaded, String> {
    let variables = [("MY_DATA", data.to_str().unwrap()), ("OTHER", "x")];
    let sources = Sources {
        file: Some(("server.properties".to_owned(), text.into())),
        environment: variables.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        ..Sources::default()
    };
    sources.load().map_err(|error| error.to_string())
}

#[test]
fn the_three_providers_fill_values_of_any_type() {
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path().display();
    fs::write(folder.path().join("node"), "\u{feff}id = 7\r\n").unwrap();
    fs::write(folder.path().join("zone"), "north\n").unwrap();
    let text = format!(
        "{DECLARED}node.id=${{file:{at}/node:id}}\nbroker.rack=eu-${{secrets:{at}:zone}}\n\
         log.dirs=${{env:MY_DATA}}/a,${{env:MY_DATA}}/b\nplugin.key=${{vault:a:b}}"
    );
    let config = load(&text, Path::new("/data")).unwrap().config;
    assert_eq!(config.node_id, 7);
    assert_eq!(config.broker_rack.as_deref(), Some("eu-north"));
    assert_eq!(config.log_dirs, ["/data/a", "/data/b"].map(Path::new));
}

#[test]
fn a_placeholder_that_cannot_be_filled_is_refused_with_its_cause() {
    let key = "delegation.token.secret.key";
    let allowed = "config.providers.file.param.allowed.paths=/etc/ottla\n";
    for (declared, value, cause) in [
        ("", "a${env:MY_DATA}", "add env to config.providers"),
        ("", "${aws:key}", "add aws to config.providers"),
        (DECLARED, "${env:MY_KEY}", "MY_KEY is not set"),
        (DECLARED, "${env:OTHER}", "does not match allowlist.pattern"),
        (DECLARED, "${file:/etc/ottla/absent:key}", "cannot read"),
        (DECLARED, "${file:/etc/ottla/../x:key}", "not within"),
        (
            DECLARED,
            "${vault:a:b}",
            "load the Java class com.example.Vault",
        ),
    ] {
        let text = format!("{declared}{allowed}{key}={value}");
        let error = load(&text, Path::new("/data")).unwrap_err();
        assert!(error.contains(key) && error.contains(cause), "{error}");
    }
    assert!(load(&format!("{key}=pa${{s:s}}word"), Path::new("/data")).is_ok());
}

#[test]
fn data_in_a_folder_with_the_name_of_the_placeholder_stays_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let (literal, meant) = ["${env:MY_DATA}", "real"]
        .map(|name| folder.path().join(name))
        .into();
    let with_data = |dir: &Path| {
        fs::create_dir(dir).unwrap();
        fs::write(dir.join("meta.properties"), "").unwrap();
    };
    let text = format!("{DECLARED}log.dirs={}", literal.display());
    with_data(&literal);
    let loaded = load(&text, Path::new("real")).unwrap();
    assert_eq!(loaded.config.log_dirs, [literal]);
    assert!(format!("{:?}", loaded.notices).contains("stays in use"));
    with_data(&meant);
    let error = load(&text, Path::new("real")).unwrap_err();
    assert!(error.contains("contain broker data"), "{error}");
}

#[test]
fn a_check_says_that_quotes_and_comments_are_part_of_a_value() {
    let text = b"log.dirs=\"/var/lib/kafka\"\nbroker.rack=a # north\nnode.id=1";
    let keys = report_text("server.properties", text).unwrap().keys;
    let remarks = Vec::from_iter(keys.iter().map(|key| key.remarks.len()));
    assert_eq!(remarks, [1, 1, 0]);
}
