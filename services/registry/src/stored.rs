//! A schema as the index holds it, with the hashes by which it is found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use md5::Md5;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::bodies::{Content, Rule};
use crate::parsed::Forms;

/// Says whether two texts are the same. A guid cannot: texts with one MD5 can be made at will.
pub(crate) type Digest = [u8; 32];

pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> Digest {
    Sha256::digest(bytes).into()
}

#[derive(Debug)]
pub(crate) struct Stored {
    pub content: Content,
    pub guid: Uuid,
    /// Of the text as it is.
    pub digest: Digest,
    /// Of the text in each `Form`, once somebody has asked: loading the topic parses nothing.
    pub forms: Forms,
    /// What a subject can be named after, once a topic has asked.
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

/// Records carry guids that Confluent's registry has given out, and its topic does not hold them:
/// the same bytes must be hashed in the same order.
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
