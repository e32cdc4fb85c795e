//! Finds the column of each field, and adds or promotes columns within Iceberg's rules.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ottla_schema::typed::{Identity, Member, Primitive, Shape};

use super::{Column, Columns, Fields, Kind, PARTITION_ID, Tally, names};

/// The limit counts nested columns too.
const MAX_COLUMNS: i32 = 2_000;
/// Limits the names that the columns remember, because they are stored with every commit.
const MAX_LINK_BYTES: usize = 512 << 10;
const MAX_NAME_CHARS: usize = 120;
const MAX_ALIASES: usize = 16;

/// The names that no top-level field gets: ours, and those of Iceberg's metadata columns.
const RESERVED: [&str; 20] = [
    names::PARTITION,
    names::OFFSET,
    names::TIMESTAMP,
    names::HEADERS,
    names::TOMBSTONE,
    names::UNMAPPED,
    names::OPERATION,
    names::SOURCE_TIME,
    names::KEY,
    names::KEY_BYTES,
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_row_id",
    "_last_updated_sequence_number",
    "_change_type",
    "_change_ordinal",
    "_commit_snapshot_id",
];

impl Columns {
    pub(super) fn of(members: &[Member]) -> Columns {
        let mut root = Fields::default();
        let mut growth = Growth::after(0);
        growth.fields(&mut root, members, true);
        Columns {
            root,
            last_id: growth.last_id,
            version: 0,
            has_typed_values: false,
            has_plain_values: false,
            has_typed_keys: false,
            tally: Some(Tally::default()),
            history: crate::History::default(),
        }
    }

    /// Gives each member a column. Changes nothing if that would exceed a limit.
    pub(crate) fn evolve(&mut self, members: &[Member]) -> Result<(), String> {
        let mut root = self.root.clone();
        let mut growth = Growth::after(self.last_id);
        growth.fields(&mut root, members, true);
        if self.root.count() + growth.last_id - self.last_id > MAX_COLUMNS {
            return Err(format!(
                "the table would have more than {MAX_COLUMNS} columns"
            ));
        }
        if root.link_bytes() > MAX_LINK_BYTES {
            return Err(format!(
                "the names of the table's fields would take more than {MAX_LINK_BYTES} bytes"
            ));
        }
        self.version += u32::from(growth.has_promoted || growth.last_id > self.last_id);
        self.root = root;
        self.last_id = growth.last_id;
        Ok(())
    }
}

impl Fields {
    /// Returns the id of the column that each member is linked to. No two members share a column.
    pub(crate) fn resolve(&self, members: &[Member]) -> Vec<Option<i32>> {
        let mut ids = vec![None; members.len()];
        let mut taken = BTreeSet::new();
        // A renamed field keeps its column even if a new field has taken over its old name, and
        // even if its alias is gone. The link of its new name follows that of the old one.
        let first_link = |member: &Member| self.links.iter().position(|it| it.0 == member.identity);
        let mut order = Vec::from_iter(0..members.len());
        order.sort_by_cached_key(|index| {
            let member = &members[*index];
            (member.aliases.is_empty(), Reverse(first_link(member)))
        });
        for index in order {
            let member = &members[index];
            let mut linked = self.linked(&member.identity, &member.shape);
            ids[index] = linked.find(|id| taken.insert(*id));
        }
        ids
    }

    /// Returns the ids of the columns that are linked to `identity` and can hold `shape`.
    fn linked(&self, identity: &Identity, shape: &Shape) -> impl Iterator<Item = i32> {
        let links = self
            .links
            .iter()
            .filter(move |link| link.0 == *identity || Identity::Column(link.1) == *identity);
        links.map(|link| link.1).filter(move |id| {
            let mut columns = self.columns.iter();
            columns.any(|column| column.id == *id && can_hold(&column.kind, shape))
        })
    }

    /// Returns whether another field number of the same Protobuf message feeds the column.
    fn is_for_another_number(&self, id: i32, identity: &Identity) -> bool {
        self.links.iter().any(|link| match (link, identity) {
            ((Identity::Number(theirs, _), linked), Identity::Number(ours, _)) => {
                *linked == id && theirs == ours
            }
            _ => false,
        })
    }

    fn link(&mut self, identity: &Identity, id: i32) {
        let link = (identity.clone(), id);
        if !self.links.contains(&link) {
            self.links.push(link);
        }
    }

    /// Links an old name. If no record has had that name, its link comes before the new name's.
    fn link_alias(&mut self, alias: &Identity, current: &Identity, id: i32) {
        let place = |identity: &Identity| self.links.iter().position(|it| it.0 == *identity);
        match (place(alias), place(current)) {
            (None, Some(place)) => self.links.insert(place, (alias.clone(), id)),
            _ => self.link(alias, id),
        }
    }

    fn link_bytes(&self) -> usize {
        fn within(kind: &Kind) -> usize {
            match kind {
                Kind::Primitive(_) => 0,
                Kind::Struct(fields) => fields.link_bytes(),
                Kind::List(inner) | Kind::Map(_, inner) => within(&inner.kind),
            }
        }
        let own = self.links.iter().map(|(identity, _)| match identity {
            Identity::Name(name) | Identity::Number(name, _) | Identity::Added(name) => {
                name.len() + 16
            }
            Identity::Column(_) => 16,
        });
        let nested = self.columns.iter().map(|column| within(&column.kind));
        own.chain(nested).sum()
    }

    /// Returns a name that needs no escaping, and that differs from the others in more than case.
    fn free_name(&self, member: &Member, is_root: bool) -> String {
        let wanted = escaped_name(member);
        let mut taken = BTreeSet::from_iter(self.columns.iter().map(|it| it.name.to_lowercase()));
        if is_root && !matches!(member.identity, Identity::Added(_)) {
            taken.extend(RESERVED.map(str::to_owned));
        }
        let mut name = wanted.clone();
        let mut number = 1;
        while taken.contains(&name.to_lowercase()) {
            number += 1;
            name = format!("{wanted}_{number}");
        }
        name
    }
}

fn escaped_name(member: &Member) -> String {
    let letters = member.name.chars().take(MAX_NAME_CHARS);
    let letters = letters.map(|c| if c.is_alphanumeric() { c } else { '_' });
    let name = Some(String::from_iter(letters)).filter(|name| !name.is_empty());
    name.unwrap_or_else(|| "_".to_owned())
}

impl Column {
    /// Whether the column has the member's name, with or without a number.
    pub(super) fn is_named_after(&self, member: &Member) -> bool {
        let is_number = |it: &str| {
            it.strip_prefix('_')
                .is_some_and(|it| it.parse::<u32>().is_ok())
        };
        let suffix = self.name.strip_prefix(&escaped_name(member));
        suffix.is_some_and(|it| it.is_empty() || is_number(it))
    }
}

/// Returns the type that holds the values of both, if Iceberg can promote a column to it.
fn promoted(a: Primitive, b: Primitive) -> Option<Primitive> {
    use Primitive::{Decimal, Double, Float, Int, Long};
    match (a, b) {
        (Int, Long) | (Long, Int) => Some(Long),
        (Float, Double) | (Double, Float) => Some(Double),
        (Decimal(one, scale), Decimal(other, same)) if scale == same => {
            Some(Decimal(one.max(other), scale))
        }
        _ => (a == b).then_some(a),
    }
}

pub(crate) fn can_share_column(one: &Shape, other: &Shape) -> bool {
    can_hold(&Growth::after(0).kind(one), other)
}

fn can_hold(kind: &Kind, shape: &Shape) -> bool {
    match (kind, shape) {
        (Kind::Primitive(ours), Shape::Primitive(theirs)) => promoted(*ours, *theirs).is_some(),
        (Kind::Struct(_), Shape::Struct(_)) => true,
        (Kind::List(element), Shape::List(shape)) => can_hold(&element.kind, shape),
        (Kind::Map(key, value), Shape::Map(of_key, shape)) => {
            key.kind == Kind::Primitive(*of_key) && can_hold(&value.kind, shape)
        }
        _ => false,
    }
}

struct Growth {
    last_id: i32,
    has_promoted: bool,
}

impl Growth {
    fn after(last_id: i32) -> Growth {
        Growth {
            last_id,
            has_promoted: false,
        }
    }

    /// Returns a column with the next id. The caller sets its kind.
    fn column(&mut self, name: &str) -> Column {
        self.last_id += 1;
        Column {
            id: self.last_id,
            name: name.to_owned(),
            kind: Kind::Primitive(Primitive::Binary),
        }
    }

    /// Numbers a struct's new columns before their children. A catalog numbers the columns of a new
    /// table in the same order.
    fn fields(&mut self, fields: &mut Fields, members: &[Member], is_root: bool) {
        let known = self.last_id;
        if members.len() > MAX_COLUMNS as usize {
            self.last_id += MAX_COLUMNS + 1;
            return;
        }
        let mut ids = fields.resolve(members);
        for (index, member) in members.iter().enumerate() {
            if ids[index].is_some() {
                continue;
            }
            let aliases = member.aliases.iter().take(MAX_ALIASES);
            let linked = |alias| fields.linked(alias, &member.shape);
            let aliased = aliases.flat_map(linked).find(|id| {
                !ids.contains(&Some(*id)) && !fields.is_for_another_number(*id, &member.identity)
            });
            let id = aliased.unwrap_or_else(|| {
                let column = self.column(&fields.free_name(member, is_root));
                // The columns of the key and the value come before those that every row has.
                let is_last =
                    matches!(&member.identity, Identity::Added(it) if it.starts_with('_'));
                let place = fields.columns.iter().position(|it| it.id == PARTITION_ID);
                let place = place.filter(|_| !is_last && known > 0);
                let place = place.unwrap_or(fields.columns.len());
                fields.columns.insert(place, column);
                self.last_id
            });
            fields.link(&member.identity, id);
            ids[index] = Some(id);
        }
        for (member, id) in members.iter().zip(ids.into_iter().flatten()) {
            for alias in member.aliases.iter().take(MAX_ALIASES) {
                fields.link_alias(alias, &member.identity, id);
            }
            match fields.columns.iter_mut().find(|column| column.id == id) {
                Some(column) if id > known => column.kind = self.kind(&member.shape),
                Some(column) => self.widen(&mut column.kind, &member.shape),
                None => {}
            }
        }
    }

    fn kind(&mut self, shape: &Shape) -> Kind {
        match shape {
            Shape::Primitive(primitive) => Kind::Primitive(*primitive),
            Shape::Struct(members) => {
                let mut fields = Fields::default();
                self.fields(&mut fields, members, false);
                Kind::Struct(fields)
            }
            Shape::List(shape) => {
                let mut element = self.column("element");
                element.kind = self.kind(shape);
                Kind::List(element.into())
            }
            Shape::Map(of_key, shape) => {
                let mut key = self.column("key");
                let mut value = self.column("value");
                (key.kind, value.kind) = (Kind::Primitive(*of_key), self.kind(shape));
                Kind::Map(key.into(), value.into())
            }
        }
    }

    fn widen(&mut self, kind: &mut Kind, shape: &Shape) {
        match (kind, shape) {
            (Kind::Primitive(ours), Shape::Primitive(theirs)) => {
                let wider = promoted(*ours, *theirs).unwrap_or(*ours);
                self.has_promoted |= std::mem::replace(ours, wider) != wider;
            }
            (Kind::Struct(fields), Shape::Struct(members)) => self.fields(fields, members, false),
            (Kind::List(inner), Shape::List(shape))
            | (Kind::Map(_, inner), Shape::Map(_, shape)) => {
                self.widen(&mut inner.kind, shape);
            }
            _ => {}
        }
    }
}
