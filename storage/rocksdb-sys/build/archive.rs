//! Compiles RocksDB into one static archive, as a unity build.
//!
//! Compiled separately, its 342 files take 25 CPU-minutes, nearly all of it spent parsing the same
//! headers. The build therefore compiles a few files that each `#include` many sources.

use std::env;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use cc::Build;

pub(crate) const NAME: &str = "librocksdb.a";

/// Files that are referenced only by functions that Ottla never calls, and are not compiled. The
/// linker drops those functions, and reports an undefined symbol if one of them is called after
/// all.
const UNUSED: &[&str] = &[
    "db/db_impl/db_impl_debug",
    "db/db_impl/db_impl_follower",
    "db/experimental",
    "db/repair",
    "env/fs_on_demand",
    "table/adaptive/",
    "test_util/",
    "tools/",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump",
    "utilities/cassandra/",
    "utilities/checkpoint/",
    "utilities/convenience/",
    "utilities/copy_engine/",
    "utilities/debug",
    "utilities/env_mirror",
    "utilities/fault_injection",
    "utilities/leveldb_options/",
    "utilities/memory/",
    "utilities/option_change_migration/",
    "utilities/options/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic",
    "utilities/transactions/pessimistic",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];

/// Files that RocksDB's core refers to but that run rarely or never: blobs, traces, other table
/// formats, option parsing, the C functions. They are never optimised.
const COLD: &[&str] = &[
    "cache/compressed",
    "cache/secondary",
    "cache/tiered",
    "db/blob/",
    "db/c.cc",
    "db/convenience.cc",
    "db/db_impl/db_impl_experimental",
    "db/db_impl/db_impl_readonly",
    "db/db_impl/db_impl_secondary",
    "db/db_info_dumper.cc",
    "db/external_sst_file_ingestion_job.cc",
    "db/import_column_family_job.cc",
    "db/malloc_stats.cc",
    "db/transaction_log_impl.cc",
    "db/wide/",
    "env/composite_env",
    "env/emulated",
    "env/env_chroot",
    "env/env_encryption",
    "env/fs_readonly",
    "env/fs_remap",
    "env/mock_env",
    "options/",
    "table/cuckoo/",
    "table/plain/",
    "trace_replay/",
    "utilities/",
];

/// Files whose code runs for every key or byte. A quick build optimises only these.
const INNER_LOOPS: &[&str] = &[
    "db/dbformat.cc",
    "db/memtable.cc",
    "memtable/skiplistrep.cc",
    "table/block_based/block.cc",
    "table/block_based/block_builder.cc",
    "util/coding.cc",
    "util/comparator.cc",
    "util/crc32c.cc",
    "util/hash.cc",
    "util/xxhash.cc",
];

/// The number of files per group, and the group's optimisation level.
const OPTIMISED_GROUPS: (usize, u32) = (20, 2);
const PLAIN_GROUPS: (usize, u32) = (70, 0);

/// Whether the profile compiles this crate with an `opt-level` below 2.
fn is_quick() -> bool {
    matches!(env::var("OPT_LEVEL").as_deref(), Ok("0" | "1"))
}

/// The macros that RocksDB's own build defines for Linux with LZ4. None enables instructions beyond
/// the platform's baseline, because the binary must run on every machine of that platform.
const DEFINED_ON_LINUX: &[&str] = &[
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "LZ4",
    "NDEBUG",
    "OS_LINUX",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_RANGESYNC_PRESENT",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
];

/// The same for macOS, where only `F_FULLFSYNC` makes a write durable.
const DEFINED_ON_MACOS: &[&str] = &[
    "HAVE_ALIGNED_NEW",
    "HAVE_FULLFSYNC",
    "HAVE_UINT128_EXTENSION",
    "LZ4",
    "NDEBUG",
    "OS_MACOSX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_PLATFORM_POSIX",
];

/// Returns the compiler and its flags, except for the optimisation level.
pub(crate) fn settings(sources: &Path) -> Build {
    let mut build = Build::new();
    build.cpp(true).std("c++20").warnings(false).debug(false);
    build.flags(["-w", "-include", "cstdint"]);
    let defined = match env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("macos") => DEFINED_ON_MACOS,
        _ => DEFINED_ON_LINUX,
    };
    for name in defined {
        build.define(name, "1");
    }
    for folder in ["", "rocksdb/include", "rocksdb"] {
        build.include(sources.join(folder));
    }
    build.include(env::var_os("DEP_LZ4_INCLUDE").expect("lz4-sys exports its include directory"));
    if prefers_clang() {
        build.compiler("clang++");
    }
    build
}

/// Whether to use clang, which takes a quarter less time than g++. It is used if no compiler was
/// chosen explicitly and it finds the C++ library headers.
fn prefers_clang() -> bool {
    let chosen = env::vars_os().any(|(name, _)| name.to_string_lossy().contains("CXX"));
    if chosen || env::var("HOST") != env::var("TARGET") {
        return false;
    }
    let mut clang = Build::new();
    clang.cpp(true).compiler("clang++").cargo_warnings(false);
    clang.is_flag_supported("-includecstdint").unwrap_or(false)
}

/// Compiles the archive into `OUT_DIR`.
pub(crate) fn compile(build: &Build, sources: &Path) -> PathBuf {
    let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))
        .expect("the crate lists RocksDB's sources");
    // The crate has a version of this file that needs no git.
    let generated = "util/build_version.cc";
    let is_in = |list: &[&str], file: &str| list.iter().any(|start| file.starts_with(start));
    let (optimised, plain): (Vec<&str>, Vec<&str>) = list
        .split_whitespace()
        .filter(|file| *file != generated && !is_in(UNUSED, file))
        .partition(|file| match is_quick() {
            true => is_in(INNER_LOOPS, file),
            false => !is_in(COLD, file),
        });
    let paths = |files: Vec<&str>| -> Vec<PathBuf> {
        let folder = sources.join("rocksdb");
        files.iter().map(|file| folder.join(file)).collect()
    };
    let (mut optimised, plain) = (paths(optimised), paths(plain));
    optimised.push(sources.join("build_version.cc"));
    // If both groups define a symbol, the linker takes the first, optimised copy.
    let mut objects = groups(build, "optimised", &optimised, OPTIMISED_GROUPS);
    objects.extend(groups(build, "plain", &plain, PLAIN_GROUPS));
    build.create_archive(NAME, objects)
}

fn groups(
    build: &Build,
    name: &str,
    files: &[PathBuf],
    (size, level): (usize, u32),
) -> Vec<PathBuf> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let mut build = build.clone();
    build.opt_level(level);
    for (number, group) in files.chunks(size).enumerate() {
        let include = |file: &PathBuf| format!("#include \"{}\"\n", file.display());
        let unit = out.join(format!("{name}-{number}.cc"));
        fs::write(&unit, group.iter().map(include).collect::<String>())
            .expect("OUT_DIR is writable");
        build.file(unit);
    }
    build.compile_intermediates()
}

/// Returns the archive under `cache`, compiling it if it is missing. Its folder is named after the
/// build's inputs. A concurrent second build waits for the first, since both would only compete for
/// the same cores.
pub(crate) fn cached(build: &Build, sources: &Path, cache: &Path) -> PathBuf {
    let folder = cache.join(key(build));
    let kept = || -> std::io::Result<PathBuf> {
        fs::create_dir_all(&folder)?;
        let lock = File::create(folder.join("lock"))?;
        lock.lock()?;
        let archive = folder.join(NAME);
        if !archive.exists() {
            let unfinished = folder.join("unfinished");
            fs::copy(compile(build, sources), &unfinished)?;
            fs::rename(&unfinished, &archive)?;
        }
        Ok(archive)
    };
    kept().unwrap_or_else(|error| panic!("OTTLA_CACHE: {}: {error}", folder.display()))
}

/// Returns the cache key, made of the crate version, the compiler and its flags.
fn key(build: &Build) -> String {
    let mut build = build.clone();
    let compiler = build.opt_level(0).get_compiler();
    let version = compiler.to_command().arg("--version").output();
    let version = version.expect("the C++ compiler starts").stdout;
    // Leave paths out of the key: they differ between machines and target folders, but their
    // content does not.
    let flags = compiler.args().iter().map(|flag| flag.to_string_lossy());
    let flags = flags
        .filter(|flag| flag.starts_with('-'))
        .collect::<Vec<_>>();
    let mut hasher = DefaultHasher::new();
    (version, flags, is_quick(), UNUSED, COLD, INNER_LOOPS).hash(&mut hasher);
    (OPTIMISED_GROUPS, PLAIN_GROUPS).hash(&mut hasher);
    format!("{}-{:016x}", env!("CARGO_PKG_VERSION"), hasher.finish())
}
