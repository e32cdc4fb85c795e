//! Access control lists, with Kafka's names and protocol codes.

mod decision;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Principal;
pub use decision::{Decision, Policy};

/// As a literal resource name, matches every resource of its type. As a host, matches every host.
const WILDCARD: &str = "*";
/// The name of the only resource of type `Cluster`.
pub const CLUSTER: &str = "kafka-cluster";

macro_rules! coded {
    ($name:ident { $($variant:ident = $code:literal),* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name {
            $($variant = $code),*
        }

        impl $name {
            pub const ALL: &[$name] = &[$($name::$variant),*];

            /// Returns the name as Kafka's tools print it: `DESCRIBE_CONFIGS`.
            pub fn name(self) -> String {
                in_capitals(&format!("{self:?}"))
            }

            /// Parses a name, ignoring case, `_` and `-`.
            pub fn from_name(name: &str) -> Option<$name> {
                let name = name.replace(['_', '-'], "");
                let is_meant = |one: &$name| format!("{one:?}").eq_ignore_ascii_case(&name);
                $name::ALL.iter().copied().find(is_meant)
            }

            pub fn from_code(code: i8) -> Option<$name> {
                $name::ALL.iter().copied().find(|one| *one as i8 == code)
            }
        }
    };
}

fn in_capitals(camel_case: &str) -> String {
    let mut name = String::new();
    for letter in camel_case.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

coded!(ResourceType {
    Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7
});
coded!(PatternType { Literal = 3, Prefixed = 4 });
coded!(Permission { Deny = 2, Allow = 3 });
coded!(Operation {
    All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8,
    ClusterAction = 9, DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12,
    CreateTokens = 13, DescribeTokens = 14, TwoPhaseCommit = 15
});

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub name: Arc<str>,
    pub principal: Principal,
    pub host: Arc<str>,
    pub operation: Operation,
    pub permission: Permission,
}

/// All ACLs of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls(BTreeMap<(ResourceType, PatternType), ByName>);

/// ACLs by resource name. Neither the map nor any of its sets is ever empty.
type ByName = BTreeMap<Arc<str>, BTreeSet<Acl>>;

impl Acls {
    pub fn insert(&mut self, acl: Acl) {
        let names = self
            .0
            .entry((acl.resource_type, acl.pattern_type))
            .or_default();
        names.entry(Arc::clone(&acl.name)).or_default().insert(acl);
    }

    pub fn remove(&mut self, acl: &Acl) {
        if let Some(names) = self.0.get_mut(&(acl.resource_type, acl.pattern_type))
            && let Some(same) = names.get_mut(&acl.name)
            && same.remove(acl)
            && same.is_empty()
        {
            names.remove(&acl.name);
            self.0.retain(|_, names| !names.is_empty());
        }
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        let names = self.0.get(&(acl.resource_type, acl.pattern_type));
        names
            .and_then(|names| names.get(&acl.name))
            .is_some_and(|same| same.contains(acl))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }

    /// Returns the ACLs whose pattern matches a resource.
    pub fn of<'a>(
        &'a self,
        resource_type: ResourceType,
        name: &str,
    ) -> impl Iterator<Item = &'a Acl> {
        let literal = self.0.get(&(resource_type, PatternType::Literal));
        let literal = [name, WILDCARD].map(|name| literal?.get(name));
        let prefixed = self.0.get(&(resource_type, PatternType::Prefixed));
        let mut end = Bound::Included(name);
        // Search the prefixes backwards. On an entry that is not a prefix of the resource name,
        // skip to the prefix that the two have in common.
        let prefixed = std::iter::from_fn(move || {
            loop {
                let (found, acls) = prefixed?
                    .range::<str, _>((Bound::Unbounded, end))
                    .next_back()?;
                let common = found.bytes().zip(name.bytes()).take_while(|(a, b)| a == b);
                let common = &name[..name.floor_char_boundary(common.count())];
                if common.len() == found.len() {
                    end = Bound::Excluded(common);
                    return Some(acls);
                }
                end = Bound::Included(common);
            }
        });
        literal.into_iter().flatten().chain(prefixed).flatten()
    }
}
