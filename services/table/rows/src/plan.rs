//! The places of one kind of row in the table's columns, with Parquet's definition and repetition
//! levels.

use std::ops::Range;

use ottla_schema::typed::{Member, Shape, Values};

use crate::columns::{Column, Columns, Fields, Kind};

/// The size of a value's two levels in the buffers.
const LEVEL_BYTES: usize = 4;

pub(crate) struct Plan {
    pub(crate) root: Vec<Child>,
    leaf_count: usize,
    /// The largest number of leaves in one item of a list or a map.
    widest_item: usize,
}

/// A column of a struct, with the index of the member that feeds it.
pub(crate) type Child = (Option<usize>, Node);

pub(crate) struct Node {
    pub(crate) id: i32,
    /// The Parquet columns of this column and its descendants.
    pub(crate) leaves: Range<usize>,
    /// The definition level of a value that is not null.
    pub(crate) defined: i16,
    pub(crate) step: Step,
}

pub(crate) enum Step {
    /// A primitive, or a column that is always null in these rows.
    Leaf,
    Struct(Vec<Child>),
    /// A list or a map: the repetition level, and the element or the key and the value.
    Items(i16, Vec<Node>),
}

impl Plan {
    /// The columns must have been evolved for `members`.
    pub(crate) fn new(columns: &Columns, members: &[Member]) -> Plan {
        let mut plan = Plan {
            root: Vec::new(),
            leaf_count: 0,
            widest_item: 0,
        };
        plan.root = plan.children(&columns.root, members, 0, 0);
        plan
    }

    /// Returns an upper bound of the bytes that a row adds to the buffers.
    pub(crate) fn max_bytes(&self, values: &Values) -> usize {
        let levels = self.leaf_count + values.item_count() * self.widest_item;
        values.size_bytes() + levels * LEVEL_BYTES
    }

    fn children(
        &mut self,
        fields: &Fields,
        members: &[Member],
        above: i16,
        repeated: i16,
    ) -> Vec<Child> {
        let ids = fields.resolve(members);
        let child = |column: &Column| {
            let member = ids.iter().position(|id| *id == Some(column.id));
            let shape = member.map(|index| &members[index].shape);
            let defined = above + i16::from(!column.is_required());
            (member, self.node(column, shape, defined, repeated))
        };
        fields.columns.iter().map(child).collect()
    }

    fn node(
        &mut self,
        column: &Column,
        shape: Option<&Shape>,
        defined: i16,
        repeated: i16,
    ) -> Node {
        let first = self.leaf_count;
        let step = match (&column.kind, shape) {
            (Kind::Struct(fields), Some(Shape::Struct(members))) => {
                Step::Struct(self.children(fields, members, defined, repeated))
            }
            (Kind::List(element), Some(Shape::List(shape))) => {
                let element = self.node(element, Some(shape), defined + 2, repeated + 1);
                Step::Items(repeated + 1, vec![element])
            }
            (Kind::Map(key, value), Some(Shape::Map(_, shape))) => {
                let key = self.node(key, None, defined + 1, repeated + 1);
                let value = self.node(value, Some(shape), defined + 2, repeated + 1);
                Step::Items(repeated + 1, vec![key, value])
            }
            (kind, _) => {
                self.leaf_count += kind.leaf_count();
                Step::Leaf
            }
        };
        if matches!(step, Step::Items(..)) {
            self.widest_item = self.widest_item.max(self.leaf_count - first);
        }
        Node {
            id: column.id,
            leaves: first..self.leaf_count,
            defined,
            step,
        }
    }
}
