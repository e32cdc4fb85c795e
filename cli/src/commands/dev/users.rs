//! The users of `ottla dev --user`. PLAIN has them in the brokers' configuration, and SCRAM in the
//! cluster's metadata.

use std::str::FromStr;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::retry::Backoff;
use ottla_security::Secret;

use super::addresses::Addresses;
use crate::access::Properties;
use crate::arguments::{BOOTSTRAP, client_options};
use crate::fault::Outcome;

pub(super) const PROTOCOL: &str = "SASL_PLAINTEXT";
const SCRAM: [&str; 2] = ["SCRAM-SHA-256", "SCRAM-SHA-512"];
/// The fewest iterations that Kafka accepts.
const ITERATIONS: u32 = 4096;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(super) struct User {
    name: String,
    password: String,
}

impl FromStr for User {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<User, Self::Err> {
        let parts = text
            .split_once(':')
            .filter(|(_, password)| !password.is_empty());
        let (name, password) = parts.ok_or("a user needs a name, a colon and a password")?;
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        if name.is_empty() || !name.chars().all(is_allowed) {
            return Err("a name consists of letters, digits, dots, dashes and underscores");
        }
        if password.trim() != password || password.contains(char::is_control) {
            return Err("a password has no control characters, and no spaces at its ends");
        }
        Ok(User {
            name: name.to_owned(),
            password: password.to_owned(),
        })
    }
}

impl User {
    /// Returns the user with a word in place of the password, for an example.
    pub(super) fn without_password(&self) -> User {
        User {
            name: self.name.clone(),
            password: "PASSWORD".to_owned(),
        }
    }

    /// Returns the flags with which a command logs in as this user.
    pub(super) fn flags(&self) -> Vec<String> {
        let properties = self.properties("PLAIN").into_iter();
        properties
            .map(|(key, value)| format!("-X{key}={value}"))
            .collect()
    }

    fn properties(&self, mechanism: &str) -> Properties {
        let pairs = [
            ("security.protocol", PROTOCOL),
            ("sasl.mechanism", mechanism),
            ("sasl.username", &self.name),
            ("sasl.password", &self.password),
        ];
        Properties::from_iter(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())))
    }

    fn connect(&self, address: &str, mechanism: &str) -> Outcome<Cluster> {
        let mut properties = self.properties(mechanism);
        properties.insert(BOOTSTRAP.to_owned(), address.to_owned());
        Ok(Cluster::connect(client_options(&properties, TIMEOUT)?)?)
    }
}

/// Returns the broker keys for these users.
pub(super) fn keys(users: &[User]) -> Vec<String> {
    let Some(first) = users.first() else {
        return Vec::new();
    };
    let option = |user: &User| {
        let password = user.password.replace('\\', r"\\").replace('"', r#"\""#);
        format!(r#" user_{}="{password}""#, user.name)
    };
    let options = String::from_iter(users.iter().map(option));
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    vec![
        format!("sasl.enabled.mechanisms=PLAIN,{}", SCRAM.join(",")),
        format!("listener.name.sasl_plaintext.plain.sasl.jaas.config={module} required{options};"),
        // This matters with an authorizer. The brokers reach each other without a login.
        format!("super.users=User:ANONYMOUS;User:{}", first.name),
    ]
}

/// Stores the users for SCRAM, and waits until every broker accepts them.
pub(super) fn store(users: &[User], addresses: &Addresses) -> Outcome {
    let (Some(first), Some(last)) = (users.first(), users.last()) else {
        return Ok(());
    };
    let mut cluster = first.connect(&addresses.bootstrap, "PLAIN")?;
    for user in users {
        let password = Secret::new(user.password.as_bytes());
        ottla_admin::users::create(&mut cluster, &user.name, &password, ITERATIONS, true)?;
    }
    let mut backoff = Backoff::within(TIMEOUT);
    for broker in &addresses.brokers {
        for mechanism in SCRAM {
            while let Err(fault) = last.connect(&broker.address, mechanism) {
                if !backoff.wait() {
                    return Err(fault);
                }
            }
        }
    }
    Ok(())
}
