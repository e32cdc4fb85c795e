//! The JSON bodies of requests and responses, for both the routes and their clients. Unknown
//! properties are ignored and `null` is treated as absent, because clients of all versions send
//! both.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use ottla_schema::{EntityKind, Format};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use uuid::Uuid;

use crate::error::{Code, Error};

pub(crate) fn or_default<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Defines an enum that is serialized by its names and parsed case-insensitively.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident, $what:literal, $code:ident, $($one:ident $text:literal),+) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        pub enum $name {
            $(#[serde(rename = $text)] $one),+
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $($name::$one => $text),+ })
            }
        }

        impl FromStr for $name {
            type Err = Error;

            fn from_str(text: &str) -> Result<$name, Error> {
                match text.to_ascii_uppercase().as_str() {
                    $($text => Ok($name::$one),)+
                    _ => {
                        let all = [$($text),+].join(", ");
                        let message =
                        format!("Invalid {}: '{text}'; the choices are {all}", $what);
                        Err(Error::new(Code::$code, message))
                    }
                }
            }
        }
    };
}

named! {
    /// The compatibility level: which earlier versions a new version must be able to read, or be
    /// readable by.
    Level, "compatibility level", INVALID_LEVEL,
    None "NONE", Backward "BACKWARD", Forward "FORWARD", Full "FULL",
    BackwardTransitive "BACKWARD_TRANSITIVE", ForwardTransitive "FORWARD_TRANSITIVE",
    FullTransitive "FULL_TRANSITIVE"
}

named! {
    /// The mode of a subject or registry, which determines the changes that are accepted.
    Mode, "mode", INVALID_MODE,
    ReadWrite "READWRITE", ReadOnly "READONLY", ReadOnlyOverride "READONLY_OVERRIDE",
    Import "IMPORT", Forward "FORWARD"
}

named! {
    /// How strictly JSON Schemas are compared.
    Policy, "compatibility policy in this registry", INVALID_LEVEL,
    Strict "STRICT", Lenient "LENIENT"
}

/// A version as it is written in a URL path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Latest,
    Number(i32),
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Version, Error> {
        match text.trim().parse() {
            Ok(number @ 1..) => Ok(Version::Number(number)),
            Ok(-1) => Ok(Version::Latest),
            _ if text.trim().eq_ignore_ascii_case("latest") => Ok(Version::Latest),
            _ => {
                let message = format!(
                    "The specified version '{text}' is not a valid version id; give a number from \
                     1, or latest"
                );
                Err(Error::new(Code::INVALID_VERSION, message))
            }
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Version::Latest => f.write_str("latest"),
            Version::Number(number) => number.fmt(f),
        }
    }
}

/// Whether a response includes soft-deleted versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    Without,
    With,
    Only,
}

/// A reference from one schema to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Reference {
    /// Avro's full name, the path of an `import`, or the URL of a `$ref`.
    pub name: String,
    pub subject: String,
    /// In a request, -1 means the latest version.
    pub version: i32,
}

/// The metadata of a schema's data contract.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    /// Tags, keyed by the path of a field.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(default, deserialize_with = "texts")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    /// The names of the sensitive properties.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sensitive: BTreeSet<String>,
}

/// Deserializes a map of strings, converting other values. Users write `"major": 2` where a string
/// is expected.
fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let values: BTreeMap<String, serde_json::Value> = or_default(from)?;
    let texts = values.into_iter().map(|(key, value)| match value {
        serde_json::Value::String(text) => (key, text),
        other => (key, other.to_string()),
    });
    Ok(texts.collect())
}

/// The rules of a data contract. The registry stores them, and serializers execute them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RuleSet {
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub migration_rules: Vec<Rule>,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domain_rules: Vec<Rule>,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encoding_rules: Vec<Rule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_at: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    #[serde(default, deserialize_with = "or_default")]
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doc: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    #[serde(default, deserialize_with = "texts")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub params: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_success: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
    #[serde(default, deserialize_with = "or_default")]
    pub disabled: bool,
}

/// The tags of a record or a field. They are stored in the schema text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SchemaTags {
    pub schema_entity: SchemaEntity,
    #[serde(default, deserialize_with = "or_default")]
    pub tags: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SchemaEntity {
    /// Such as `shop.Order.email`.
    pub entity_path: String,
    /// `sr_record` or `sr_field`.
    #[schemars(with = "String")]
    pub entity_type: EntityKind,
}

/// A schema to register, look up or check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NewSchema {
    /// If omitted, the latest version is registered again with different metadata, rules or tags.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// AVRO (the default), PROTOBUF or JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_type: Option<String>,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<RuleSet>,
    /// Allowed only in mode IMPORT.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<i32>,
    /// Any version in mode IMPORT. Otherwise only the next version is allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    /// Tags to write into the schema text.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schema_tags_to_add: Vec<SchemaTags>,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schema_tags_to_remove: Vec<SchemaTags>,
    /// Adds the tags of the latest version.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub propagate_schema_tags: bool,
}

/// Everything that a schema id identifies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Content {
    #[serde(default, deserialize_with = "or_default")]
    #[schemars(with = "String")]
    pub schema_type: Format,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<RuleSet>,
    #[serde(default)]
    pub schema: Arc<str>,
}

/// The schema for an id or a GUID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SchemaText {
    #[schemars(with = "Option<String>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guid: Option<Uuid>,
    #[serde(flatten)]
    pub content: Content,
    /// Present if `findTags` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_tags: Option<Vec<SchemaTags>>,
    /// Present if `fetchMaxId` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_id: Option<i32>,
}

/// A version of a subject. Older registries respond to a registration with only the id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Registered {
    #[serde(default)]
    pub subject: String,
    #[serde(default)]
    pub version: i32,
    pub id: i32,
    #[schemars(with = "Option<String>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guid: Option<Uuid>,
    #[serde(flatten)]
    pub content: Content,
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Present if `findTags` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_tags: Option<Vec<SchemaTags>>,
    /// Present if `aliases` was given.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContextId {
    pub context: String,
    pub id: i32,
}

/// The result of a compatibility check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    pub is_compatible: bool,
    /// Present if `verbose` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<Vec<String>>,
}

/// A configuration without its compatibility level, which has different names in requests and
/// responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The subject that this subject is an alias of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    /// Stored but ignored: Ottla has no registry of encryption keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias_for_deks: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
    /// Enforces the reserved field names in the metadata property `confluent:reserved`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_fields: Option<bool>,
    /// Rejects a new Avro schema with a default that does not match its field's type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_new_schemas: Option<bool>,
    /// Stored but ignored: rule sets are always validated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_rules: Option<bool>,
    /// STRICT (the default) or LENIENT.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_policy: Option<String>,
    /// The name of a metadata property. Only versions with the same value of it are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_rule_set: Option<RuleSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_rule_set: Option<RuleSet>,
}

/// The configuration of a subject, a context or the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RegistryConfig")]
pub struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<Level>,
    #[serde(flatten)]
    pub settings: Settings,
}

/// A change of configuration. Omitted properties stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RegistryConfigChange")]
pub struct ConfigChange {
    /// The compatibility level.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility: Option<String>,
    #[serde(flatten)]
    pub settings: Settings,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModeBody {
    /// In a request, `null` removes the mode.
    #[serde(default = "no_mode_named")]
    pub mode: Option<String>,
}

/// The default for a missing `mode`. Unlike `null`, a missing property must not remove the mode.
fn no_mode_named() -> Option<String> {
    Some(String::new())
}
