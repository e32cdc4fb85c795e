//! The name of a subject with its context: `:.staging:orders-value`, or `orders-value` in the
//! default context. Each context has ids of its own.

use std::fmt;
use std::sync::Arc;

use crate::error::{Code, Error, Result};

pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// Holds no schemas, only the configuration and the mode that all contexts fall back on.
const GLOBAL_CONTEXT: &str = ".__GLOBAL";
const MAX_NAME_BYTES: usize = 4096;

/// Without a name it stands for its whole context. It is shown in its shortest form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// Begins with a dot.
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

    /// A whole context, from `staging`, `.staging` or `:.staging:`.
    pub fn of_context(name: &str) -> Subject {
        let bare = name.trim_matches(':');
        Subject::parse(&format!(":.{}", bare.strip_prefix('.').unwrap_or(bare))).neighbour("")
    }

    /// A name or a prefix in this one's context, written so. One that has a context keeps it.
    pub fn qualify(&self, text: &str) -> String {
        match text.starts_with(":.") || text.starts_with(":*:") {
            true => text.to_owned(),
            false => format!(":{}:{text}", self.context),
        }
    }

    /// What `text` means in a reference or an alias of this subject.
    pub fn neighbour(&self, text: &str) -> Subject {
        match text.starts_with(":.") {
            true => Subject::parse(text),
            false => Subject {
                context: self.context.clone(),
                name: text.into(),
            },
        }
    }

    pub(crate) fn or_default_context(text: Option<&str>) -> Subject {
        Subject::parse(text.unwrap_or_default())
    }

    pub(crate) fn is_context(&self) -> bool {
        self.name.is_empty()
    }

    /// Whether it has a configuration and a mode even where nobody has set them.
    pub(crate) fn is_top(&self) -> bool {
        self.is_context() && matches!(&*self.context, DEFAULT_CONTEXT | GLOBAL_CONTEXT)
    }

    /// Whose settings hold for it, the nearest first.
    pub(crate) fn scopes(&self) -> [Subject; 3] {
        let global = Subject {
            context: GLOBAL_CONTEXT.into(),
            name: "".into(),
        };
        [self.clone(), self.neighbour(""), global]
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
