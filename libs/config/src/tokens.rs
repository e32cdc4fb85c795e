//! The delegation token settings.

use ottla_security::Secret;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenConfig {
    /// `None`: tokens are neither issued nor accepted.
    pub secret_key: Option<Secret>,
    pub expiry_time_ms: i64,
    pub max_lifetime_ms: i64,
    /// A token that has been expired for this long counts as removed.
    pub expiry_check_interval_ms: i64,
}
