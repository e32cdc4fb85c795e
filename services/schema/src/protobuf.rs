//! Protobuf: one `.proto` file with its imports. It arrives as text or as a base64 descriptor. It
//! is stored as the text printed from the descriptor, so both forms get the same id.

mod built_in;
mod compare;
mod compile;
mod field;
mod guard;
mod implicit;
mod options;
mod print;
mod record;
mod repair;
mod tags;
mod to_json;
pub(crate) mod typed;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{FileDescriptor, MessageDescriptor};

use self::compile::Imports;
use self::print::Order;
use crate::tags::Visit;
use crate::{Findings, Invalid, Referenced};

pub(crate) struct Protobuf {
    /// The descriptor. It is compiled from `canonical`, so it is the same before and after a
    /// restart.
    file: FileDescriptor,
    canonical: String,
    normalized: String,
}

impl Protobuf {
    pub(crate) fn parse(text: &str, referenced: &[Referenced<'_>]) -> Result<Protobuf, Invalid> {
        catching_panics(|| {
            let imports = Imports::of(referenced)?;
            let mut file = imports.clone().compile(text)?;
            let canonical = print::file(&file, Order::Declared)?;
            if canonical != text {
                file = imports.compile(&canonical).map_err(|why| {
                    Invalid(format!("the schema cannot be stored as .proto text: {why}"))
                })?;
            }
            let normalized = print::file(&file, Order::Sorted)?;
            Ok(Protobuf {
                file,
                canonical,
                normalized,
            })
        })
    }

    pub(crate) fn canonical(&self) -> String {
        self.canonical.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        self.normalized.clone()
    }

    pub(crate) fn comparable(&self) -> String {
        catching_panics(|| print::file(&self.file, Order::Grouped))
            .unwrap_or_else(|_| self.canonical())
    }

    pub(crate) fn record_names(&self) -> Vec<String> {
        messages(&self.file)
            .map(|one| one.full_name().to_owned())
            .collect()
    }

    pub(crate) fn top_level_fields(&self) -> Vec<String> {
        let names = |one: MessageDescriptor| {
            Vec::from_iter(one.fields().map(|field| field.name().to_owned()))
        };
        self.file.messages().flat_map(names).collect()
    }

    pub(crate) fn retag(&self, visit: &mut Visit<'_>) -> Result<String, Invalid> {
        catching_panics(|| {
            print::with_tags(
                &self.file,
                Order::Declared,
                tags::visit_all(&self.file, visit)?,
            )
        })
    }

    /// Returns the descriptor in base64, with fully qualified type names and JSON names, because
    /// not every client derives them itself.
    pub(crate) fn serialized(&self) -> String {
        BASE64_STANDARD.encode(compile::encoded(&self.file))
    }

    pub(crate) fn compare(&self, writer: &Protobuf) -> Findings {
        compare::files(&self.file, &writer.file)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        catching_panics(|| record::decode(&self.file, payload, to_json::line))
    }

    pub(crate) fn decode_with_defaults(&self, payload: &[u8]) -> Result<String, Invalid> {
        catching_panics(|| record::decode(&self.file, payload, to_json::line_with_defaults))
    }

    pub(crate) fn decode_for_editing(&self, payload: &[u8]) -> Result<String, Invalid> {
        catching_panics(|| record::decode(&self.file, payload, to_json::line_for_editing))
    }

    pub(crate) fn encode_like(&self, like: &[u8], json: &str) -> Result<Vec<u8>, Invalid> {
        catching_panics(|| record::encode_like(&self.file, like, json))
    }

    pub(crate) fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, Invalid> {
        catching_panics(|| record::encode(&self.file, json, message))
    }
}

/// Returns all messages that the file declares, including nested ones but excluding map entries.
fn messages(file: &FileDescriptor) -> impl Iterator<Item = MessageDescriptor> {
    let all = file.parent_pool().all_messages();
    all.filter(move |one| one.parent_file() == *file && !one.is_map_entry())
}

/// Runs `work` and converts a panic to an error. prost-reflect assumes that descriptors come from
/// protoc. Input that `guard` cannot anticipate, such as a file that defines its own
/// `google.protobuf.FileOptions`, must not terminate the caller's thread.
fn catching_panics<T>(work: impl FnOnce() -> Result<T, Invalid>) -> Result<T, Invalid> {
    catch_panic(work).unwrap_or_else(|| refuse("the schema is inconsistent: check it with protoc"))
}

/// Runs a library that panics on some bad input. Returns `None` if it did.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(was_catching);
    result.ok()
}

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this crate would catch a panic on this thread right now. Intended for a panic
/// hook.
pub fn is_catching_panics() -> bool {
    IS_CATCHING.get()
}

fn refuse<T>(why: impl Into<String>) -> Result<T, Invalid> {
    Err(Invalid(why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_hook_is_told_when_a_panic_will_be_caught() {
        assert_eq!(catching_panics(|| Ok(is_catching_panics())), Ok(true));
        assert!(catching_panics::<()>(|| panic!("injected")).is_err());
        assert!(!is_catching_panics());
    }
}
