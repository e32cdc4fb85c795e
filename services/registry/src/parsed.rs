//! Parses a schema text with its references, through a size-bounded cache. The cache is keyed by
//! the texts alone, so changes to the index never invalidate it. Its locks are never held while a
//! schema is parsed or compared.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use ottla_schema::{Incompatibility, Referenced, Schema};
use parking_lot::Mutex;

use crate::MAX_SCHEMA_BYTES;
use crate::bodies::{Deleted, Policy, Reference, Version};
use crate::error::{Code, Error, Result};
use crate::index::{Index, VersionRef};
use crate::stored::{Digest, Stored, digest};
use crate::subject::Subject;

/// The maximum number of direct and indirect references of one schema.
const MAX_REFERENCES: usize = 1000;
const MAX_SOURCE_BYTES: usize = 4 * MAX_SCHEMA_BYTES;
/// The size of one cache generation, measured in schema text. A parsed schema takes several times
/// as much memory.
const GENERATION_BYTES: usize = 4 << 20;
const SCHEMA_OVERHEAD_BYTES: usize = 2048;
const VERDICT_BYTES: usize = 128;

/// The form in which two schema texts are compared.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    Canonical,
    Normalized,
    /// This form and the next also ignore differences in how Confluent's libraries print a schema.
    Comparable,
    ComparableNormalized,
    /// With the referenced types inlined, which is how Avro serializers send a schema.
    Resolved,
}

/// The digest of a schema in each [`Form`], computed on first use.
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

/// A schema text with the texts of all its direct and indirect references.
pub(crate) struct Source<'a> {
    stored: &'a Stored,
    referenced: Vec<Referenced<'a>>,
    key: Digest,
    size_bytes: usize,
}

impl<'a> Source<'a> {
    pub(crate) fn of(index: &'a Index, found: VersionRef<'a>) -> Result<Source<'a>> {
        Source::gather(index, found.subject, &found.entry.stored)
    }

    pub(crate) fn gather(
        index: &'a Index,
        subject: &Subject,
        stored: &'a Stored,
    ) -> Result<Source<'a>> {
        let mut key = [&[stored.content.schema_type as u8][..], &stored.digest].concat();
        let mut referenced = Vec::new();
        let mut size_bytes = stored.content.schema.len();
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

/// Resolves a reference from a schema of `subject`.
pub(crate) fn target<'a>(
    index: &'a Index,
    subject: &Subject,
    to: &Reference,
    deleted: Deleted,
) -> Result<VersionRef<'a>> {
    let subject = subject.in_same_context(&to.subject);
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

/// Returns the direct and indirect references in dependency order, each name once. The first
/// reference with a given name defines that name.
fn needed<'a>(
    index: &'a Index,
    subject: &Subject,
    references: &'a [Reference],
) -> Result<Vec<(&'a str, &'a Stored)>> {
    let mut done = Vec::new();
    let mut names = HashSet::new();
    let mut top = references.iter();
    let mut path: Vec<(&str, VersionRef<'_>, std::slice::Iter<'_, Reference>)> = Vec::new();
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
    /// The pairs of reader and writer known to be compatible. A registration that lost a race
    /// against another node is decided again, and would lose again if that took as long as the
    /// first time.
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

    /// Returns the digest of a stored schema in `form`, or `None` for a schema that another
    /// registry accepted and we cannot parse.
    pub(crate) fn digest(
        &self,
        index: &Index,
        found: VersionRef<'_>,
        form: Form,
    ) -> Option<Digest> {
        let known = &found.entry.stored.forms[form as usize];
        if let Some(digest) = known.get() {
            return *digest;
        }
        // Do not cache this failure: a missing reference may still arrive through mirroring.
        let source = Source::of(index, found).ok()?;
        *known.get_or_init(|| self.parse(&source).ok()?.digest(form))
    }
}

/// A two-generation cache. An entry that is not used for a whole generation is dropped.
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
