//! The SASL settings: the mechanisms and users of each listener, and this node's own credentials
//! for other nodes. A setting that cannot be honored prevents startup. Without a SASL listener
//! these keys are ignored.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ottla_security::Secret;
use ottla_security::jaas::{self, Module};
use ottla_security::sasl::{
    BearerRules, KerberosServer, Login, Mechanism, Offer, Place, SettingError, ShortNames,
    UnsignedRules, check_classes,
};

use crate::{Config, ListenerName, StaticValues, Value, broker_key, java_options, load, text};

pub(crate) const JAAS_FILE: &str = "ottla.sasl.jaas.file";
const UNSIGNED_TOKENS: &str = "ottla.sasl.allow.unsigned.tokens";
const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const JAAS: &str = "sasl.jaas.config";
const ENABLED: &str = "sasl.enabled.mechanisms";
const INTER_BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";
const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";

#[derive(Clone, Debug, Default)]
pub struct Sasl {
    offers: BTreeMap<ListenerName, Arc<Offer>>,
    pub between_brokers: Option<Login>,
    pub to_controllers: Option<Login>,
    pub failure_delay_ms: u64,
    /// The maximum size of a request before authentication.
    pub receive_bytes_max: u32,
}

impl Sasl {
    /// Returns true if `key` must not be changed at run time. A change would appear to revoke a
    /// password without doing so.
    pub(crate) fn is_fixed(&self, key: &str) -> bool {
        !self.offers.is_empty() && [JAAS, ENABLED, INTER_BROKER_MECHANISM].contains(&key)
    }

    /// Returns the listener's SASL settings, or `None` if it does not use SASL.
    pub fn offer(&self, listener: &ListenerName) -> Option<&Arc<Offer>> {
        self.offers.get(listener)
    }

    /// Returns the listeners on which anybody can log in as any user.
    pub fn with_unsigned_tokens(&self) -> impl Iterator<Item = &ListenerName> {
        let offers = self.offers.iter();
        offers.filter_map(|(name, offer)| offer.unsigned.as_ref().map(|_| name))
    }

    /// Loads the Kerberos library and reads the keytabs, if a listener offers GSSAPI.
    pub fn check_kerberos(&self) -> Result<(), (ListenerName, String)> {
        self.offers.iter().try_for_each(|(name, offer)| {
            let checked = offer
                .kerberos
                .as_deref()
                .map_or(Ok(()), KerberosServer::check);
            checked.map_err(|why| (name.clone(), why))
        })
    }
}

/// Extracts the path of the JAAS file from Kafka's JVM options in `KAFKA_OPTS`.
pub(crate) fn file_in<'a>(variable: &str, options: &'a str) -> Option<&'a str> {
    let path = java_options::property(options, java_options::JAAS_FILE);
    path.filter(|_| variable == java_options::VARIABLE)
}

/// Completes `config.sasl` once the listeners are known.
pub(crate) fn resolve(values: &StaticValues, config: &mut Config) -> Result<(), SettingError> {
    let of = |listener| Keys {
        values,
        listener,
        mechanism: None,
    };
    let listeners = config.listeners.iter().chain(&config.controller_listeners);
    let mut offers = BTreeMap::new();
    for listener in listeners.filter(|listener| listener.protocol.has_sasl()) {
        offers.insert(&listener.name, of(&listener.name).offer()?);
    }
    if let Some(name) = &config.replication.listener
        && let Some(offer) = offers.get_mut(name)
    {
        config.sasl.between_brokers =
            Some(of(name).own_login(INTER_BROKER_MECHANISM, Some(offer))?);
    }
    if let Some((name, protocol)) = &config.replication.controller_listener
        && protocol.has_sasl()
    {
        let offer = offers.get_mut(name);
        config.sasl.to_controllers = Some(of(name).own_login(CONTROLLER_MECHANISM, offer)?);
    }
    let offers = offers.into_iter();
    config.sasl.offers = offers
        .map(|(name, offer)| (name.clone(), Arc::new(offer)))
        .collect();
    Ok(())
}

/// Looks up keys for one listener, and optionally for one of its mechanisms.
#[derive(Clone, Copy)]
struct Keys<'a> {
    values: &'a StaticValues,
    listener: &'a ListenerName,
    mechanism: Option<Mechanism>,
}

impl<'a> Keys<'a> {
    fn with(self, mechanism: Mechanism) -> Keys<'a> {
        Keys {
            mechanism: Some(mechanism),
            ..self
        }
    }

    /// Returns the most specific name under which `key` is set. If it is not set, returns the name
    /// under which it should be set.
    fn name(self, key: &str) -> String {
        let of = |one: Mechanism| format!("{}.{key}", one.name().to_ascii_lowercase());
        let specific = self
            .listener
            .key(&self.mechanism.map_or_else(|| key.to_owned(), of));
        // Kafka's brokers ignore this key under less specific names, so users defined there must
        // not be able to log in here either.
        if key == JAAS {
            return specific;
        }
        let mut names = [specific.clone(), self.listener.key(key), key.to_owned()].into_iter();
        names
            .find(|name| self.values.get(name).is_some())
            .unwrap_or(specific)
    }

    fn text(self, key: &str) -> Option<String> {
        let text = self.values.text(&self.name(key))?.trim();
        (!text.is_empty()).then(|| text.to_owned())
    }

    fn value(self, name: &str) -> Result<Value, SettingError> {
        let key = broker_key(name).expect("only keys of the broker tables are read");
        let text = self.text(name);
        let value = key.parse(text.as_deref().or(key.default).unwrap_or_default());
        value.map_err(|error| self.refuse(name, error.to_string()))
    }

    fn refuse(self, key: &str, why: impl Into<String>) -> SettingError {
        SettingError::new(&self.name(key), why)
    }

    fn mechanisms(self) -> Result<Vec<Mechanism>, SettingError> {
        let named = |name: &String| Mechanism::of_setting(&self.name(ENABLED), name);
        self.value(ENABLED)?.list().iter().map(named).collect()
    }

    fn offer(self) -> Result<Offer, SettingError> {
        let mut offer = Offer::default();
        for mechanism in self.mechanisms()? {
            let keys = self.with(mechanism);
            let module = self.module(mechanism)?;
            match mechanism {
                Mechanism::Plain => offer.plain = keys.plain_users(&module)?,
                Mechanism::OauthBearer if keys.takes_unsigned_tokens()? => {
                    let rules = UnsignedRules::new(&module);
                    offer.unsigned = Some(rules.map_err(|it| keys.refuse(&it.key, it.why))?);
                }
                Mechanism::OauthBearer => offer.bearer = Some(keys.bearer_rules()?),
                Mechanism::Gssapi => offer.kerberos = Some(Arc::new(keys.kerberos(&module)?)),
                Mechanism::Scram(_) => {}
            }
            let session_ms = u64::try_from(keys.value("connections.max.reauth.ms")?.integer());
            offer
                .mechanisms
                .push((mechanism, session_ms.ok().filter(|ms| *ms > 0)));
        }
        Ok(offer)
    }

    /// Returns the login module from `sasl.jaas.config`, or else from the JAAS file, or else a
    /// module without options.
    fn module(self, mechanism: Mechanism) -> Result<Module, SettingError> {
        let keys = self.with(mechanism);
        let class = mechanism.login_module();
        check_classes(&|key| keys.text(key)).map_err(|error| keys.refuse(&error.key, error.why))?;
        let module = match keys.text(JAAS).map(|line| jaas::line(&line)) {
            Some(module) => module.map_err(|error| keys.refuse(JAAS, error.to_string()))?,
            None => match self.section()?.into_iter().find(|one| one.class == class) {
                Some(module) => module,
                None => return Ok(Module::default()),
            },
        };
        if module.class != class {
            return Err(keys.refuse(
                JAAS,
                format!("must name Kafka's {class}: Ottla cannot load other login modules"),
            ));
        }
        // Used literally, the placeholder would be an easily guessed password.
        let is_placeholder = |value: &String| value.starts_with("${") && value.ends_with('}');
        if module.options.values().any(is_placeholder) {
            return Err(keys.refuse(
                JAAS,
                "${...} placeholders are not resolved here; write the value itself",
            ));
        }
        Ok(module)
    }

    fn section(self) -> Result<Vec<Module>, SettingError> {
        let Some(path) = self.text(JAAS_FILE) else {
            return Ok(Vec::new());
        };
        let refuse = |why: String| self.refuse(JAAS_FILE, why);
        let bytes = load::read_file(Path::new(&path)).map_err(|error| refuse(error.to_string()))?;
        let text = text::as_utf8(bytes)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok());
        let text = text.ok_or_else(|| refuse(format!("{path} must be saved as UTF-8")))?;
        let mut sections = jaas::file(&text).map_err(|error| refuse(format!("{path}: {error}")))?;
        let own = format!(
            "{}.KafkaServer",
            self.listener.as_str().to_ascii_lowercase()
        );
        Ok(sections
            .remove(&own)
            .or_else(|| sections.remove("KafkaServer"))
            .unwrap_or_default())
    }

    fn plain_users(self, module: &Module) -> Result<BTreeMap<String, Secret>, SettingError> {
        let users = module.options.iter().filter_map(|(option, password)| {
            Some((
                option.strip_prefix("user_")?.to_owned(),
                Secret::new(password.as_str()),
            ))
        });
        let users: BTreeMap<_, _> = users.collect();
        if users.is_empty() {
            Err(self.refuse(
                JAAS,
                "PLAIN needs users: PlainLoginModule required user_NAME=\"PASSWORD\";",
            ))
        } else {
            Ok(users)
        }
    }

    fn kerberos(self, module: &Module) -> Result<KerberosServer, SettingError> {
        let key = "sasl.kerberos.principal.to.local.rules";
        let names = ShortNames::parse(self.value(key)?.list());
        let names = names.map_err(|why| self.refuse(key, why))?;
        KerberosServer::new(module, names).map_err(|error| self.refuse(&error.key, error.why))
    }

    /// Whether the listener asks for Kafka's unsigned tokens. Fails if they are not allowed.
    fn takes_unsigned_tokens(self) -> Result<bool, SettingError> {
        let handler = "sasl.server.callback.handler.class";
        let is_asked = match self.text(handler) {
            Some(class) => class.ends_with(".OAuthBearerUnsecuredValidatorCallbackHandler"),
            None => self.text(KEYS_URL).is_none(),
        };
        if is_asked && !self.value(UNSIGNED_TOKENS)?.boolean() {
            let key = self.text(handler).map_or(KEYS_URL, |_| handler);
            let why = format!(
                "OAUTHBEARER needs the keys of an identity provider, because anybody can write an \
                 unsigned token; for tests only, set {UNSIGNED_TOKENS}=true"
            );
            return Err(self.refuse(key, why));
        }
        Ok(is_asked)
    }

    fn bearer_rules(self) -> Result<BearerRules, SettingError> {
        let key = |name: &str| format!("sasl.oauthbearer.{name}");
        let url = self.text(KEYS_URL).unwrap_or_default();
        let rules = BearerRules {
            keys: Place::of_setting(&self.name(KEYS_URL), &url)?,
            refresh_ms: self
                .value(&key("jwks.endpoint.refresh.ms"))?
                .integer()
                .unsigned_abs(),
            audiences: self.value(&key("expected.audience"))?.list().to_vec(),
            issuer: self.text(&key("expected.issuer")),
            subject_claim: self
                .text(&key("sub.claim.name"))
                .unwrap_or_else(|| "sub".to_owned()),
            skew_ms: self.value(&key("clock.skew.seconds"))?.integer() * 1000,
        };
        for (claim, is_open) in [
            ("audience", rules.audiences.is_empty()),
            ("issuer", rules.issuer.is_none()),
        ] {
            let waiver = key(&format!("allow.unverified.{claim}"));
            if is_open && !self.value(&waiver)?.boolean() {
                let why =
                    format!("must be set; to accept tokens with any {claim}, set {waiver}=true");
                return Err(self.refuse(&key(&format!("expected.{claim}")), why));
            }
        }
        Ok(rules)
    }

    /// Builds this node's own credentials, for the mechanism that `key` names or else for
    /// GSSAPI or the listener's first. `offer` is this node's server side of the same listener.
    fn own_login(self, key: &str, offer: Option<&mut Offer>) -> Result<Login, SettingError> {
        let mechanism = match self.text(key) {
            Some(name) => Some(Mechanism::of_setting(key, &name)?),
            None => {
                let enabled = self.mechanisms()?.into_iter();
                enabled.min_by_key(|one| *one != Mechanism::Gssapi)
            }
        };
        let mechanism = mechanism.filter(|one| offer.as_ref().is_none_or(|offer| offer.has(*one)));
        let not_enabled =
            || SettingError::new(key, format!("must be one of {}", self.name(ENABLED)));
        let mechanism = mechanism.ok_or_else(not_enabled)?;
        if key == CONTROLLER_MECHANISM && mechanism == Mechanism::OauthBearer {
            return Err(SettingError::new(
                key,
                "controllers support PLAIN, SCRAM and GSSAPI, but not OAUTHBEARER",
            ));
        }
        let keys = self.with(mechanism);
        let login = Login::of(mechanism, &self.module(mechanism)?, &|key| keys.text(key));
        let login = login.map_err(|SettingError { key, why }| {
            keys.refuse(
                &key,
                format!(
                    "{why}: this node also logs in as a client on listener {}",
                    self.listener
                ),
            )
        })?;
        if let Some(offer) = offer {
            offer.admit_own(&login);
        }
        Ok(login)
    }
}
