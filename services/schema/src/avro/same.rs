//! Checks whether a second definition of a type is equivalent to the first. As in Java, docs and
//! aliases may differ, and the first definition is used.

use super::print::format_number_like_java;
use super::{Avro, Field, Id, Kind, Properties};
use crate::tree::Tree;

impl Avro {
    /// Nested named types are compared by id, so the recursion is only as deep as the JSON of the
    /// two definitions.
    pub(super) fn is_equivalent(&self, first: Id, second: Id) -> bool {
        let first = &self.types[first];
        let second = &self.types[second];
        let inner =
            |a: &Id, b: &Id| a == b || !self.types[*a].is_named() && self.is_equivalent(*a, *b);
        let field = |(a, b): (&Field, &Field)| {
            (&a.name, &a.order) == (&b.name, &b.order)
                && a.default.as_ref().map(plain) == b.default.as_ref().map(plain)
                && same_properties(&a.properties, &b.properties)
                && inner(&a.of, &b.of)
        };
        let same_inside = || match (&first.kind, &second.kind) {
            (Kind::Fixed(a), Kind::Fixed(b)) => a == b,
            (Kind::Enum(a), Kind::Enum(b)) => a.symbols == b.symbols,
            (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => inner(a, b),
            (Kind::Union(a), Kind::Union(b)) => {
                a.branches.len() == b.branches.len()
                    && a.branches.iter().zip(&b.branches).all(|(a, b)| inner(a, b))
            }
            (Kind::Record(a), Kind::Record(b)) => {
                a.fields.len() == b.fields.len() && a.fields.iter().zip(&b.fields).all(field)
            }
            _ => true,
        };
        first.keyword() == second.keyword()
            && same_properties(&first.properties, &second.properties)
            && same_inside()
    }
}

fn plain(tree: &Tree) -> Tree {
    tree.with_numbers(format_number_like_java).sorted()
}

fn same_properties(a: &Properties, b: &Properties) -> bool {
    plain(&Tree::Object(a.clone())) == plain(&Tree::Object(b.clone()))
}
