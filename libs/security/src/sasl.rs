//! SASL authentication. Both sides are state machines that take a message and return a message:
//! [`Attempt`] is the client side and [`Exchange`] the server side. Channel binding is not
//! supported. SASLprep is not applied, as in Kafka.

mod attempt;
mod bearer;
mod exchange;
mod jwks;
mod kerberos;
mod login;
mod scram;
mod short_names;
mod unsigned;
mod users;

pub use attempt::{Attempt, ClientAuthError};
pub use bearer::{BearerRules, Place};
pub use exchange::{Exchange, Refusal, Step, User, Why};
pub use jwks::{KeySet, NoKeys, Unusable};
pub use kerberos::{KerberosLogin, KerberosServer};
pub use login::{KeptToken, Login, Lookup, SettingError, TokenSigner, TokenSource, check_classes};
pub use short_names::ShortNames;
pub use unsigned::{UnsignedClaims, UnsignedRules};
pub use users::{Known, Offer, TokenCredentials};

use crate::credential::ScramMechanism;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    Plain,
    Scram(ScramMechanism),
    OauthBearer,
    Gssapi,
}

impl Mechanism {
    pub const ALL: [Mechanism; 5] = [
        Mechanism::Plain,
        Mechanism::Scram(ScramMechanism::Sha256),
        Mechanism::Scram(ScramMechanism::Sha512),
        Mechanism::OauthBearer,
        Mechanism::Gssapi,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(scram) => scram.name(),
            Mechanism::OauthBearer => "OAUTHBEARER",
            Mechanism::Gssapi => "GSSAPI",
        }
    }

    pub fn named(name: &str) -> Option<Mechanism> {
        let mut all = Mechanism::ALL.into_iter();
        all.find(|one| one.name().eq_ignore_ascii_case(name))
    }

    /// Parses the mechanism `name`, which is the value of the setting `key`.
    pub fn of_setting(key: &str, name: &str) -> Result<Mechanism, SettingError> {
        Mechanism::named(name.trim()).ok_or_else(|| {
            let served = Mechanism::ALL.map(Mechanism::name).join(", ");
            SettingError::new(
                key,
                format!("'{name}' is not a supported mechanism; choose from {served}"),
            )
        })
    }

    /// Returns the name of the mechanism's JAAS login module class.
    pub fn login_module(self) -> &'static str {
        match self {
            Mechanism::Plain => "PlainLoginModule",
            Mechanism::Scram(_) => "ScramLoginModule",
            Mechanism::OauthBearer => "OAuthBearerLoginModule",
            Mechanism::Gssapi => "Krb5LoginModule",
        }
    }
}
