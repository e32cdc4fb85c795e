//! Locates RocksDB's sources, which are bundled in the original librocksdb-sys crate.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Returns the folder of the original crate. Cargo locates it, downloading it if necessary, because
/// cargo handles mirrors, vendoring and checksums.
pub(crate) fn folder(version: &str) -> PathBuf {
    let output = Command::new(env::var_os("CARGO").expect("cargo sets CARGO"))
        .args(["metadata", "--format-version=1", "--locked"])
        .current_dir("sources")
        // These wrappers, such as clippy, apply only to the crate being built.
        .env_remove("RUSTC_WRAPPER")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo can start itself");
    assert!(
        output.status.success(),
        "cargo cannot get the sources of RocksDB, which are in librocksdb-sys {version}"
    );
    let text = String::from_utf8_lossy(&output.stdout);
    let manifests = text.split("\"manifest_path\":\"").skip(1);
    manifests
        .filter_map(|rest| Some(PathBuf::from(rest.split('"').next()?).parent()?.to_owned()))
        .find(|folder| folder.join("rocksdb_lib_sources.txt").exists())
        .unwrap_or_else(|| panic!("librocksdb-sys {version} has no list of RocksDB's sources"))
}
