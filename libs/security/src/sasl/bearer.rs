//! Validates bearer tokens: JWTs that an identity provider has signed with one of its published
//! keys.

use std::fmt;
use std::path::PathBuf;

use serde_json::Value;

use super::{KeySet, SettingError, User, Why};

/// The file or URL from which signing keys or tokens are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    File(PathBuf),
    Url(String),
}

impl Place {
    pub fn of_setting(key: &str, url: &str) -> Result<Place, SettingError> {
        match url.trim().split_once(':') {
            Some(("file", path)) => {
                let path = path.strip_prefix("//").unwrap_or(path);
                Ok(Place::File(path.replace("%20", " ").into()))
            }
            Some(("http" | "https", _)) => Ok(Place::Url(url.trim().to_owned())),
            _ => Err(SettingError::new(
                key,
                "OAUTHBEARER needs an https:, http: or file: URL here",
            )),
        }
    }
}

impl fmt::Display for Place {
    /// Omits the parts of a URL that may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::File(path) => write!(f, "{}", path.display()),
            Place::Url(url) => {
                let url = url.split_once('?').map_or(&**url, |(url, _)| url);
                f.write_str(url.rsplit_once('@').map_or(url, |(_, rest)| rest))
            }
        }
    }
}

/// A listener's requirements for bearer tokens.
#[derive(Clone, Debug)]
pub struct BearerRules {
    pub keys: Place,
    pub refresh_ms: u64,
    /// The accepted audiences. If empty, any audience is accepted.
    pub audiences: Vec<String>,
    pub issuer: Option<String>,
    pub subject_claim: String,
    pub skew_ms: i64,
}

impl BearerRules {
    pub(super) fn check(&self, token: &str, keys: &KeySet, now_ms: i64) -> Result<User, Why> {
        let claims = keys.claims_of(token)?;
        #[allow(clippy::cast_possible_truncation)] // the cast saturates
        let time_ms = |name: &str| claims[name].as_f64().map(|seconds| (seconds * 1e3) as i64);
        let require = |holds: bool, or| holds.then_some(()).ok_or(Why::Token(or));
        let expiry_ms = time_ms("exp").ok_or(Why::Token("has no expiry time (exp claim)"))?;
        let until_ms = expiry_ms.saturating_add(self.skew_ms);
        require(now_ms < until_ms, "has expired")?;
        let has_begun = time_ms("nbf").is_some_and(|from| from <= now_ms + self.skew_ms);
        require(has_begun || claims["nbf"].is_null(), "is not valid yet")?;
        let is_issued = self
            .issuer
            .as_ref()
            .is_none_or(|issuer| claims["iss"] == *issuer);
        require(
            is_issued,
            "has an issuer other than sasl.oauthbearer.expected.issuer",
        )?;
        let named = match &claims["aud"] {
            Value::Array(several) => several,
            one => std::slice::from_ref(one),
        };
        let is_named = |audience: &String| named.iter().any(|one| one == audience);
        let is_meant = self.audiences.is_empty() || self.audiences.iter().any(is_named);
        require(
            is_meant,
            "has no audience that is in sasl.oauthbearer.expected.audience",
        )?;
        let name = claims[&self.subject_claim].as_str().unwrap_or_default();
        // Trim as Java's `trim` does, because ACLs from Kafka contain the name in that form.
        let name = name.trim_matches(|letter| letter <= ' ');
        require(
            !name.trim().is_empty(),
            "lacks the claim that sasl.oauthbearer.sub.claim.name names",
        )?;
        Ok(User {
            until_ms: Some(until_ms),
            ..User::named(name)
        })
    }
}
