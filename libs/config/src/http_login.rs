//! Decides when HTTP requires authentication. HTTP must not be a way to bypass the security of the
//! Kafka listeners.

use super::{Config, HttpListener, ListenerName, tls};

impl Config {
    /// Returns the HTTP listeners together with the schema registry's, which share their users and
    /// certificates.
    pub fn all_http_listeners(&self) -> impl Iterator<Item = &HttpListener> {
        self.http_listeners.iter().chain(&self.registry_listeners)
    }

    pub fn http_needs_login(&self) -> bool {
        self.has_logins() && !self.http_anonymous
    }

    /// Returns true if the caller's identity matters: a listener authenticates clients, or an
    /// authorizer is configured.
    pub fn distinguishes_users(&self) -> bool {
        self.has_logins() || self.rights.has_authorizer
    }

    /// Returns true if HTTP accepts the passwords and tokens of `listener`. It does not if that
    /// would bypass a client certificate that the listener also requires.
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
