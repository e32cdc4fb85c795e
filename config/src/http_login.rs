//! When HTTP asks who somebody is: it must be no way round the Kafka listeners.

use super::Config;

impl Config {
    pub fn http_needs_login(&self) -> bool {
        self.has_logins() && !self.http_anonymous
    }

    /// Whether it makes a difference who asks.
    pub fn tells_users_apart(&self) -> bool {
        self.has_logins() || self.rights.has_authorizer
    }

    fn has_logins(&self) -> bool {
        let mut all = self.listeners.iter();
        all.any(|listener| listener.authenticates(self))
    }
}
