//! Runs libFuzzer on the target named by `OTTLA_FUZZ_TARGET`, after writing its seed inputs to the
//! directory `OTTLA_FUZZ_CORPUS`. `scripts/fuzz` builds this binary with coverage and runs it.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use ottla_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("OTTLA_FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|target| target.name == name);
    target.expect("OTTLA_FUZZ_TARGET names a target")
});

fn prepare() {
    // libfuzzer-sys aborts on every panic, even one that the schema crate is about to catch.
    let abort = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !ottla_schema::is_catching_panics() {
            abort(panic);
        }
    }));
    let corpus = std::env::var_os("OTTLA_FUZZ_CORPUS").map(PathBuf::from);
    let corpus = corpus.expect("OTTLA_FUZZ_CORPUS names a folder");
    for (number, seed) in (TARGET.seeds)().iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed).expect("a writable corpus");
    }
}

libfuzzer_sys::fuzz_target!(init: prepare(), |data: &[u8]| (TARGET.run)(data));
