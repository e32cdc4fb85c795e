//! Tells the crate how it is optimised: counts of instructions compare only between like builds.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("cargo sets it for build scripts");
    println!("cargo::rustc-env=OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
