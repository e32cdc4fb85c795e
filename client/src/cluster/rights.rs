//! What to tell a user who lacks a right.

use ottla_protocol::error::ErrorCode;

use super::{Access, ClientOptions};
use crate::fault::Fault;
use crate::values::shell_word;

impl ClientOptions {
    /// Names the user, and the right on a topic, a group or a transactional id that it lacks, if
    /// that is what `fault` is about.
    pub fn lacking(&self, fault: Fault, operation: &str, name: &str) -> Fault {
        let (resource, flag) = match fault.code {
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => ("topic", "topic"),
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => ("group", "group"),
            Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED) => {
                ("transactional id", "transactional-id")
            }
            _ => return fault,
        };
        let Access { login, tls, .. } = &self.access;
        let (who, user) = match login {
            Some(login) if login.by_token || login.source.is_some() => {
                ("the token's user".to_owned(), "USER")
            }
            Some(login) => (format!("User:{}", login.user), login.user.as_str()),
            None if tls.is_some() => {
                let who = "the certificate's user (without one, User:ANONYMOUS)";
                (who.to_owned(), "USER")
            }
            None => ("User:ANONYMOUS".to_owned(), "ANONYMOUS"),
        };
        let (word, user, quoted) = (operation.to_lowercase(), shell_word(user), shell_word(name));
        // Not in backquotes: the command line would add this user's own login to it.
        let hint = format!(
            "unless an ACL denies it, an administrator allows it with: \
             ottla acl create {user} {word} --{flag} {quoted}"
        );
        let why = format!("{who} needs {operation} on {resource} \"{name}\"");
        fault.why(why).hint(hint)
    }
}
