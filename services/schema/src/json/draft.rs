//! The drafts of JSON Schema, and which keywords each of them has.

use serde_json::Value;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    /// Draft 7, plus the keywords that generators which declare no draft borrow from other drafts:
    /// pydantic's `prefixItems`, Jackson's `id`, `"required": true` and `"type": "any"`.
    Unnamed,
    V2019,
    V2020,
}

impl Draft {
    /// Returns the draft that `$schema` names. Users write it with either URL scheme, without the
    /// leading zero, or with an extra slash.
    pub(super) fn named_by(schema: &Value) -> Option<Draft> {
        let url = schema.get("$schema")?.as_str()?.to_ascii_lowercase();
        let number = url
            .split_once("draft")?
            .1
            .trim_start_matches(['-', '/', '_', ' ', 'v', '0']);
        match number.split(|c: char| !c.is_ascii_digit()).next()? {
            "4" | "5" => Some(Draft::V4),
            "6" => Some(Draft::V6),
            "7" => Some(Draft::V7),
            "2019" => Some(Draft::V2019),
            "2020" => Some(Draft::V2020),
            _ => None,
        }
    }

    /// Returns the value of a keyword, if it is effective in this draft and in combination with the
    /// schema's other keywords.
    pub(super) fn get<'a>(self, schema: &'a Value, word: &str) -> Option<&'a Value> {
        let value = schema.get(word)?;
        let known = match word {
            "$ref" | "$defs" | "definitions" | "$id" | "$anchor" => true,
            "id" => matches!(self, Draft::V4 | Draft::Unnamed),
            _ if self < Draft::V2019 && schema.get("$ref").is_some() => false,
            "const" | "contains" | "propertyNames" => self >= Draft::V6,
            "if" | "then" | "else" => self >= Draft::V7,
            "dependentRequired" | "dependentSchemas" | "minContains" | "maxContains" => {
                self >= Draft::V2019
            }
            "unevaluatedProperties" | "unevaluatedItems" => self >= Draft::V2019,
            "$recursiveRef" | "$recursiveAnchor" => self == Draft::V2019,
            "$dynamicRef" | "$dynamicAnchor" => self == Draft::V2020,
            "prefixItems" => matches!(self, Draft::Unnamed | Draft::V2020),
            "required" => !(self == Draft::Unnamed && value.is_boolean()),
            "type" => !(self == Draft::Unnamed && value == "any"),
            _ => true,
        };
        known.then_some(value)
    }

    /// Returns the subschemas, each with the draft 2020-12 name of its keyword.
    pub(super) fn subschemas(
        self,
        schema: &Value,
    ) -> Result<Vec<(&'static str, Nesting<'_>, &Value)>, String> {
        let get = |word| self.get(schema, word);
        let old_tuple = get("items").is_some_and(Value::is_array);
        if old_tuple && (self == Draft::V2020 || get("prefixItems").is_some()) {
            return Err(
                "items must be a single schema in this draft: list a tuple's schemas in \
                 prefixItems"
                    .to_owned(),
            );
        }
        let spelled = |word| match word {
            "prefixItems" if old_tuple => "items",
            "items" if old_tuple => "additionalItems",
            word => word,
        };
        let mut found = Vec::new();
        for word in ONES {
            found.extend(get(spelled(word)).map(|one| (word, Nesting::One, one)));
        }
        for word in ["allOf", "anyOf", "oneOf", "prefixItems"] {
            let Some(list) = get(spelled(word)) else {
                continue;
            };
            let list = list
                .as_array()
                .filter(|list| !list.is_empty() || word == "prefixItems");
            let list =
                list.ok_or_else(|| format!("{word} must be an array of one or more schemas"))?;
            found.extend(list.iter().map(|one| (word, Nesting::Listed, one)));
        }
        for word in MAPS {
            let Some(map) = get(word) else { continue };
            for (name, one) in map
                .as_object()
                .ok_or_else(|| format!("{word} must be an object"))?
            {
                let word = match word {
                    "dependencies" if one.is_array() => continue,
                    "dependencies"
                        if get("dependentSchemas").is_some_and(|twin| twin.get(name).is_some()) =>
                    {
                        return Err(format!(
                            "{name} is in dependencies and dependentSchemas: keep one"
                        ));
                    }
                    "dependencies" => "dependentSchemas",
                    "definitions" => "$defs",
                    word => word,
                };
                found.push((word, Nesting::Named(name), one));
            }
        }
        Ok(found)
    }
}

const ONES: [&str; 10] = [
    "not",
    "if",
    "then",
    "else",
    "items",
    "contains",
    "additionalProperties",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
];
const MAPS: [&str; 6] = [
    "properties",
    "patternProperties",
    "dependencies",
    "dependentSchemas",
    "definitions",
    "$defs",
];

/// How a keyword contains a subschema: directly, in a list, or under a name.
pub(super) enum Nesting<'a> {
    One,
    Listed,
    Named(&'a str),
}
