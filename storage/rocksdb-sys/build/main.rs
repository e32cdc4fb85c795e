//! Makes the bindings and the static library of RocksDB.
//!
//! `ROCKSDB_LIB_DIR` names a folder with a `librocksdb.a` to link instead of compiling one. With
//! `OTTLA_CACHE` the archive is kept there, for every clone and target folder to use.

use std::env;
use std::path::{Path, PathBuf};

mod archive;
mod sources;

fn main() {
    for file in ["build", "sources"] {
        println!("cargo::rerun-if-changed={file}");
    }
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let sources = sources::folder(env!("CARGO_PKG_VERSION"));
    bindings(&sources, &out.join("bindings.rs"));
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

/// Generates bindings for RocksDB's C functions in the form that the `rocksdb` crate expects: C
/// types from `libc`, and sizes as `usize`.
fn bindings(sources: &Path, target: &Path) {
    let header = sources.join("rocksdb/include/rocksdb/c.h");
    bindgen::builder()
        .header(header.to_string_lossy())
        .ctypes_prefix("libc")
        .size_t_is_usize(true)
        .derive_debug(false)
        .blocklist_type("max_align_t")
        .generate()
        .expect("libclang reads RocksDB's C header")
        .write_to_file(target)
        .expect("OUT_DIR is writable");
}
