//! A schema and everything it refers to as one graph, normalized to draft 2020-12. A `$ref` becomes
//! another entry of `allOf`. Every cycle passes through a property or an item.

use std::collections::{BTreeMap, HashSet};

use super::checks::Checks;
use super::typed::Hints;

/// The keywords whose subschemas apply to the value itself and not to a part of it.
const IN_PLACE: [&str; 8] = [
    "allOf",
    "anyOf",
    "oneOf",
    "not",
    "if",
    "then",
    "else",
    "dependentSchemas",
];

/// The ids of the first two nodes of every graph.
pub(super) const ANYTHING: usize = 0;
pub(super) const ROOT: usize = 1;

#[derive(Default)]
pub(super) struct Node {
    pub checks: Checks,
    pub has_default: bool,
    pub hints: Option<Box<Hints>>,
    /// The subschemas, in three maps: keywords with a single schema, with a list of schemas, and
    /// with named schemas.
    pub ones: BTreeMap<&'static str, usize>,
    pub lists: BTreeMap<&'static str, Vec<usize>>,
    pub maps: BTreeMap<&'static str, BTreeMap<String, usize>>,
}

impl Node {
    /// Iterates over the subschemas as keyword, name (empty if there is none) and node id.
    pub(super) fn edges(&self) -> impl Iterator<Item = (&'static str, &str, usize)> {
        let ones = self.ones.iter().map(|(word, id)| (*word, "", *id));
        let lists = self
            .lists
            .iter()
            .flat_map(|(word, ids)| ids.iter().map(|id| (*word, "", *id)));
        let maps = self
            .maps
            .iter()
            .flat_map(|(word, ids)| ids.iter().map(|(name, id)| (*word, name.as_str(), *id)));
        ones.chain(lists).chain(maps)
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.edges().next().is_none()
    }
}

pub(super) struct Graph(pub Vec<Node>);

impl Graph {
    pub(super) fn at(&self, id: usize) -> At<'_> {
        At { graph: self, id }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = At<'_>> {
        (0..self.0.len()).map(|id| self.at(id))
    }

    /// Finds a node that reaches itself without descending into the document. Validation against it
    /// would never terminate.
    pub(super) fn endless(&self) -> Option<usize> {
        let mut entered = vec![false; self.0.len()];
        let mut left = vec![false; self.0.len()];
        let mut stack: Vec<_> = (0..self.0.len()).rev().map(|id| (id, false)).collect();
        while let Some((id, leaving)) = stack.pop() {
            if leaving {
                left[id] = true;
            } else if !std::mem::replace(&mut entered[id], true) {
                stack.push((id, true));
                stack.extend(self.at(id).in_place().map(|next| (next.id, false)));
            } else if !left[id] {
                return Some(id);
            }
        }
        None
    }

    /// Rewrites `unevaluated*` as `additionalProperties` and `items`, which can be compared,
    /// wherever the set of evaluated members does not depend on the document.
    pub(super) fn settle_unevaluated(&mut self) {
        // Limit the memory: each inheriting node gets its own copy of the inherited names.
        let mut budget: usize = 1 << 20;
        for id in 0..self.0.len() {
            let alone = self.at(id).in_place().next().is_none();
            let ones = &mut self.0[id].ones;
            if alone
                && !ones.contains_key("contains")
                && let Some(rest) = ones.remove("unevaluatedItems")
            {
                ones.entry("items").or_insert(rest);
            }
            if budget > 0
                && let Some(&rest) = ones.get("unevaluatedProperties")
                && let Some(inherited) = self.inherited(id, &mut budget)
            {
                let node = &mut self.0[id];
                for (word, name) in inherited {
                    node.maps
                        .entry(word)
                        .or_default()
                        .entry(name)
                        .or_insert(ANYTHING);
                }
                node.ones.remove("unevaluatedProperties");
                node.ones.insert("additionalProperties", rest);
            }
        }
    }

    fn inherited(&self, id: usize, budget: &mut usize) -> Option<Vec<(&'static str, String)>> {
        let parts = self.at(id).conjuncts();
        let mut names = Vec::new();
        *budget = budget.saturating_sub(parts.len());
        for part in parts {
            for (word, name, _) in part.node().edges() {
                *budget = budget.saturating_sub(1 + name.len());
                match word {
                    "properties" | "patternProperties" => names.push((word, name.to_owned())),
                    "unevaluatedProperties" if part.id != id => return None,
                    "additionalProperties" | "anyOf" | "oneOf" | "if" | "dependentSchemas" => {
                        return None;
                    }
                    _ => {}
                }
            }
        }
        Some(names)
    }
}

/// A node together with its graph.
#[derive(Clone, Copy)]
pub(super) struct At<'a> {
    pub graph: &'a Graph,
    pub id: usize,
}

impl<'a> At<'a> {
    pub(super) fn node(self) -> &'a Node {
        &self.graph.0[self.id]
    }

    /// Returns a unique key for the node, which also distinguishes nodes of different graphs.
    pub(super) fn key(self) -> *const Node {
        self.node()
    }

    pub(super) fn checks(self) -> &'a Checks {
        &self.node().checks
    }

    pub(super) fn accepts_anything(self) -> bool {
        self.node().is_leaf() && *self.checks() == Checks::default()
    }

    pub(super) fn only_refers(self) -> bool {
        self.node().edges().all(|edge| edge.0 == "allOf") && *self.checks() == Checks::default()
    }

    pub(super) fn accepts_nothing(self) -> bool {
        self.checks().types.is_empty() || self.one("not").is_some_and(At::accepts_anything)
    }

    pub(super) fn one(self, word: &str) -> Option<At<'a>> {
        self.node().ones.get(word).map(|id| self.graph.at(*id))
    }

    pub(super) fn list(self, word: &str) -> impl ExactSizeIterator<Item = At<'a>> + use<'a> {
        let ids = self
            .node()
            .lists
            .get(word)
            .map(Vec::as_slice)
            .unwrap_or_default();
        ids.iter().map(move |id| self.graph.at(*id))
    }

    pub(super) fn map(self, word: &str) -> impl Iterator<Item = (&'a str, At<'a>)> + use<'a> {
        let ids = self.node().maps.get(word).into_iter().flatten();
        ids.map(move |(name, id)| (name.as_str(), self.graph.at(*id)))
    }

    pub(super) fn named(self, word: &str, name: &str) -> Option<At<'a>> {
        Some(self.graph.at(*self.node().maps.get(word)?.get(name)?))
    }

    pub(super) fn item(self, index: usize) -> Option<At<'a>> {
        let listed = self
            .node()
            .lists
            .get("prefixItems")
            .and_then(|ids| ids.get(index));
        listed
            .map(|id| self.graph.at(*id))
            .or_else(|| self.one("items"))
    }

    /// Returns the subschemas of a keyword, whether it has one, a list or a map.
    pub(super) fn under(self, word: &str) -> impl Iterator<Item = At<'a>> + use<'a> {
        self.one(word)
            .into_iter()
            .chain(self.list(word))
            .chain(self.map(word).map(|(_, at)| at))
    }

    pub(super) fn in_place(self) -> impl Iterator<Item = At<'a>> {
        IN_PLACE.into_iter().flat_map(move |word| self.under(word))
    }

    /// Returns this node and all nodes that `allOf` and `$ref` add to it, each once.
    pub(super) fn conjuncts(self) -> Vec<At<'a>> {
        let mut all = vec![self];
        let mut seen = HashSet::new();
        let mut next = 0;
        while let Some(&at) = all.get(next) {
            all.extend(at.list("allOf").filter(|part| seen.insert(part.id)));
            next += 1;
        }
        all
    }
}
