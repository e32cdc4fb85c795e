//! A subject name with its context: `:.staging:orders-value`, or `orders-value` in the default
//! context. Each context has its own ids.

use std::fmt;
use std::sync::Arc;

use crate::error::{Code, Error, Result};

pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// This context holds no schemas, only the configuration and mode that all other contexts fall back
/// on.
const GLOBAL_CONTEXT: &str = ".__GLOBAL";
const MAX_NAME_BYTES: usize = 4096;

/// A subject. One with an empty name represents its whole context. It is displayed in its shortest
/// form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The context's name, which starts with a dot.
    pub context: Arc<str>,
    pub name: Arc<str>,
}

impl Subject {
    pub fn parse(text: &str) -> Subject {
        let (context, name) = match text.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
            Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
            None => (DEFAULT_CONTEXT, text),
        };
        Subject {
            context: context.into(),
            name: name.into(),
        }
    }

    /// Parses `staging`, `.staging` or `:.staging:` as a whole context.
    pub fn of_context(name: &str) -> Subject {
        let bare = name.trim_matches(':');
        Subject::parse(&format!(":.{}", bare.strip_prefix('.').unwrap_or(bare))).in_same_context("")
    }

    /// Qualifies a name or prefix with this subject's context, unless it already has a context.
    pub fn qualify(&self, text: &str) -> String {
        if text.starts_with(":.") || text.starts_with(":*:") {
            text.to_owned()
        } else {
            format!(":{}:{text}", self.context)
        }
    }

    /// Resolves `text` as it would be in a reference or alias of this subject: in the same context,
    /// unless it has its own.
    pub fn in_same_context(&self, text: &str) -> Subject {
        if text.starts_with(":.") {
            Subject::parse(text)
        } else {
            Subject {
                context: self.context.clone(),
                name: text.into(),
            }
        }
    }

    pub(crate) fn or_default_context(text: Option<&str>) -> Subject {
        Subject::parse(text.unwrap_or_default())
    }

    pub(crate) fn is_context(&self) -> bool {
        self.name.is_empty()
    }

    /// Returns whether this is a top-level scope, which has a configuration and a mode even if none
    /// was set.
    pub(crate) fn is_top(&self) -> bool {
        self.is_context() && matches!(&*self.context, DEFAULT_CONTEXT | GLOBAL_CONTEXT)
    }

    /// Returns the scopes whose settings apply to this subject, most specific first.
    pub(crate) fn scopes(&self) -> [Subject; 3] {
        let global = Subject {
            context: GLOBAL_CONTEXT.into(),
            name: "".into(),
        };
        [self.clone(), self.in_same_context(""), global]
    }

    pub(crate) fn covers(&self, other: &Subject) -> bool {
        let is_around = self.context == other.context || &*self.context == GLOBAL_CONTEXT;
        self == other || self.is_context() && is_around
    }

    pub(crate) fn check_for_settings(&self) -> Result<()> {
        let text = self.to_string();
        if text.len() > MAX_NAME_BYTES {
            Err(invalid(&format!("it has more than {MAX_NAME_BYTES} bytes")))
        } else if text.contains(char::is_control) {
            Err(invalid("it has a control character"))
        } else if matches!(&*self.name, "__GLOBAL" | "__EMPTY" | "*") {
            Err(invalid("that name is reserved"))
        } else if self.name.starts_with(":.") || self.name.starts_with(":*:") {
            Err(invalid("it must be in exactly one context"))
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_for_schemas(&self) -> Result<()> {
        if self.is_context() {
            Err(invalid(
                "it has no name; in a context, write :.context:name",
            ))
        } else if &*self.context == GLOBAL_CONTEXT {
            Err(invalid("the global context holds no schemas"))
        } else {
            self.check_for_settings()
        }
    }
}

fn invalid(why: &str) -> Error {
    Error::new(Code::INVALID_SUBJECT, format!("Invalid subject: {why}"))
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.context {
            DEFAULT_CONTEXT if !self.name.starts_with(":.") => f.write_str(&self.name),
            context => write!(f, ":{context}:{}", self.name),
        }
    }
}
