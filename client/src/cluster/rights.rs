//! Explains authorization errors to the user.

use ottla_protocol::error::ErrorCode;
use ottla_security::sasl::Mechanism;

use super::{Access, ClientOptions};
use crate::error::Error;
use crate::values::shell_word;

impl ClientOptions {
    /// If the error is an authorization failure for a topic, group or transactional id, adds the
    /// user's name and the missing permission to it.
    pub fn lacking(&self, fault: Error, operation: &str, name: &str) -> Error {
        match self.missing_right(fault.code, operation, name) {
            Some((why, hint)) => fault.why(why).hint(hint),
            None => fault,
        }
    }

    /// If `code` is an authorization error, returns an explanation that names the user and the
    /// missing permission, and a hint with the command that grants it.
    pub fn missing_right(
        &self,
        code: Option<ErrorCode>,
        operation: &str,
        name: &str,
    ) -> Option<(String, String)> {
        let (resource, flag) = match code {
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => ("topic", "topic"),
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => ("group", "group"),
            Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED) => {
                ("transactional id", "transactional-id")
            }
            _ => return None,
        };
        let Access {
            login,
            tls,
            speaks_for,
            ..
        } = &self.access;
        let (who, user) = match (speaks_for, login) {
            (Some(user), _) => (user.principal.to_string(), user.principal.name()),
            (None, Some(login)) if login.kerberos.is_some() => {
                ("the Kerberos principal's user".to_owned(), "USER")
            }
            (None, Some(login)) if login.by_token || login.mechanism == Mechanism::OauthBearer => {
                ("the token's user".to_owned(), "USER")
            }
            (None, Some(login)) => (format!("User:{}", login.user), login.user.as_str()),
            (None, None) if tls.is_some() => {
                let who = "the certificate's user (without one, User:ANONYMOUS)";
                (who.to_owned(), "USER")
            }
            (None, None) => ("User:ANONYMOUS".to_owned(), "ANONYMOUS"),
        };
        let word = operation.to_lowercase();
        let user = shell_word(user);
        let quoted = shell_word(name);
        // No backticks around the command, or the command line would add this user's own
        // credentials to it.
        let hint = format!(
            "unless an ACL denies it, an administrator can grant it with: ottla acl create {user} \
             {word} --{flag} {quoted}"
        );
        let why = format!("{who} needs {operation} on {resource} \"{name}\"");
        Some((why, hint))
    }
}
