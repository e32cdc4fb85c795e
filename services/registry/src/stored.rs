//! A schema as stored in the index, with the hashes by which it is looked up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use md5::Md5;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::bodies::{Content, Rule};
use crate::parsed::Forms;

/// A SHA-256 hash that decides whether two texts are equal. A GUID cannot, because MD5 collisions
/// are easy to construct.
pub(crate) type Digest = [u8; 32];

pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> Digest {
    Sha256::digest(bytes).into()
}

#[derive(Debug)]
pub(crate) struct Stored {
    pub content: Content,
    pub guid: Uuid,
    /// The digest of the text as stored.
    pub digest: Digest,
    /// The digest of the text in each `Form`, computed on first use so that loading the topic
    /// parses nothing.
    pub forms: Forms,
    /// The record names that a subject can be named after, computed when a topic first needs them.
    pub record_names: OnceLock<BTreeSet<String>>,
}

impl Stored {
    pub(crate) fn new(content: Content) -> Stored {
        Stored {
            guid: guid(&content),
            digest: digest(&*content.schema),
            forms: Default::default(),
            record_names: OnceLock::new(),
            content,
        }
    }
}

impl PartialEq for Stored {
    fn eq(&self, other: &Stored) -> bool {
        self.content == other.content
    }
}

impl Eq for Stored {}

/// Computes the GUID exactly as Confluent's registry does, hashing the same bytes in the same
/// order. Records carry GUIDs that it issued, and its topic does not store them.
fn guid(content: &Content) -> Uuid {
    const PRESENT: &str = "\u{1}";
    let mut hash = Md5::new_with_prefix(&*content.schema);
    for reference in &content.references {
        hash.update(&reference.name);
        hash.update(&reference.subject);
        hash.update(reference.version.to_be_bytes());
    }
    if let Some(metadata) = &content.metadata {
        hash.update(PRESENT);
        let tags = metadata
            .tags
            .iter()
            .flat_map(|(path, tags)| [path].into_iter().chain(tags));
        let texts = tags
            .chain(flat(&metadata.properties))
            .chain(&metadata.sensitive);
        texts.for_each(|text| hash.update(text));
    }
    if let Some(set) = &content.rule_set {
        hash.update(PRESENT);
        for rule in set
            .migration_rules
            .iter()
            .chain(&set.domain_rules)
            .chain(&set.encoding_rules)
        {
            texts_of(rule).for_each(|text| hash.update(text));
            hash.update(if rule.disabled { PRESENT } else { "" });
        }
        hash.update(set.enable_at.as_deref().unwrap_or_default());
    }
    Uuid::from_bytes(hash.finalize().into())
}

fn texts_of(rule: &Rule) -> impl Iterator<Item = &String> {
    let what = [&rule.doc, &rule.kind, &rule.mode, &rule.r#type]
        .into_iter()
        .flatten();
    let how = [&rule.expr, &rule.on_success, &rule.on_failure]
        .into_iter()
        .flatten();
    [&rule.name]
        .into_iter()
        .chain(what)
        .chain(&rule.tags)
        .chain(flat(&rule.params))
        .chain(how)
}

fn flat(map: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    map.iter().flat_map(|(key, value)| [key, value])
}
