//! The errors of Kerberos, classified by what a user can do about them.

/// The first of the library's error codes. The offsets from it are the numbers of RFC 4120.
const FIRST_CODE: i32 = -1_765_328_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No KDC has answered, so a later attempt may succeed.
    Unreachable,
    UnknownService,
    Clock,
    Expired,
    /// The keytab lacks the principal, or its current key.
    Key,
    Other,
}

impl Cause {
    pub(crate) fn of_code(code: u32) -> Cause {
        match code.cast_signed().wrapping_sub(FIRST_CODE) {
            7 => Cause::UnknownService,
            24 | 31 | 35 | 44 | 45 | 181 => Cause::Key,
            32 => Cause::Expired,
            33 | 37 | 148 => Cause::Clock,
            29 | 156 | 220 => Cause::Unreachable,
            _ => Cause::Other,
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Cause::UnknownService => {
                "; check sasl.kerberos.service.name, and use the host name that is in the broker's \
                 principal"
            }
            Cause::Clock => "; compare the clocks of the client, the broker and the KDC",
            Cause::Expired => "; kinit gets a new ticket, and otherwise compare the clocks",
            Cause::Key => "; compare the keytab (klist -k) with the KDC's current key (kvno)",
            Cause::Unreachable | Cause::Other => "",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}{}", cause.advice())]
pub struct Error {
    pub cause: Cause,
    text: String,
}

impl Error {
    pub(crate) fn new(cause: Cause, text: impl Into<String>) -> Error {
        let text = text.into();
        Error { cause, text }
    }

    /// Puts what has failed before the library's message.
    pub(crate) fn within(self, what: &str) -> Error {
        Error::new(self.cause, format!("{what}: {}", self.text))
    }
}
