//! The interface through which a broker searches the archive and the tables for a key.

use ottla_state::key_search::{Report, Search};

pub trait StoreSearch: Send + Sync {
    /// Searches the store of the search's scope, and blocks on it. `is_wanted` cancels the work by
    /// returning false.
    fn search(&self, search: &Search, is_wanted: &dyn Fn() -> bool) -> Result<Report, String>;

    /// Cancels all current and future waits for the stores.
    fn stop(&self);
}
