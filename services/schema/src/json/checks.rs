//! The keywords of one schema that contain no subschema, normalized to draft 2020-12.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Number, Value, json};

use super::draft::Draft;
use super::values::{Types, spelling};
use super::{pattern, validate};

const NUMBERS: [&str; 13] = [
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "multipleOf",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minContains",
    "maxContains",
    "minProperties",
    "maxProperties",
];
const OTHERS: [&str; 9] = [
    "type",
    "enum",
    "required",
    "pattern",
    "uniqueItems",
    "dependentRequired",
    "title",
    "description",
    "format",
];

#[derive(Default, PartialEq)]
pub(super) struct Checks {
    /// The approximate number of steps needed to go through the lists and strings below.
    bulk: usize,
    pub types: Types,
    /// The values of `enum` and `const`, keyed by their `spelling`.
    pub values: Option<BTreeMap<String, Value>>,
    pub numbers: BTreeMap<&'static str, Number>,
    pub pattern: Option<String>,
    pub unique: bool,
    pub required: BTreeSet<String>,
    /// The `dependentRequired` keyword.
    pub needs: BTreeMap<String, BTreeSet<String>>,
    /// Set for draft 2019-09's `unevaluatedItems`, which also applies to the items that `contains`
    /// matched.
    pub older_unevaluated: bool,
}

impl Checks {
    pub(super) fn read(schema: &Value, draft: Draft) -> Result<Checks, String> {
        match schema {
            Value::Bool(false) => {
                return Ok(Checks {
                    types: Types::NONE,
                    ..Checks::default()
                });
            }
            Value::Bool(true) | Value::Object(_) => {}
            _ => return Err("a schema must be an object, true or false".to_owned()),
        }
        let plain = respelled(schema, draft);
        validate::keywords(&plain)?;
        let number = |word| Some((word, plain[word].as_number()?.clone()));
        let entry = |value: &Value| (spelling(value), value.clone());
        let mut checks = Checks {
            bulk: 0,
            types: Types::named(&plain["type"]),
            values: plain["enum"]
                .as_array()
                .map(|all| all.iter().map(entry).collect()),
            numbers: NUMBERS.into_iter().filter_map(number).collect(),
            pattern: plain["pattern"].as_str().map(str::to_owned),
            unique: plain["uniqueItems"] == true,
            required: names(&plain["required"]).collect(),
            needs: BTreeMap::new(),
            older_unevaluated: draft == Draft::V2019 && schema.get("unevaluatedItems").is_some(),
        };
        if let Some((text, value)) = draft.get(schema, "const").map(entry) {
            let listed = checks
                .values
                .is_none_or(|values| values.contains_key(&text));
            checks.values = Some(listed.then_some((text, value)).into_iter().collect());
        }
        for (name, needed) in
            members(plain.get("dependencies")).chain(members(plain.get("dependentRequired")))
        {
            checks
                .needs
                .entry(name.clone())
                .or_default()
                .extend(names(needed));
        }
        for (name, property) in members(draft.get(schema, "properties")) {
            if draft == Draft::Unnamed && property["required"] == true {
                checks.required.insert(name.clone());
            }
        }
        let patterns = members(draft.get(schema, "patternProperties")).map(|(text, _)| text);
        for text in patterns.chain(&checks.pattern) {
            pattern::translate(text)?;
        }
        checks.bulk = checks.count_bulk();
        Ok(checks)
    }

    pub(super) fn weight(&self) -> usize {
        1 + self.bulk
    }

    fn count_bulk(&self) -> usize {
        let values = self.values.iter().flat_map(BTreeMap::keys);
        let needs = self.needs.keys().chain(self.needs.values().flatten());
        let texts = values
            .chain(needs)
            .chain(&self.required)
            .chain(&self.pattern);
        texts.map(|text| 1 + text.len() / 64).sum()
    }
}

fn respelled(schema: &Value, draft: Draft) -> Value {
    let copy = |word: &str| Some((word.to_owned(), draft.get(schema, word)?.clone()));
    let mut plain: Map<_, _> = NUMBERS.into_iter().chain(OTHERS).filter_map(copy).collect();
    // Convert draft 4's boolean flags, which OpenAPI generators write regardless of the draft.
    for (flag, bound) in [
        ("exclusiveMinimum", "minimum"),
        ("exclusiveMaximum", "maximum"),
    ] {
        if let Some(&Value::Bool(exclusive)) = plain.get(flag) {
            plain.remove(flag);
            if exclusive && let Some(bound) = plain.remove(bound) {
                plain.insert(flag.to_owned(), bound);
            }
        }
    }
    let lists = members(draft.get(schema, "dependencies")).filter(|(_, one)| one.is_array());
    let lists: BTreeMap<_, _> = lists.collect();
    if !lists.is_empty() {
        plain.insert("dependencies".to_owned(), json!(lists));
    }
    Value::Object(plain)
}

fn members(object: Option<&Value>) -> impl Iterator<Item = (&String, &Value)> {
    object.and_then(Value::as_object).into_iter().flatten()
}

fn names(list: &Value) -> impl Iterator<Item = String> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
}
