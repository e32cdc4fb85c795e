//! The quota windows, which determine how long clients may burst above their quotas. The quotas
//! themselves are stored in the metadata.

use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Windows {
    pub count: u32,
    pub size_seconds: u32,
}

impl Windows {
    pub fn one(self) -> Duration {
        Duration::from_secs(self.size_seconds.into())
    }

    pub fn all(self) -> Duration {
        self.one() * self.count
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaConfig {
    pub clients: Windows,
    pub mutations: Windows,
}
