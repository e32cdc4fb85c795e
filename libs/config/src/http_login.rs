//! When HTTP asks who somebody is: it must be no way round the Kafka listeners.

use super::{Config, HttpListener, ListenerName, tls};

impl Config {
    /// With those of the schema registry, which have the same users and certificates.
    pub fn all_http_listeners(&self) -> impl Iterator<Item = &HttpListener> {
        self.http_listeners.iter().chain(&self.registry_listeners)
    }

    pub fn http_needs_login(&self) -> bool {
        self.has_logins() && !self.http_anonymous
    }

    /// Whether it makes a difference who asks.
    pub fn tells_users_apart(&self) -> bool {
        self.has_logins() || self.rights.has_authorizer
    }

    /// Whether the passwords and tokens of a listener count over HTTP: not if that would get round
    /// the client certificate that the listener requires with them.
    pub fn http_takes_logins_of(&self, listener: &ListenerName) -> bool {
        let https = ListenerName::new(tls::HTTPS);
        !self.tls.requires_certificates(listener)
            || (self.all_http_listeners().all(|one| one.tls)
                && self.tls.requires_certificates(&https))
    }

    fn has_logins(&self) -> bool {
        let mut all = self.listeners.iter();
        all.any(|listener| listener.authenticates(self))
    }
}
