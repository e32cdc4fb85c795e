//! The two tiers of the test suite. `scripts/test --long` sets `OTTLA_LONG`.
//!
//! A test in a module named `long` runs only in the long tier: the default profile of
//! `.config/nextest.toml` leaves it out, and counts it as skipped.

/// Returns `long` if the long test tier is selected, and `quick` otherwise. Used for numbers of
/// seeds, rounds or kills.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    match std::env::var_os("OTTLA_LONG").is_some_and(|value| !value.is_empty()) {
        true => long,
        false => quick,
    }
}
