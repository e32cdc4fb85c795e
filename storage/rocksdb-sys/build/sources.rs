//! Where the sources of RocksDB lie: bundled in the original crate librocksdb-sys.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The folder of the original crate. Cargo finds it, after downloading it if need be, because cargo
/// knows about mirrors, vendored folders and checksums.
pub(crate) fn folder(version: &str) -> PathBuf {
    let output = Command::new(env::var_os("CARGO").expect("cargo sets CARGO"))
        .args(["metadata", "--format-version=1", "--locked"])
        .current_dir("sources")
        // These are for the crate that is being built, clippy's among them.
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
