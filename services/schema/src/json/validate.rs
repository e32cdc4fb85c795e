//! All use of the boon validator. boon never sees a user's schema as written, because it rejects
//! patterns with look-ahead, follows `$ref`s with unbounded recursion, and has no work limit. It
//! gets the graph instead, and only documents whose validation cost has been checked.

use std::collections::HashMap;
use std::sync::LazyLock;

use boon::{Compiler, ErrorKind, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use regex::Regex;
use serde_json::{Value, json};

use super::graph::{At, Graph, ROOT};
use super::pattern;
use super::values::{Types, clipped};

const URL: &str = "urn:schema";
const MAX_PATTERNS: usize = 4000;
/// The depth limit. boon uses about 6 KiB of stack for each nested node.
const MAX_DEPTH: usize = 200;
const MAX_STEPS: usize = 4_000_000;

fn compiler() -> Compiler {
    let mut compiler = Compiler::new();
    compiler.set_default_draft(boon::Draft::V2020_12);
    // Use a loader that supports no URL scheme. The default loader reads files.
    compiler.use_loader(Box::new(SchemeUrlLoader::new()));
    compiler
}

/// Validates the keywords of one schema against the meta-schema.
pub(super) fn keywords(plain: &Value) -> Result<(), String> {
    static META: LazyLock<(Schemas, SchemaIndex)> = LazyLock::new(|| {
        let mut schemas = Schemas::new();
        let index =
            compiler().compile("https://json-schema.org/draft/2020-12/schema", &mut schemas);
        (schemas, index.expect("boon has the meta-schema built in"))
    });
    META.0
        .validate(plain, META.1)
        .map_err(|error| cause(&error).trim_start_matches('/').to_owned())
}

/// Describes the error that is deepest in the document. Among alternatives, that is most likely the
/// intended one.
fn cause(error: &ValidationError<'_, '_>) -> String {
    let mut stack = vec![error];
    let mut leaves = Vec::new();
    while let Some(one) = stack.pop() {
        if one.causes.is_empty()
            || matches!(
                one.kind,
                ErrorKind::PropertyName { .. } | ErrorKind::Contains
            )
        {
            leaves.push(one);
        } else {
            stack.extend(&one.causes);
        }
    }
    let best = leaves.into_iter().max_by_key(|one| {
        (
            one.instance_location.tokens.len(),
            !matches!(one.kind, ErrorKind::Type { .. }),
        )
    });
    let best = best.unwrap_or(error);
    let why = match &best.kind {
        ErrorKind::FalseSchema => "no value is allowed here".to_owned(),
        kind => clipped(&kind.to_string()),
    };
    format!(
        "/{}: {why}",
        clipped(best.instance_location.to_string().trim_start_matches('/'))
    )
}

/// The compiled patterns. `None` for a pattern that cannot be evaluated.
type Patterns = HashMap<String, Option<Regex>>;

pub(super) struct Validator {
    schemas: Schemas,
    root: SchemaIndex,
    patterns: Patterns,
}

impl Validator {
    pub(super) fn new(graph: &Graph) -> Result<Validator, String> {
        if graph.all().flat_map(patterns_of).count() > MAX_PATTERNS {
            return Err(format!(
                "cannot validate records against a schema with more than {MAX_PATTERNS} patterns"
            ));
        }
        let mut patterns = Patterns::new();
        for text in graph.all().flat_map(patterns_of) {
            patterns
                .entry(text.to_owned())
                .or_insert_with(|| pattern::compile(text));
        }
        let loose = loose(graph, &patterns);
        let nodes: Value = graph
            .all()
            .map(|at| (at.id.to_string(), written(at, &patterns, &loose)))
            .collect();
        let mut compiler = compiler();
        let mut schemas = Schemas::new();
        compiler
            .add_resource(URL, json!({ "$defs": nodes }))
            .map_err(|error| error.to_string())?;
        let mut compile = |place: String| {
            compiler
                .compile(&format!("{URL}#/$defs/{place}"), &mut schemas)
                .map_err(|error| error.to_string())
        };
        // The time of one compile call is quadratic in the number of new subschemas, so compile the
        // parts first.
        let mut done: Vec<_> = graph.0.iter().map(|node| node.is_leaf()).collect();
        for (id, node) in graph.0.iter().enumerate().rev() {
            for (name, _) in graph.at(id).map("properties").filter(|one| done[one.1.id]) {
                let name = name.replace('~', "~0").replace('/', "~1");
                compile(format!(
                    "{id}/properties/{}",
                    utf8_percent_encode(&name, NON_ALPHANUMERIC)
                ))?;
            }
            for (word, parts) in node.lists.iter().filter(|_| !loose[id]) {
                for index in (0..parts.len()).filter(|index| done[parts[*index]]) {
                    compile(format!("{id}/{word}/{index}"))?;
                }
            }
            done[id] = node.edges().all(|edge| done[edge.2]);
            if done[id] {
                compile(id.to_string())?;
            }
        }
        let root = compile(ROOT.to_string())?;
        Ok(Validator {
            schemas,
            root,
            patterns,
        })
    }

    pub(super) fn validate(&self, graph: &Graph, document: &Value) -> Result<(), String> {
        if !self.affordable(graph, document) {
            let why = "the record takes too many steps to check against this schema: \
                       make it smaller or nest it less deeply";
            return Err(why.to_owned());
        }
        let verdict = self.schemas.validate(document, self.root);
        verdict.map_err(|error| format!("the record does not fit the schema at {}", cause(&error)))
    }

    /// Returns whether validation stays within the limits, by walking every path that boon might
    /// take.
    fn affordable(&self, graph: &Graph, document: &Value) -> bool {
        let name = Value::from("");
        let mut stack = vec![(graph.at(ROOT), document, 0)];
        let mut steps = 0;
        while let Some((at, value, depth)) = stack.pop() {
            // Each of boon's errors stores its whole path, so deeper steps cost more.
            steps += 1 + depth / 4;
            if steps + stack.len() > MAX_STEPS || depth > MAX_DEPTH {
                return false;
            }
            if !at.checks().types.meets(Types::of(value)) {
                continue;
            }
            steps += at.checks().weight() / 64 + value.as_str().map_or(0, str::len) / 64;
            let mut visit =
                |part: Option<_>, value| stack.extend(part.map(|part| (part, value, depth + 1)));
            at.in_place().for_each(|part| visit(Some(part), value));
            for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                steps += 1;
                visit(at.item(index).or_else(|| at.one("unevaluatedItems")), item);
                visit(at.one("contains"), item);
            }
            for (key, member) in value.as_object().into_iter().flatten() {
                let rest = || {
                    at.one("additionalProperties")
                        .or_else(|| at.one("unevaluatedProperties"))
                };
                visit(at.named("properties", key).or_else(rest), member);
                visit(at.one("propertyNames"), &name);
                for (text, part) in at.map("patternProperties") {
                    steps += 1;
                    let matching = self.patterns[text]
                        .as_ref()
                        .filter(|regex| regex.is_match(key));
                    visit(matching.map(|_| part), member);
                }
                steps += 1;
                if steps > MAX_STEPS {
                    return false;
                }
            }
        }
        true
    }
}

fn patterns_of(at: At<'_>) -> impl Iterator<Item = &str> {
    at.map("patternProperties")
        .map(|(text, _)| text)
        .chain(at.checks().pattern.as_deref())
}

/// Returns whether `multipleOf` has a fraction. boon divides in binary, where 19.99 is not a
/// multiple of 0.01.
fn has_fractional_step(at: At<'_>) -> bool {
    let step = at
        .checks()
        .numbers
        .get("multipleOf")
        .and_then(|step| step.as_f64());
    step.is_some_and(|step| step.fract() != 0.0)
}

/// Returns for each node whether it accepts more than it should, because a check in it or below it
/// is omitted.
fn loose(graph: &Graph, patterns: &Patterns) -> Vec<bool> {
    let mut parents = vec![Vec::new(); graph.0.len()];
    for at in graph.all() {
        at.node()
            .edges()
            .for_each(|(_, _, part)| parents[part].push(at.id));
    }
    let left_out = |at: &At<'_>| {
        has_fractional_step(*at) || patterns_of(*at).any(|text| patterns[text].is_none())
    };
    let mut stack: Vec<_> = graph.all().filter(left_out).map(|at| at.id).collect();
    let mut loose = vec![false; graph.0.len()];
    while let Some(id) = stack.pop() {
        loose[id] = true;
        stack.append(&mut parents[id]);
    }
    loose
}

/// Converts a node to a draft 2020-12 schema.
fn written(at: At<'_>, patterns: &Patterns, loose: &[bool]) -> Value {
    let node = at.node();
    let checks = at.checks();
    let link = |id: &usize| json!({ "$ref": format!("#/$defs/{id}") });
    let mut out = serde_json::Map::new();
    let loose_under = |word: &str| at.under(word).any(|part| loose[part.id]);
    let mut put = |word: &str, value| match word {
        "multipleOf" if has_fractional_step(at) => {}
        // Under these keywords, a subschema that accepts too much would cause a valid record to be
        // rejected.
        "not" | "if" if loose_under(word) => {}
        "maxContains" if loose_under("contains") => {}
        "unevaluatedItems" | "unevaluatedProperties" if loose[at.id] => {}
        "oneOf" if loose_under(word) => _ = out.insert("anyOf".to_owned(), value),
        _ => _ = out.insert(word.to_owned(), value),
    };
    match checks.types {
        Types::NONE => return json!(false),
        types => put("type", json!(types.names())),
    }
    put("required", json!(checks.required));
    put("dependentRequired", json!(checks.needs));
    put("uniqueItems", json!(checks.unique));
    checks
        .numbers
        .iter()
        .for_each(|(word, number)| put(word, json!(number)));
    if let Some(values) = &checks.values {
        put("enum", values.values().cloned().collect());
    }
    if let Some(regex) = checks
        .pattern
        .as_ref()
        .and_then(|text| patterns[text].as_ref())
    {
        put("pattern", json!(regex.as_str()));
    }
    node.ones.iter().for_each(|(word, id)| put(word, link(id)));
    node.lists
        .iter()
        .for_each(|(word, ids)| put(word, ids.iter().map(link).collect()));
    for (word, ids) in &node.maps {
        let entries = ids
            .iter()
            .map(|(name, id)| match (*word, patterns.get(name)) {
                ("patternProperties", Some(Some(regex))) => (regex.as_str(), link(id)),
                ("patternProperties", _) => ("", json!(true)),
                _ => (name.as_str(), link(id)),
            });
        put(word, entries.collect());
    }
    Value::Object(out)
}
