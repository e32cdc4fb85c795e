//! The users of `ottla dev --user`. PLAIN has them in the brokers' configuration, and SCRAM in the
//! cluster's metadata.

use std::str::FromStr;
use std::time::Duration;

use ottla_client::retry::Backoff;
use ottla_client::users::credentials;
use ottla_security::Secret;

use super::addresses::connect;
use crate::fault::{Exit, Fault, Outcome};

pub(super) const PROTOCOL: &str = "SASL_PLAINTEXT";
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
    /// Returns the flags with which a command logs in as this user, without the password.
    pub(super) fn example_flags(&self) -> String {
        format!(
            " -X security.protocol={PROTOCOL} -X sasl.mechanism=PLAIN -X sasl.username={} \
             -X sasl.password=PASSWORD",
            self.name
        )
    }

    /// Returns the flag with which a command logs in to the registry.
    pub(super) fn registry_flag(&self) -> String {
        format!("-Xbasic.auth.user.info={}:{}", self.name, self.password)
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
        "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512".to_owned(),
        format!("listener.name.sasl_plaintext.plain.sasl.jaas.config={module} required{options};"),
        // This matters with an authorizer. The brokers reach each other without a login.
        format!("super.users=User:ANONYMOUS;User:{}", first.name),
    ]
}

/// Stores the users for SCRAM, and waits until each of these brokers has them.
pub(super) fn store(users: &[User], brokers: &[String]) -> Outcome {
    let Some(first) = brokers.first().filter(|_| !users.is_empty()) else {
        return Ok(());
    };
    let mut cluster = connect(first, TIMEOUT)?;
    for user in users {
        let password = Secret::new(user.password.as_bytes());
        ottla_admin::users::create(&mut cluster, &user.name, &password, ITERATIONS, true)?;
    }
    let expected = credentials(&mut cluster)?.len();
    let mut backoff = Backoff::within(TIMEOUT);
    for broker in brokers {
        let mut cluster = connect(broker, TIMEOUT)?;
        while credentials(&mut cluster)?.len() < expected {
            if !backoff.wait() {
                let what = format!("the broker at {broker} has not received the users in time");
                return Err(Fault::new("E1410", Exit::Failed, what));
            }
        }
    }
    Ok(())
}
