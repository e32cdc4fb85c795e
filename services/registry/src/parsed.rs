//! From a text and its references to a parsed schema, through a cache of bounded size. The cache
//! goes by the texts alone, so no change of the index outdates it; its locks are never held while a
//! schema is parsed or compared.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use ottla_schema::{Incompatibility, Referenced, Schema};
use parking_lot::Mutex;

use crate::MAX_SCHEMA_BYTES;
use crate::bodies::{Deleted, Policy, Reference, Version};
use crate::error::{Code, Error, Result};
use crate::index::{Found, Index};
use crate::stored::{Digest, Stored, digest};
use crate::subject::Subject;

/// Of one schema, directly or not.
const MAX_REFERENCES: usize = 1000;
const MAX_SOURCE_BYTES: usize = 4 * MAX_SCHEMA_BYTES;
/// Counted in text; a parsed schema takes several times as much.
const GENERATION_BYTES: usize = 4 << 20;
const SCHEMA_OVERHEAD_BYTES: usize = 2048;
const VERDICT_BYTES: usize = 128;

/// In which two texts are compared.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    Canonical,
    Normalized,
    /// These two also disregard how Confluent's libraries print a schema.
    Comparable,
    ComparableNormalized,
    /// With the referenced types written out, as Avro's serializers send a schema.
    Resolved,
}

/// The digest of a schema in each [`Form`], once it was asked for.
pub(crate) type Forms = [OnceLock<Option<Digest>>; 5];

pub(crate) struct Parsed {
    pub schema: Arc<Schema>,
    forms: Forms,
}

impl Parsed {
    pub(crate) fn digest(&self, form: Form) -> Option<Digest> {
        *self.forms[form as usize].get_or_init(|| match form {
            Form::Canonical => Some(digest(self.schema.canonical())),
            Form::Normalized => Some(digest(self.schema.normalized())),
            Form::Comparable => Some(digest(self.schema.comparable(false))),
            Form::ComparableNormalized => Some(digest(self.schema.comparable(true))),
            Form::Resolved => self.schema.formatted("resolved").map(digest),
        })
    }
}

/// A text with all the texts that it needs.
pub(crate) struct Source<'a> {
    stored: &'a Stored,
    referenced: Vec<Referenced<'a>>,
    key: Digest,
    size_bytes: usize,
}

impl<'a> Source<'a> {
    pub(crate) fn of(index: &'a Index, found: Found<'a>) -> Result<Source<'a>> {
        Source::gather(index, found.subject, &found.entry.stored)
    }

    pub(crate) fn gather(
        index: &'a Index,
        subject: &Subject,
        stored: &'a Stored,
    ) -> Result<Source<'a>> {
        let mut key = [&[stored.content.schema_type as u8][..], &stored.digest].concat();
        let (mut referenced, mut size_bytes) = (Vec::new(), stored.content.schema.len());
        for (name, one) in needed(index, subject, &stored.content.references)? {
            key.extend(digest(name).iter().chain(&one.digest));
            size_bytes += one.content.schema.len();
            referenced.push(Referenced {
                name,
                text: &one.content.schema,
            });
        }
        if size_bytes > MAX_SOURCE_BYTES {
            let message =
                format!("With its references the schema has over {MAX_SOURCE_BYTES} bytes");
            return Err(Error::new(Code::TOO_LARGE, message));
        }
        Ok(Source {
            stored,
            referenced,
            key: digest(key),
            size_bytes,
        })
    }
}

/// What a reference of a schema of `subject` points to.
pub(crate) fn target<'a>(
    index: &'a Index,
    subject: &Subject,
    to: &Reference,
    deleted: Deleted,
) -> Result<Found<'a>> {
    let subject = subject.neighbour(&to.subject);
    let found = match to.version {
        -1 => index.get(&subject, Version::Latest, Deleted::Without),
        number => index.get(&subject, Version::Number(number), deleted),
    };
    found.ok_or_else(|| {
        Error::invalid_schema(format!(
            "reference '{}' is to version {} of subject '{subject}', which does not exist; \
             register that first",
            to.name, to.version
        ))
    })
}

/// Each name once, after what it needs; the first reference with a name says what it means.
fn needed<'a>(
    index: &'a Index,
    subject: &Subject,
    references: &'a [Reference],
) -> Result<Vec<(&'a str, &'a Stored)>> {
    let (mut done, mut names) = (Vec::new(), HashSet::new());
    let mut top = references.iter();
    let mut path: Vec<(&str, Found<'_>, std::slice::Iter<'_, Reference>)> = Vec::new();
    let mut on_path = std::collections::BTreeSet::new();
    loop {
        let (from, next) = match path.last_mut() {
            Some((_, found, left)) => (found.subject, left.next()),
            None => (subject, top.next()),
        };
        let Some(reference) = next else {
            let Some((name, found, _)) = path.pop() else {
                return Ok(done);
            };
            on_path.remove(&found.place());
            done.push((name, &*found.entry.stored));
            continue;
        };
        let found = target(index, from, reference, Deleted::With)?;
        if on_path.contains(&found.place()) {
            let why = format!(
                "its references form a cycle through subject '{}'",
                found.subject
            );
            return Err(Error::invalid_schema(why));
        }
        if names.insert(&reference.name) {
            on_path.insert(found.place());
            path.push((
                &reference.name,
                found,
                found.entry.stored.content.references.iter(),
            ));
        }
        if names.len() > MAX_REFERENCES {
            let why = format!("it refers to more than {MAX_REFERENCES} schemas, directly or not");
            return Err(Error::invalid_schema(why));
        }
    }
}

#[derive(Default)]
pub struct Cache {
    schemas: Recent<Result<Arc<Parsed>>>,
    /// Readers with writers that they can read. A registration that lost a race against another
    /// node is decided again, and would lose again if that took as long.
    readable: Recent<()>,
}

impl Cache {
    pub(crate) fn parse(&self, source: &Source<'_>) -> Result<Arc<Parsed>> {
        let parsed = self.schemas.get(&source.key).unwrap_or_else(|| {
            let content = &source.stored.content;
            let schema = Schema::parse(content.schema_type, &content.schema, &source.referenced);
            let schema = schema.map_err(Error::invalid_schema)?.into();
            Ok(Arc::new(Parsed {
                schema,
                forms: Default::default(),
            }))
        });
        self.schemas.keep(
            source.key,
            parsed.clone(),
            source.size_bytes + SCHEMA_OVERHEAD_BYTES,
        );
        parsed
    }

    pub(crate) fn cannot_read(
        &self,
        reader: &Source<'_>,
        writer: &Source<'_>,
        policy: Policy,
    ) -> Result<Vec<Incompatibility>> {
        let pair = digest([&reader.key[..], &writer.key, &[policy as u8]].concat());
        let compare = match policy {
            Policy::Strict => Schema::cannot_read,
            Policy::Lenient => Schema::cannot_read_leniently,
        };
        let reasons = match self.readable.get(&pair) {
            Some(()) => Vec::new(),
            None => compare(&self.parse(reader)?.schema, &self.parse(writer)?.schema),
        };
        if reasons.is_empty() {
            self.readable.keep(pair, (), VERDICT_BYTES);
        }
        Ok(reasons)
    }

    /// `None` for what another registry took and we cannot parse.
    pub(crate) fn digest(&self, index: &Index, found: Found<'_>, form: Form) -> Option<Digest> {
        let known = &found.entry.stored.forms[form as usize];
        if let Some(digest) = known.get() {
            return *digest;
        }
        // A reference that is missing now may still be mirrored in, so that is not remembered.
        let source = Source::of(index, found).ok()?;
        *known.get_or_init(|| self.parse(&source).ok()?.digest(form))
    }
}

/// What was not used for a whole generation is dropped.
pub(crate) struct Recent<T>(Mutex<Generations<T>>);

struct Generations<T> {
    young: HashMap<Digest, T>,
    young_bytes: usize,
    old: HashMap<Digest, T>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Recent(Mutex::new(Generations {
            young: HashMap::new(),
            young_bytes: 0,
            old: HashMap::new(),
        }))
    }
}

impl<T: Clone> Recent<T> {
    pub(crate) fn get(&self, key: &Digest) -> Option<T> {
        let all = self.0.lock();
        all.young.get(key).or_else(|| all.old.get(key)).cloned()
    }

    pub(crate) fn keep(&self, key: Digest, value: T, size_bytes: usize) {
        let mut all = self.0.lock();
        if all.young.insert(key, value).is_none() {
            all.young_bytes += size_bytes;
        }
        if all.young_bytes > GENERATION_BYTES {
            all.young_bytes = 0;
            let young = std::mem::take(&mut all.young);
            let _freed_without_the_lock = std::mem::replace(&mut all.old, young);
            drop(all);
        }
    }
}
