//! Removes and orders the columns of a table that follows its newest schema.

use std::collections::BTreeSet;

use ottla_schema::typed::{Identity, Member, Shape};

use super::{Columns, Fields, Kind, names};
use crate::shapes::portable_member;
use crate::stored::member_of;
use crate::timeline::FIELD_NAMED_KEY;

pub(crate) fn has_field_named_key(members: &[Member]) -> bool {
    members
        .iter()
        .any(|it| matches!(&it.identity, Identity::Added(name) if name == FIELD_NAMED_KEY))
}

impl Columns {
    /// Removes the columns of fields that none of these rows feeds, or in which a nested field
    /// would get a second column or keep an old name. Returns true if there was one.
    pub(crate) fn retain_fed_by(&mut self, rows: &[&[Member]]) -> bool {
        let mut fed = BTreeSet::new();
        let mut split = BTreeSet::new();
        for members in rows {
            let members = Vec::from_iter(members.iter().map(portable_member));
            for (member, id) in members.iter().zip(self.root.resolve(&members)) {
                fed.extend(id);
                split.extend(id.filter(|id| self.root.would_split(*id, &member.shape)));
            }
        }
        let is_key_taken = rows.iter().any(|it| has_field_named_key(it));
        let is_unused = |(identity, id): &&(Identity, i32)| match identity {
            Identity::Added(name) if name == names::KEY => is_key_taken,
            Identity::Added(name) if name == names::DISPLACED_KEY => !is_key_taken,
            Identity::Added(name) if name != FIELD_NAMED_KEY => false,
            _ => !fed.contains(id) || split.contains(id),
        };
        let unused = BTreeSet::from_iter(self.root.links.iter().filter(is_unused).map(|it| it.1));
        let has_removed = self.remove(&unused);
        // The oldest version gets the names without a suffix.
        for members in rows.iter().filter(|_| has_removed) {
            let _is_reported_with_the_row =
                self.evolve(&Vec::from_iter(members.iter().map(portable_member)));
        }
        has_removed
    }

    /// Replaces the columns whose types not every engine reads. It also removes those for undecoded
    /// values if a hint may now decode them; a row that still needs one adds it again.
    pub(crate) fn make_portable(&mut self) {
        let root = self.root.clone();
        let hints = &self.history.hints;
        let decodes_more = hints.infers || hints.subject.is_some();
        for column in &root.columns {
            let member = member_of(&root, column, false);
            let portable = portable_member(&member);
            let is_plain = [names::VALUE, names::VALUE_BYTES]
                .map(|it| Identity::Added(it.to_owned()))
                .contains(&member.identity);
            if portable != member {
                self.remove(&[column.id].into());
                let _had_room_before = self.evolve(&[portable]);
            } else if is_plain && decodes_more {
                self.remove(&[column.id].into());
            }
        }
    }

    fn remove(&mut self, unused: &BTreeSet<i32>) -> bool {
        self.root.links.retain(|it| !unused.contains(&it.1));
        self.root.columns.retain(|it| !unused.contains(&it.id));
        self.version += u32::from(!unused.is_empty());
        !unused.is_empty()
    }

    /// Puts the columns of these members in their order, and leaves the others in their places.
    pub(crate) fn arrange(&mut self, members: &[Member]) {
        let ids = Vec::from_iter(self.root.resolve(members).into_iter().flatten());
        let before = self.root.clone();
        let places = self
            .root
            .columns
            .iter_mut()
            .filter(|it| ids.contains(&it.id));
        for (place, column) in places.zip(ids.iter().filter_map(|id| before.column(*id))) {
            place.clone_from(column);
        }
        self.version += u32::from(self.root != before);
    }
}

impl Fields {
    fn would_split(&self, id: i32, shape: &Shape) -> bool {
        fn within(kind: &Kind, shape: &Shape) -> bool {
            match (kind, shape) {
                (Kind::Struct(fields), Shape::Struct(members)) => members
                    .iter()
                    .zip(fields.resolve(members))
                    .any(|(member, id)| match id.and_then(|it| fields.column(it)) {
                        Some(column) => {
                            !column.is_named_after(member) || within(&column.kind, &member.shape)
                        }
                        None => (fields.links.iter())
                            .any(|it| it.0 == member.identity || member.aliases.contains(&it.0)),
                    }),
                (Kind::List(inner), Shape::List(shape))
                | (Kind::Map(_, inner), Shape::Map(_, shape)) => within(&inner.kind, shape),
                _ => false,
            }
        }
        self.column(id).is_some_and(|it| within(&it.kind, shape))
    }
}
