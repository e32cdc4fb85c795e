//! The texts that describe this build.

use std::sync::LazyLock;

use ottla_controller::version::Level;

/// Returns the notice for a build that nobody should measure or run in production.
pub(crate) fn slow_build() -> Option<&'static str> {
    cfg!(debug_assertions)
        .then_some("this is a slow build for development; scripts/build makes the release")
}

/// Returns the version, the commit and the highest feature level of this binary.
pub(crate) fn long() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let version = env!("CARGO_PKG_VERSION");
        let commit = env!("OTTLA_COMMIT");
        let level = Level::NEWEST.0;
        format!("{version} (commit {commit}, feature level {level})")
    });
    &TEXT
}
