//! Makes the static library of RocksDB.
//!
//! `ROCKSDB_LIB_DIR` names a folder with a `librocksdb.a` to link instead of compiling one. With
//! `OTTLA_CACHE` the archive is kept there, for every clone and target folder to use.

use std::env;
use std::path::Path;

mod archive;
mod sources;

fn main() {
    for file in ["build", "sources"] {
        println!("cargo::rerun-if-changed={file}");
    }
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let sources = sources::folder(env!("CARGO_PKG_VERSION"));
    println!("cargo::rustc-env=ROCKSDB_SOURCES={}", sources.display());
    let build = archive::settings(&sources);
    let archive = match (env::var_os("ROCKSDB_LIB_DIR"), env::var_os("OTTLA_CACHE")) {
        (Some(folder), _) => Path::new(&folder).join(archive::NAME),
        (None, Some(cache)) => {
            archive::cached(&build, &sources, &Path::new(&cache).join("rocksdb"))
        }
        (None, None) => archive::compile(&build, &sources),
    };
    cc::emit_link_directives(&build, archive);
}
