//! The commands that change the registry. A command only reads a view, and decides which records to
//! append and what to reply. It is decided again if the log has grown in the meantime.

mod delete;
mod register;
mod settings;

pub use delete::{DeleteContext, DeleteSubject, DeleteVersion};
pub use register::Register;
pub use settings::{DeleteConfig, DeleteMode, SetConfig, SetMode};

use crate::bodies::Mode;
use crate::error::{Code, Error, Result};
use crate::records::{Change, Encoded};
use crate::subject::Subject;
use crate::view::View;

pub trait Command {
    type Reply;

    /// Whether a decision that appends no records may be answered from memory while the leader is
    /// unavailable.
    const MAY_BE_A_LOOKUP: bool = false;

    fn decide(&self, view: &View<'_>) -> Result<Decision<Self::Reply>>;
}

#[derive(Debug)]
pub struct Decision<T> {
    /// The records to append, as one atomic batch.
    pub records: Vec<Encoded>,
    pub reply: T,
}

impl View<'_> {
    fn decision<T>(&self, changes: &[Change], reply: T) -> Decision<T> {
        Decision {
            records: self.index.encode(changes),
            reply,
        }
    }

    fn writable(&self, subject: &Subject) -> Result<Mode> {
        match self.mode_in_force(subject) {
            mode @ (Mode::ReadOnly | Mode::ReadOnlyOverride) => {
                let what = if subject.is_top() {
                    "The registry".to_owned()
                } else {
                    format!("Subject {subject}")
                };
                Err(not_permitted(format!(
                    "{what} is in read-only mode ({mode}); set READWRITE to change it"
                )))
            }
            mode => Ok(mode),
        }
    }
}

fn not_permitted(message: String) -> Error {
    Error::new(Code::NOT_PERMITTED, message)
}
