//! Decides which ACLs and quotas a link creates and removes. It removes only what it has created,
//! and remembers that as a list of hashes in its keys.

use std::collections::BTreeSet;

use ottla_client::acls;
use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_client::quotas::Quota;
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Acl, PatternType};
use ottla_security::quota::Entity;

use crate::definition::Keys;
use crate::moved::Fence;

/// A metadata value holds at most 32 kB.
const HASHES_PER_KEY: usize = 1_500;

/// An ACL or a quota.
pub(crate) trait Entry: Clone {
    /// A cluster has at most one entry for each slot.
    fn slot(&self) -> String;

    /// The hashes of this text are stored, so it must not change between releases.
    fn stored(&self) -> String;

    fn shown(&self) -> String;

    /// FNV-1a, which is the same in every release.
    fn hash(&self) -> u64 {
        let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        self.stored().bytes().fold(0xcbf2_9ce4_8422_2325, step)
    }
}

impl Entry for Acl {
    fn slot(&self) -> String {
        let kinds = [self.resource_type as i8, self.pattern_type as i8];
        let [resource, pattern] = kinds;
        let (operation, permission) = (self.operation as i8, self.permission as i8);
        let (name, principal, host) = (&self.name, &self.principal.0, &self.host);
        format!("{resource} {pattern} {operation} {permission}\0{name}\0{principal}\0{host}")
    }

    fn stored(&self) -> String {
        self.slot()
    }

    fn shown(&self) -> String {
        let (permission, operation) = (self.permission.name(), self.operation.name());
        let resource = self.resource_type.name().to_lowercase().replace('_', " ");
        let (name, principal) = (&self.name, &self.principal);
        let pattern = match self.pattern_type {
            PatternType::Literal => "",
            PatternType::Prefixed => " prefix",
        };
        let shown =
            format!("{permission} {operation} on {resource}{pattern} \"{name}\" for {principal}");
        match &*self.host {
            "*" => shown,
            host => format!("{shown} from {host}"),
        }
    }
}

impl Entry for Quota {
    fn slot(&self) -> String {
        let parts = self.entity.pairs().map(|(kind, name)| match name {
            Some(name) => format!("{kind}={name}\0"),
            None => format!("{kind}\0"),
        });
        String::from_iter(parts) + self.key.as_str()
    }

    fn stored(&self) -> String {
        format!("{}\0{}", self.slot(), self.value.to_bits())
    }

    fn shown(&self) -> String {
        let parts = self.entity.pairs().map(|(kind, name)| match name {
            Some(name) => format!("{kind} \"{name}\""),
            None => format!("the default {kind}"),
        });
        let entity = Vec::from_iter(parts).join(" with ");
        format!("{}={} of {entity}", self.key, self.value)
    }
}

/// Returns `None` if the cluster has no authorizer.
pub(crate) fn read_acls(cluster: &mut Cluster) -> Outcome<Option<Vec<Acl>>> {
    match acls::describe(cluster) {
        Err(error) if error.code == Some(ErrorCode::SECURITY_DISABLED) => Ok(None),
        described => described.map(Some),
    }
}

/// Whether the ACL has the form of a fence. No link copies such an ACL: it may be the fence of an
/// earlier link, and would stop the producers that have moved here.
pub(crate) fn is_fence(acl: &Acl) -> bool {
    *acl == Fence::acl(&acl.name)
}

/// Returns why Ottla cannot have this quota.
pub(crate) fn refusal(quota: &Quota) -> Option<String> {
    let pairs = Vec::from_iter(quota.entity.pairs());
    let kind = Entity::parse(pairs).and_then(|entity| entity.kind(&quota.key));
    let refused = kind.and_then(|kind| kind.rate(quota.value)).err();
    refused.map(|error| error.to_string())
}

/// The changes of one round.
pub(crate) struct Plan<T> {
    pub(crate) create: Vec<T>,
    pub(crate) remove: Vec<T>,
    /// The link's entries before and after the changes. They are stored first, so that an
    /// interrupted round forgets none.
    pub(crate) made: BTreeSet<u64>,
}

impl<T: Entry> Plan<T> {
    /// `made` are the hashes of the entries that the link has created. An entry that somebody has
    /// changed here has another hash, and is no longer the link's.
    pub(crate) fn new(
        theirs: &[T],
        ours: &[T],
        made: &BTreeSet<u64>,
        may_create: impl Fn(&T) -> bool,
    ) -> Plan<T> {
        let (own, foreign): (Vec<_>, Vec<_>) =
            ours.iter().partition(|it| made.contains(&it.hash()));
        let taken = BTreeSet::from_iter(foreign.iter().map(|it| it.slot()));
        let wanted = BTreeSet::from_iter(theirs.iter().map(T::slot));
        let mut made = BTreeSet::from_iter(own.iter().map(|it| it.hash()));
        let is_missing = |it: &&T| !made.contains(&it.hash()) && !taken.contains(&it.slot());
        let create = theirs.iter().filter(is_missing);
        let create = Vec::from_iter(create.filter(|it| may_create(it)).cloned());
        made.extend(create.iter().map(T::hash));
        let remove = own.into_iter().filter(|it| !wanted.contains(&it.slot()));
        Plan {
            create,
            remove: remove.cloned().collect(),
            made,
        }
    }
}

/// Reads the hashes from those of a link's `made` keys that begin with `list`.
pub(crate) fn read_made(made: &Keys, list: &str) -> BTreeSet<u64> {
    let values = made.iter().filter(|(key, _)| key.starts_with(list));
    let hashes = values.flat_map(|(_, value)| value.split(','));
    hashes
        .filter_map(|hash| u64::from_str_radix(hash, 16).ok())
        .collect()
}

/// Returns the changes to a link's `made` keys that store `hashes` as `list`.
pub(crate) fn write_made(
    made: &Keys,
    list: &str,
    hashes: &BTreeSet<u64>,
) -> Vec<(String, Option<String>)> {
    let texts = Vec::from_iter(hashes.iter().map(|hash| format!("{hash:x}")));
    let values = texts.chunks(HASHES_PER_KEY).enumerate();
    let keys = Keys::from_iter(values.map(|(n, some)| (format!("{list}.{n}"), some.join(","))));
    let gone = made.keys().filter(|key| key.starts_with(list));
    let gone = gone.filter(|key| !keys.contains_key(*key));
    let changed = keys.iter().filter(|(key, it)| made.get(*key) != Some(it));
    let changed = changed.map(|(key, value)| (key.clone(), Some(value.clone())));
    changed.chain(gone.map(|key| (key.clone(), None))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(user: &str, value: f64) -> Quota {
        Quota {
            entity: Entity::parse([("user", Some(user))]).unwrap(),
            key: "producer_byte_rate".to_owned(),
            value,
        }
    }

    #[test]
    fn a_link_changes_and_removes_only_what_it_has_created() {
        let made = [
            quota("gone", 1.0),
            quota("raised", 1.0),
            quota("edited", 1.0),
        ];
        let ours = [
            ("gone", 1.0),
            ("raised", 1.0),
            ("edited", 5.0),
            ("own", 1.0),
            ("same", 1.0),
        ];
        let theirs = [
            ("raised", 2.0),
            ("edited", 2.0),
            ("same", 1.0),
            ("new", 1.0),
        ];
        let plan = Plan::new(
            &theirs.map(|(user, value)| quota(user, value)),
            &ours.map(|(user, value)| quota(user, value)),
            &made.iter().map(Quota::hash).collect(),
            |_| true,
        );
        assert_eq!(plan.create, [quota("raised", 2.0), quota("new", 1.0)]);
        assert_eq!(plan.remove, [quota("gone", 1.0)]);
        let made = made[..2].iter().chain(&plan.create).map(Quota::hash);
        assert_eq!(plan.made, made.collect());
    }

    #[test]
    fn the_hashes_survive_their_keys_and_leave_the_other_list_alone() {
        let mut keys = Keys::from([("quotas.0".to_owned(), "7".to_owned())]);
        for count in [4_000, 10, 0] {
            let hashes = BTreeSet::from_iter((0..count).map(|n| u64::MAX - n));
            for (key, value) in write_made(&keys, "acls", &hashes) {
                assert!(value.as_ref().is_none_or(|it| it.len() < 32_000));
                match value {
                    Some(value) => keys.insert(key, value),
                    None => keys.remove(&key),
                };
            }
            assert_eq!(read_made(&keys, "acls"), hashes);
            assert_eq!(write_made(&keys, "acls", &hashes), []);
        }
        assert_eq!(read_made(&keys, "quotas"), [7].into());
    }
}
