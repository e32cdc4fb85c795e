//! Finds the settings that Ottla would ignore although they decide who logs in, or under which
//! name. They stop the start, are refused at run time, and degrade health if they are stored.

use ottla_security::sasl::Mechanism;

use crate::keys::LISTENER_PREFIX;
use crate::listeners::parse_protocol_map;
use crate::{Config, ListenerName, SecurityProtocol, broker_key};

const PRINCIPAL_BUILDER: &str = "principal.builder.class";
const CLIENT_AUTH: &str = "ssl.client.auth";
const JAAS: &str = "sasl.jaas.config";

/// The keys that name Java code, with the values for which Ottla behaves as Kafka does.
const JAVA_KEYS: &[(&str, &[&str])] = &[
    (
        PRINCIPAL_BUILDER,
        &["org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"],
    ),
    (
        "ssl.engine.factory.class",
        &[
            "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory",
            "org.apache.kafka.common.security.ssl.CommonNameLoggingSslEngineFactory",
        ],
    ),
    (
        "ssl.trustmanager.algorithm",
        &[
            "PKIX", "SunPKIX", "X509", "X.509", "SunX509", "IbmPKIX", "IbmX509",
        ],
    ),
];

/// The other keys of logins, or their beginnings. Ottla reads them only at startup.
const STARTUP_KEYS: &[&str] = &[
    "connections.max.reauth.ms",
    "ottla.sasl.",
    "sasl.enabled.mechanisms",
    JAAS,
    "sasl.kerberos.principal.to.local.rules",
    "sasl.kerberos.service.name",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.mechanism.",
    "sasl.oauthbearer.allow.unverified.",
    "sasl.oauthbearer.expected.",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.jwt.validator.class",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.server.callback.handler.class",
    CLIENT_AUTH,
    "ssl.principal.mapping.rules",
];

/// A key as it applies to one listener that is in use.
struct Setting<'a> {
    listener: &'a ListenerName,
    protocol: SecurityProtocol,
    mechanism: Option<Mechanism>,
    key: &'a str,
}

/// Returns why the start must stop at the static value `name`, if it must.
pub(crate) fn why_refused(config: &Config, name: &str, value: &str) -> Option<String> {
    settings(config, name).find_map(|setting| {
        if setting.is_foreign_code(value) {
            return Some(format!(
                "Ottla cannot load Java classes, and ignoring this value would change who logs in \
                 on listener {}, or under which name",
                setting.listener
            ));
        }
        // Kafka ignores these spellings too, but the operator relies on the value. Users in a JAAS
        // line that is ignored merely cannot log in, and many files have such a line.
        let proper = setting.proper_name();
        let is_misspelled = name.starts_with(LISTENER_PREFIX) && name != proper;
        (is_misspelled && setting.key != JAAS && setting.differs(config, value))
            .then(|| format!("this spelling has no effect on logins; write {proper}"))
    })
}

impl Config {
    /// Whether the dynamic value would change logins in Kafka, while Ottla does not apply it.
    pub fn ignores_login_setting(&self, name: &str, value: &str) -> bool {
        let is_ignored = |it: Setting<'_>| it.is_foreign_code(value) || it.differs(self, value);
        settings(self, name).any(is_ignored) || self.changes_listener_in_use(name, value)
    }

    /// Whether the value closes an open listener, or gives it another security protocol.
    fn changes_listener_in_use(&self, name: &str, value: &str) -> bool {
        let mut in_use = self.listeners.iter();
        match name {
            "listener.security.protocol.map" => parse_protocol_map(value).is_ok_and(|map| {
                in_use.any(|one| map.get(&one.name).is_some_and(|new| *new != one.protocol))
            }),
            "listeners" => {
                let names = value.split(',').filter_map(|one| one.split_once("://"));
                let names = Vec::from_iter(names.map(|(name, _)| ListenerName::new(name.trim())));
                in_use.any(|one| !names.contains(&one.name))
            }
            _ => false,
        }
    }
}

/// Returns the setting `name` for each listener in use on whose logins it has a bearing.
fn settings<'a>(config: &'a Config, name: &'a str) -> impl Iterator<Item = Setting<'a>> {
    let own = config.listeners.iter().chain(&config.controller_listeners);
    let to_controllers = config.replication.controller_listener.iter();
    let https = config.tls.listeners.keys();
    let https = https.filter(|name| name.as_str() == crate::tls::HTTPS);
    let listeners = (own.map(|one| (&one.name, one.protocol)))
        .chain(to_controllers.map(|(name, protocol)| (name, *protocol)))
        .chain(https.map(|name| (name, SecurityProtocol::SaslSsl)));
    listeners.filter_map(move |(listener, protocol)| {
        let (mechanism, key) = match name.strip_prefix(LISTENER_PREFIX) {
            Some(rest) => split_mechanism(without_word(rest, listener.as_str())?),
            None if !inherits(config, listener, protocol, name) => return None,
            None => (None, name),
        };
        let offer = config.sasl.offer(listener);
        let applies = match key {
            // Without a login and without ACLs, nothing depends on a client's name.
            PRINCIPAL_BUILDER => {
                protocol != SecurityProtocol::Plaintext || config.rights.has_authorizer
            }
            _ if key.starts_with("ssl.") => protocol.has_tls(),
            _ => offer.is_some_and(|offer| mechanism.is_none_or(|one| offer.has(one))),
        };
        applies.then_some(Setting {
            listener,
            protocol,
            mechanism,
            key,
        })
    })
}

/// Whether a listener takes the value of `key` that has no prefix, by Kafka's rules.
fn inherits(
    config: &Config,
    listener: &ListenerName,
    protocol: SecurityProtocol,
    key: &str,
) -> bool {
    let is_never_inherited = key == JAAS || (key == CLIENT_AUTH && protocol.has_sasl());
    !is_never_inherited && config.static_values.get(&listener.key(key)).is_none()
}

/// Removes `word`, in any case, and the dot after it.
fn without_word<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(word.len())?;
    rest.strip_prefix('.')
        .filter(|_| start.eq_ignore_ascii_case(word))
}

fn split_mechanism(text: &str) -> (Option<Mechanism>, &str) {
    let mut all = Mechanism::ALL.into_iter();
    let found = all.find_map(|one| Some((Some(one), without_word(text, one.name())?)));
    found.unwrap_or((None, text))
}

impl Setting<'_> {
    fn is_foreign_code(&self, value: &str) -> bool {
        let value = value.trim();
        JAVA_KEYS.iter().any(|(key, built_in)| {
            let is_built_in = built_in.iter().any(|one| one.eq_ignore_ascii_case(value));
            *key == self.key && !value.is_empty() && !is_built_in
        })
    }

    /// Returns the name under which the file must have this setting.
    fn proper_name(&self) -> String {
        let is_of_listener = self.key.starts_with("ssl.") || self.key == "sasl.enabled.mechanisms";
        match self.mechanism.filter(|_| !is_of_listener) {
            Some(one) => self
                .listener
                .key(&format!("{}.{}", one.name().to_lowercase(), self.key)),
            None => self.listener.key(self.key),
        }
    }

    /// Whether this is a key of logins, and the listener uses another value than `value`.
    fn differs(&self, config: &Config, value: &str) -> bool {
        let is_of_logins = STARTUP_KEYS.iter().any(|start| self.key.starts_with(start));
        let Some(key) = broker_key(self.key).filter(|_| is_of_logins) else {
            return false;
        };
        let inherits = inherits(config, self.listener, self.protocol, self.key);
        let names = [self.proper_name(), self.listener.key(self.key)].into_iter();
        let mut names = names.chain(inherits.then(|| self.key.to_owned()));
        let in_use = names.find_map(|name| config.static_values.text(&name));
        let in_use = in_use.or(key.default).unwrap_or_default();
        key.parse(in_use.trim()).ok() != key.parse(value.trim()).ok()
    }
}
