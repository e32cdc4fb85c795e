//! The two tiers of the test suite. `scripts/test --long` sets `OTTLA_LONG`.

/// The number of seeds, rounds or kills for this run.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    match std::env::var_os("OTTLA_LONG").is_some_and(|value| !value.is_empty()) {
        true => long,
        false => quick,
    }
}
