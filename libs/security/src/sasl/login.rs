//! A client's SASL credentials, read from Java or librdkafka properties.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use super::{KerberosLogin, Mechanism, Place, UnsignedClaims};
use crate::Secret;
use crate::jaas::{self, Module};

pub(super) const JAAS: &str = "sasl.jaas.config";

/// Kafka's standard classes whose functionality is built in, by the key that may name them.
const CLASSES: &[(&str, &[&str])] = &[
    ("principal.builder.class", &["DefaultKafkaPrincipalBuilder"]),
    (
        "sasl.server.callback.handler.class",
        &[
            "PlainServerCallbackHandler",
            "ScramServerCallbackHandler",
            "OAuthBearerValidatorCallbackHandler",
            "OAuthBearerUnsecuredValidatorCallbackHandler",
            "SaslServerCallbackHandler",
        ],
    ),
    (
        "sasl.client.callback.handler.class",
        &[
            "SaslClientCallbackHandler",
            "OAuthBearerSaslClientCallbackHandler",
            "KerberosClientCallbackHandler",
        ],
    ),
    (
        "sasl.login.callback.handler.class",
        &[
            "OAuthBearerLoginCallbackHandler",
            "OAuthBearerUnsecuredLoginCallbackHandler",
        ],
    ),
    (
        "sasl.login.class",
        &[
            "DefaultLogin",
            "OAuthBearerRefreshingLogin",
            "KerberosLogin",
        ],
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &[
            "DefaultJwtValidator",
            "BrokerJwtValidator",
            "ClientJwtValidator",
        ],
    ),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &[
            "DefaultJwtRetriever",
            "ClientCredentialsJwtRetriever",
            "FileJwtRetriever",
        ],
    ),
];

/// Looks up the value of a configuration key.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct SettingError {
    pub key: String,
    pub why: String,
}

impl SettingError {
    pub fn new(key: &str, why: impl Into<String>) -> SettingError {
        SettingError {
            key: key.to_owned(),
            why: why.into(),
        }
    }
}

/// Rejects custom Java classes. Ignoring a class that checks credentials would admit the users that
/// it is meant to reject.
pub fn check_classes(get: Lookup<'_>) -> Result<(), SettingError> {
    for (key, built_in) in CLASSES {
        let class = get(key).unwrap_or_default();
        let class = class.trim();
        let is_known =
            class.starts_with("org.apache.kafka.") && built_in.contains(&jaas::simple_name(class));
        if !class.is_empty() && !is_known {
            let why = format!(
                "Ottla cannot load the Java class {class}; remove the key to log in without the \
                 class"
            );
            return Err(SettingError::new(key, why));
        }
    }
    Ok(())
}

/// Where a client gets its bearer tokens.
#[derive(Debug)]
pub struct TokenSource {
    pub place: Place,
    pub scope: Option<String>,
    /// The cached token, which all connections share.
    pub kept: Mutex<Option<KeptToken>>,
}

#[derive(Clone, Debug)]
pub struct KeptToken {
    pub token: Secret,
    pub renew_at: Instant,
    /// Until then the token is still used if its renewal fails.
    pub usable_until: Instant,
}

/// Creates a bearer token for each login, without an identity provider.
pub trait TokenSigner: std::fmt::Debug + Send + Sync {
    /// The error is a message for the user.
    fn token(&self) -> Result<Secret, String>;
}

#[derive(Clone, Debug)]
pub struct Login {
    pub mechanism: Mechanism,
    /// The user name. With a token source, `user` and `secret` are the client id and secret at the
    /// identity provider.
    pub user: String,
    pub secret: Secret,
    /// `user` and `secret` are the id and HMAC of a delegation token.
    pub by_token: bool,
    pub source: Option<Arc<TokenSource>>,
    pub signer: Option<Arc<dyn TokenSigner>>,
    pub unsigned: Option<UnsignedClaims>,
    pub kerberos: Option<KerberosLogin>,
    /// The SASL extensions that are sent with a bearer token (KIP-342).
    pub extensions: BTreeMap<String, String>,
}

impl Login {
    pub fn new(mechanism: Mechanism, user: impl Into<String>, secret: Secret) -> Login {
        Login {
            mechanism,
            user: user.into(),
            secret,
            by_token: false,
            source: None,
            signer: None,
            unsigned: None,
            kerberos: None,
            extensions: BTreeMap::new(),
        }
    }

    /// Whether the login uses tickets or tokens, so that a later attempt can have new ones.
    pub fn is_renewable(&self) -> bool {
        self.kerberos.is_some() || self.source.is_some() || self.signer.is_some()
    }

    /// Records that a server has refused this login, so that its ticket or token is replaced.
    pub fn note_refusal(&self) {
        if let Some(mut kept) = self
            .source
            .as_ref()
            .and_then(|source| source.kept.lock().ok())
        {
            *kept = None;
        }
        if let Some(kerberos) = &self.kerberos {
            kerberos.note_refusal();
        }
    }

    pub fn from_properties(get: Lookup<'_>) -> Result<Login, SettingError> {
        let key = "sasl.mechanism";
        let name = get(key).or_else(|| get("sasl.mechanisms"));
        let mechanism = Mechanism::of_setting(key, name.as_deref().unwrap_or("GSSAPI"))?;
        check_classes(get)?;
        let module = get(JAAS).map(|line| jaas::line(&line)).transpose();
        let module = module.map_err(|error| SettingError::new(JAAS, error.to_string()))?;
        Login::of(mechanism, &module.unwrap_or_default(), get)
    }

    /// Builds the credentials. Configuration keys take precedence over the login module's options.
    pub fn of(
        mechanism: Mechanism,
        module: &Module,
        get: Lookup<'_>,
    ) -> Result<Login, SettingError> {
        let find = |keys: &[&str], option: &str| {
            let value = keys.iter().find_map(|key| get(key));
            let value = value.or_else(|| module.options.get(option).cloned());
            value.filter(|value| !value.is_empty()).ok_or_else(|| {
                let name = mechanism.name();
                SettingError::new(
                    JAAS,
                    format!("needs {option}=\"...\" to log in with {name}"),
                )
            })
        };
        let without_password = Login::new(mechanism, "", Secret::default());
        if mechanism == Mechanism::Gssapi {
            // Without this check, a forgotten `sasl.mechanism` would log in as another user.
            let is_other = !module.class.is_empty() && module.class != mechanism.login_module();
            if is_other || (module.class.is_empty() && get("sasl.username").is_some()) {
                let why = "is GSSAPI, also by default, but the credentials are not for Kerberos; \
                     choose PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER";
                return Err(SettingError::new("sasl.mechanism", why));
            }
            return Ok(Login {
                kerberos: Some(KerberosLogin::new(module, get)),
                ..without_password
            });
        }
        if mechanism != Mechanism::OauthBearer {
            let user = find(&["sasl.username"], "username")?;
            let secret = Secret::new(find(&["sasl.password"], "password")?);
            let by_token = find(&[], "tokenauth").is_ok_and(|is| is.eq_ignore_ascii_case("true"));
            return Ok(Login {
                by_token,
                ..Login::new(mechanism, user, secret)
            });
        }
        let key = "sasl.oauthbearer.token.endpoint.url";
        if get(key).is_none()
            && let Some(claims) = UnsignedClaims::of(module)?
        {
            return Ok(Login {
                unsigned: Some(claims),
                extensions: extensions(module, get)?,
                ..without_password
            });
        }
        let place = Place::of_setting(key, &get(key).unwrap_or_default())?;
        let of_client = |what: &str, option: &str| {
            let java = format!("sasl.oauthbearer.client.credentials.client.{what}");
            find(&[&java, &format!("sasl.oauthbearer.client.{what}")], option)
        };
        let (id, secret) = match place {
            Place::File(_) => (String::new(), String::new()),
            Place::Url(_) => (
                of_client("id", "clientId")?,
                of_client("secret", "clientSecret")?,
            ),
        };
        let scope = find(&["sasl.oauthbearer.scope"], "scope").ok();
        let source = Some(Arc::new(TokenSource {
            place,
            scope,
            kept: Mutex::default(),
        }));
        Ok(Login {
            source,
            extensions: extensions(module, get)?,
            ..Login::new(mechanism, id, Secret::new(secret))
        })
    }
}

/// Reads Java's `extension_NAME` options and librdkafka's list, which takes precedence.
fn extensions(module: &Module, get: Lookup<'_>) -> Result<BTreeMap<String, String>, SettingError> {
    const LIST: &str = "sasl.oauthbearer.extensions";
    let options = module.options.iter();
    let of_java = options.filter_map(|(name, value)| {
        let mut prefixes = ["extension_", "unsecuredLoginExtension_"].into_iter();
        let name = prefixes.find_map(|prefix| name.strip_prefix(prefix))?;
        Some((JAAS, (name, &**value)))
    });
    let list = get(LIST).unwrap_or_default();
    let pairs = list.split(',').filter(|pair| !pair.trim().is_empty());
    let listed = pairs.map(|pair| (LIST, pair.split_once('=').unwrap_or((pair, ""))));
    let checked = of_java.chain(listed).map(|(key, (name, value))| {
        let (name, value) = (name.trim(), value.trim());
        // These are the rules of RFC 7628. Other characters could add fields to the message.
        let is_text = |byte: u8| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte);
        let why = if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            "must have a name of letters only"
        } else if name == "auth" {
            "has the name that is reserved for the token"
        } else if value.is_empty() || !value.bytes().all(is_text) {
            "needs a value of printable ASCII characters"
        } else {
            return Ok((name.to_owned(), value.to_owned()));
        };
        Err(SettingError::new(
            key,
            format!("the extension {name:?} {why}"),
        ))
    });
    checked.collect()
}
