//! Makes `cargo test -p CRATE` use the third-party crates that the workspace has already compiled.
//!
//! Cargo enables only the features that the selected packages ask for, and compiles a crate again
//! for each set of features. Every crate of the workspace has this one as a dev-dependency, and its
//! manifest asks for all features that any of them needs. A release does not depend on it.
//!
//! If a feature is missing here, the test in `testing/tidy/src/features.rs` names it.
