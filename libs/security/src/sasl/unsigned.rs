//! Kafka's unsigned bearer tokens, which test set-ups use. Anybody can write one for any user.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value, json};

use super::login::JAAS;
use super::{SettingError, User, Why};
use crate::Secret;
use crate::jaas::Module;

fn option<'a>(module: &'a Module, name: &str) -> Option<&'a str> {
    let value = module.options.get(name).map(|value| value.trim());
    value.filter(|value| !value.is_empty())
}

fn number(module: &Module, name: &str, default: u32) -> Result<i64, SettingError> {
    let number = option(module, name).map_or(Ok(default), str::parse);
    let refused = |_| SettingError::new(JAAS, format!("{name} must be a whole number"));
    number.map(i64::from).map_err(refused)
}

/// A listener's requirements, from the `unsecuredValidator` options of its login module.
#[derive(Clone, Debug)]
pub struct UnsignedRules {
    principal_claim: String,
    scope_claim: String,
    required_scopes: Vec<String>,
    skew_ms: i64,
}

impl UnsignedRules {
    pub fn new(module: &Module) -> Result<UnsignedRules, SettingError> {
        let text = |name, default| option(module, name).unwrap_or(default);
        let scopes = text("unsecuredValidatorRequiredScope", "").split_whitespace();
        Ok(UnsignedRules {
            principal_claim: text("unsecuredValidatorPrincipalClaimName", "sub").to_owned(),
            scope_claim: text("unsecuredValidatorScopeClaimName", "scope").to_owned(),
            required_scopes: scopes.map(str::to_owned).collect(),
            skew_ms: number(module, "unsecuredValidatorAllowableClockSkewMs", 0)?,
        })
    }

    pub(super) fn check(&self, token: &str, now_ms: i64) -> Result<User, Why> {
        let claims = claims_of(token).ok_or(Why::Token("is not an unsigned JWT"))?;
        let require = |holds: bool, or| holds.then_some(()).ok_or(Why::Token(or));
        #[allow(clippy::cast_possible_truncation)] // the cast saturates
        let time_ms = |name: &str| claims[name].as_f64().map(|seconds| (seconds * 1e3) as i64);
        let expiry_ms = time_ms("exp").ok_or(Why::Token("has no expiry time (exp claim)"))?;
        let until_ms = expiry_ms.saturating_add(self.skew_ms);
        require(now_ms < until_ms, "has expired")?;
        let is_issued = |at: i64| at <= now_ms + self.skew_ms && at < expiry_ms;
        require(time_ms("iat").is_none_or(is_issued), "is not valid yet")?;
        // As in Kafka, a text is one scope even if it has spaces.
        let scopes = match &claims[&self.scope_claim] {
            Value::Array(several) => several,
            one => std::slice::from_ref(one),
        };
        let scopes = Vec::from_iter(scopes.iter().filter_map(Value::as_str).map(str::trim));
        let is_granted = |scope: &String| scopes.contains(&scope.as_str());
        let has_scopes = self.required_scopes.iter().all(is_granted);
        require(has_scopes, "lacks a required scope")?;
        let name = claims[&self.principal_claim].as_str().unwrap_or_default();
        require(!name.trim().is_empty(), "names no user")?;
        Ok(User {
            until_ms: Some(until_ms),
            ..User::named(name)
        })
    }
}

fn claims_of(token: &str) -> Option<Value> {
    let json = |part: &str| {
        let bytes = URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()?;
        serde_json::from_slice::<Value>(&bytes).ok()
    };
    let (header, claims) = token.strip_suffix('.')?.split_once('.')?;
    (json(header)?["alg"] == "none").then(|| json(claims))?
}

/// The claims of a client's tokens, from the `unsecuredLogin` options of its login module.
#[derive(Clone, Debug)]
pub struct UnsignedClaims {
    claims: Map<String, Value>,
    lifetime_seconds: i64,
}

impl UnsignedClaims {
    /// Returns `None` if the module names no claim.
    pub(super) fn of(module: &Module) -> Result<Option<UnsignedClaims>, SettingError> {
        let mut claims = Map::new();
        for (name, text) in &module.options {
            let claim = name.strip_prefix("unsecuredLogin");
            let (claim, value) = match claim.and_then(|rest| rest.split_once("Claim_")) {
                Some(("String", claim)) => (claim, json!(text)),
                Some(("Number", claim)) => {
                    let refused = |_| SettingError::new(JAAS, format!("{name} must be a number"));
                    (claim, json!(text.trim().parse::<f64>().map_err(refused)?))
                }
                // The first character is the separator.
                Some(("List", claim)) => {
                    let items = text.chars().next().map(|first| text.split(first).skip(1));
                    (claim, json!(Vec::from_iter(items.into_iter().flatten())))
                }
                _ => continue,
            };
            claims.insert(claim.to_owned(), value);
        }
        let lifetime_seconds = number(module, "unsecuredLoginLifetimeSeconds", 3600)?;
        Ok((!claims.is_empty()).then_some(UnsignedClaims {
            claims,
            lifetime_seconds,
        }))
    }

    pub fn token(&self, now_ms: i64) -> Secret {
        let mut claims = self.claims.clone();
        // The time is rounded down, so that it is not in the future of a broker's clock.
        let now = now_ms / 1000;
        claims.insert("iat".to_owned(), json!(now - 1));
        claims.insert("exp".to_owned(), json!(now + self.lifetime_seconds));
        let part = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
        let header = part(json!({"alg": "none"}));
        Secret::new(format!("{header}.{}.", part(claims.into())))
    }
}
