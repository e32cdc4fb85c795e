//! Builds the graph from schema documents. Every subschema is validated, and every reference
//! reachable from the root is resolved. URLs are never fetched: a URL is only a name, looked up
//! among the given documents.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::LazyLock;

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::checks::Checks;
use super::draft::{Draft, Nesting};
use super::graph::{Graph, Node, ROOT};
use super::typed::Hints;
use super::values::clipped;
use crate::Invalid;

const MAX_SUBSCHEMAS: usize = 200_000;
const MAX_URL_BYTES: usize = 2048;

/// The substitutes for a meta-schema and for any part of one.
static OF_META_SCHEMA: LazyLock<[Value; 2]> =
    LazyLock::new(|| [json!({"type": ["object", "boolean"]}), json!({})]);

/// Identifies a subschema by its memory address.
type Address = *const Value;
/// An invalid subschema and the reason.
type Wrong<'a> = (&'a Value, String);

#[derive(Clone)]
struct Scope<'a> {
    draft: Draft,
    /// The nearest enclosing schema with an `$id`, to which `#` refers. `base` is its URL.
    resource: &'a Value,
    base: Rc<str>,
}

#[derive(Default)]
struct Loader<'a> {
    scopes: HashMap<Address, Scope<'a>>,
    checks: HashMap<Address, Checks>,
    resources: HashMap<String, &'a Value>,
    anchors: HashMap<(Address, &'a str), &'a Value>,
    /// The dynamic anchors, keyed by name and resource. A `$recursiveAnchor` has the empty name.
    dynamic: HashMap<&'a str, HashMap<Address, &'a Value>>,
    ids: HashMap<Address, usize>,
    /// The subschema of each node, starting at `ROOT`.
    reached: Vec<&'a Value>,
}

pub(super) fn load(root: &Value, referenced: &[(&str, Value)]) -> Result<Graph, Invalid> {
    Loader::default()
        .graph(root, referenced)
        .map_err(|(schema, why)| {
            let mut documents = referenced
                .iter()
                .map(|(name, one)| (*name, one))
                .chain([("", root)]);
            let place =
                documents.find_map(|(name, one)| Some(format!("{name}#{}", pointer(one, schema)?)));
            Invalid(format!("at {}: {why}", clipped(&place.unwrap_or_default())))
        })
}

impl<'a> Loader<'a> {
    fn graph(
        mut self,
        root: &'a Value,
        referenced: &'a [(&str, Value)],
    ) -> Result<Graph, Wrong<'a>> {
        let scope = |resource, name| Scope {
            draft: Draft::named_by(resource).unwrap_or(Draft::Unnamed),
            resource,
            base: join("", name).into(),
        };
        self.index(root, scope(root, ""))?;
        let base = self.scope(root).base;
        for (name, document) in referenced {
            let name = split(name).0;
            for url in [join("", name), join(&base, name)] {
                self.resources.entry(url).or_insert(document);
            }
        }
        for (name, document) in referenced {
            self.index(document, scope(document, split(name).0))?;
        }
        let mut graph = Graph(vec![Node::default()]);
        self.id(root);
        while let Some(&schema) = self.reached.get(graph.0.len() - ROOT) {
            graph.0.push(self.node(schema)?);
        }
        if let Some(id) = graph.endless() {
            let why = "the schema refers to itself with no property or item in between";
            return Err((self.reached[id - ROOT], why.to_owned()));
        }
        graph.settle_unevaluated();
        Ok(graph)
    }

    fn scope(&self, schema: Address) -> Scope<'a> {
        self.scopes[&schema].clone()
    }

    /// Indexes a schema and its subschemas. The recursion depth is the document's nesting depth,
    /// which the JSON parser has limited.
    fn index(&mut self, schema: &'a Value, mut scope: Scope<'a>) -> Result<(), Wrong<'a>> {
        if self.scopes.contains_key(&(schema as Address)) {
            return Ok(());
        }
        let wrong = |why| (schema, why);
        if self.scopes.len() == MAX_SUBSCHEMAS {
            return Err(wrong(format!(
                "there are more than {MAX_SUBSCHEMAS} subschemas"
            )));
        }
        self.note_names(schema, &mut scope).map_err(wrong)?;
        self.checks
            .insert(schema, Checks::read(schema, scope.draft).map_err(wrong)?);
        self.scopes.insert(schema, scope.clone());
        for (_, _, part) in scope.draft.subschemas(schema).map_err(wrong)? {
            self.index(part, scope.clone())?;
        }
        Ok(())
    }

    fn note_names(&mut self, schema: &'a Value, scope: &mut Scope<'a>) -> Result<(), String> {
        let draft = scope.draft;
        let text = |word| draft.get(schema, word).and_then(Value::as_str);
        let (url, fragment) = split(text("$id").or_else(|| text("id")).unwrap_or(""));
        if !url.is_empty() {
            let url = join(&scope.base, url);
            if url.len() > MAX_URL_BYTES {
                return Err(format!("its $id is longer than {MAX_URL_BYTES} bytes"));
            }
            let beside_ref = draft < Draft::V2019 && text("$ref").is_some();
            let only_a_name = beside_ref || (draft == Draft::Unnamed && text("$id").is_none());
            if std::ptr::eq(schema, scope.resource) || !(only_a_name || *url == *scope.base) {
                let draft = Draft::named_by(schema).unwrap_or(draft);
                *scope = Scope {
                    draft,
                    resource: schema,
                    base: url.as_str().into(),
                };
            }
            self.resources.entry(url).or_insert(schema);
        }
        let anchors = [Some(fragment), text("$anchor"), text("$dynamicAnchor")];
        for name in anchors
            .into_iter()
            .flatten()
            .filter(|name| !name.is_empty())
        {
            self.anchors.entry((scope.resource, name)).or_insert(schema);
        }
        let recursive = draft
            .get(schema, "$recursiveAnchor")
            .filter(|flag| **flag == true);
        if let Some(name) = recursive.map(|_| "").or_else(|| text("$dynamicAnchor")) {
            self.dynamic
                .entry(name)
                .or_default()
                .entry(scope.resource)
                .or_insert(schema);
        }
        Ok(())
    }

    fn id(&mut self, schema: &'a Value) -> usize {
        *self.ids.entry(schema).or_insert_with(|| {
            self.reached.push(schema);
            ROOT + self.reached.len() - 1
        })
    }

    fn node(&mut self, schema: &'a Value) -> Result<Node, Wrong<'a>> {
        let draft = self.scope(schema).draft;
        let mut node = Node {
            checks: self.checks.remove(&(schema as Address)).unwrap_or_default(),
            has_default: schema.get("default").is_some(),
            hints: Hints::of(schema),
            ..Node::default()
        };
        let mut parts = draft.subschemas(schema).map_err(|why| (schema, why))?;
        for word in ["$ref", "$recursiveRef", "$dynamicRef"] {
            let Some(url) = draft.get(schema, word) else {
                continue;
            };
            let url = url
                .as_str()
                .ok_or_else(|| (schema, format!("{word} must be a string")))?;
            let mut target = self.resolve(schema, url)?;
            if word != "$ref" {
                target = self
                    .outermost(target, split(url).1)
                    .map_err(|why| (schema, why))?;
            }
            parts.push(("allOf", Nesting::Listed, target));
        }
        for (word, nesting, part) in parts.into_iter().filter(|part| part.0 != "$defs") {
            let id = self.id(part);
            match nesting {
                Nesting::One => _ = node.ones.insert(word, id),
                Nesting::Listed => node.lists.entry(word).or_default().push(id),
                Nesting::Named(name) => {
                    _ = node
                        .maps
                        .entry(word)
                        .or_default()
                        .insert(name.to_owned(), id)
                }
            }
        }
        Ok(node)
    }

    fn resolve(&mut self, from: &'a Value, reference: &str) -> Result<&'a Value, Wrong<'a>> {
        let wrong = |why| (from, format!("the $ref {} {why}", clipped(reference)));
        let scope = self.scope(from);
        let (url, fragment) = split(reference);
        let known = |base| self.resources.get(&join(base, url)).copied();
        let resource = match (url, known(&scope.base).or_else(|| known(""))) {
            ("", _) => scope.resource,
            (_, None) if is_meta_schema(url) => {
                let target = &OF_META_SCHEMA[usize::from(!fragment.is_empty())];
                self.index(target, scope)?;
                return Ok(target);
            }
            (_, known) => known.ok_or_else(|| {
                wrong("is not fetched: register that schema and list it under references")
            })?,
        };
        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        let anchor = || {
            self.anchors
                .get(&(resource as Address, &*fragment))
                .copied()
        };
        let target = resource.pointer(&fragment).or_else(anchor);
        let target = target.ok_or_else(|| wrong("points at nothing"))?;
        // The target may be under a keyword that no draft defines, such as OpenAPI's `components`,
        // and so may not be indexed yet.
        self.index(target, self.scope(resource))?;
        Ok(target)
    }

    /// Resolves a dynamic reference. Fails unless the target is the same on every path that leads
    /// to the reference.
    fn outermost(&self, target: &'a Value, name: &str) -> Result<&'a Value, String> {
        let resource: Address = self.scope(target).resource;
        let Some(all) = self
            .dynamic
            .get(name)
            .filter(|all| all.len() > 1 && all.contains_key(&resource))
        else {
            return Ok(target);
        };
        let why =
            "several schemas have this dynamic anchor: declare it in the top-level schema too";
        all.get(&(self.reached[0] as Address))
            .copied()
            .ok_or_else(|| why.to_owned())
    }
}

fn is_meta_schema(url: &str) -> bool {
    let rest = url
        .strip_prefix("http://")
        .or_else(|| url.strip_prefix("https://"));
    rest.is_some_and(|rest| rest.starts_with("json-schema.org/draft"))
}

fn split(url: &str) -> (&str, &str) {
    url.split_once('#').unwrap_or((url, ""))
}

/// Resolves a URL reference as in RFC 3986, except that the base may be a bare name such as
/// `common/money.json`.
fn join(base: &str, url: &str) -> String {
    if url
        .split('/')
        .next()
        .is_some_and(|first| first.contains(':'))
    {
        return url.to_owned();
    }
    let host = base.find("://").map(|at| at + 3);
    if let (Some(host), Some(rest)) = (host, url.strip_prefix("//")) {
        return format!("{}{rest}", &base[..host]);
    }
    let path = host.map_or(0, |host| {
        base[host..].find('/').map_or(base.len(), |at| host + at)
    });
    let (origin, path) = base.split_at(path);
    let folder = path
        .rsplit_once('/')
        .filter(|_| !url.starts_with('/'))
        .map_or("", |cut| cut.0);
    let mut steps = Vec::new();
    for step in folder.split('/').chain(url.split('/')) {
        match step {
            "" | "." => {}
            ".." if steps.last().is_some_and(|last| *last != "..") => _ = steps.pop(),
            step => steps.push(step),
        }
    }
    steps.extend(url.ends_with('/').then_some(""));
    format!("{origin}/{}", steps.join("/"))
}

fn pointer(within: &Value, wanted: &Value) -> Option<String> {
    let below =
        |step: &dyn std::fmt::Display, part| Some(format!("/{step}{}", pointer(part, wanted)?));
    match within {
        _ if std::ptr::eq(within, wanted) => Some(String::new()),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(index, item)| below(&index, item)),
        Value::Object(members) => members
            .iter()
            .find_map(|(name, member)| below(name, member)),
        _ => None,
    }
}
