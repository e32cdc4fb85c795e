//! The text that `--version` prints.

use std::sync::LazyLock;

use ottla_controller::version::Level;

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
