//! Finds the source's ACLs, quotas and users that this cluster lacks. It does not list those that
//! only this cluster has.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::error::{ErrorKind, Outcome};
use ottla_client::users;
use ottla_client::visibility::Visibility;
use ottla_protocol::messages::{DescribeUserScramCredentialsRequest, Request as _};
use ottla_security::credential::ScramMechanism;

use super::{Check, Kind, Verdict};
use crate::access::{self, Entry};

type Users = BTreeMap<String, BTreeSet<i8>>;

fn read_users(cluster: &mut Cluster) -> Outcome<Users> {
    let mut all = Users::new();
    for (name, one) in users::credentials(cluster)? {
        all.entry(name).or_default().insert(one.mechanism);
    }
    Ok(all)
}

impl Check<'_> {
    fn unseen(&mut self, (kind, what, right): (Kind, &str, &str)) {
        let text =
            format!("the source's {what} cannot be seen: the user lacks {right} on that cluster");
        self.list.add(Verdict::Unknown, kind, None, &text);
    }

    /// Reads from the source. Returns `None`, and says why, if the user lacks the right.
    fn read_with<T>(
        &mut self,
        part: (Kind, &str, &str),
        read: impl FnOnce(&mut Cluster) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        match read(self.source) {
            Err(error) if error.kind == ErrorKind::AccessDenied => {
                self.unseen(part);
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Lists what is missing. An assessment only counts it, and names the flag that copies it.
    fn missing(&mut self, kind: Kind, (what, flag): (&str, &str), missing: Vec<String>) {
        if self.assessment.is_none() {
            for text in missing {
                self.list.add(Verdict::Differs, kind, None, &text);
            }
        } else if !missing.is_empty() {
            let count = missing.len();
            let text = format!("{count} {what} must be copied with `ottla link create {flag}`");
            self.list.add(Verdict::Note, kind, None, &text);
        }
    }

    pub(super) fn acls(&mut self) -> Outcome {
        let theirs = self.read_with((Kind::Acl, "ACLs", "DESCRIBE"), access::read_acls)?;
        let mut theirs = theirs.flatten().unwrap_or_default();
        theirs.retain(|acl| !(access::is_fence(acl) && self.link.fences.contains_key(&*acl.name)));
        if theirs.is_empty() {
            return Ok(());
        }
        let ours = self
            .here
            .as_deref_mut()
            .map(access::read_acls)
            .transpose()?;
        if matches!(ours, Some(None)) {
            let text = format!(
                "the source has {} ACL(s), but this cluster has no authorizer and allows all",
                theirs.len()
            );
            self.list.add(Verdict::Differs, Kind::Acl, None, &text);
            return Ok(());
        }
        let ours = BTreeSet::from_iter(ours.flatten().into_iter().flatten());
        let mut missing = Vec::new();
        for acl in theirs.iter().filter(|acl| !ours.contains(*acl)) {
            let text = format!("the ACL {} is only at the source", acl.shown());
            if access::is_fence(acl) {
                let text = format!("{text}; a link never copies it, because fences have this form");
                (self.list).add(Verdict::Differs, Kind::Acl, Some(&acl.name), &text);
            } else {
                missing.push(text);
            }
        }
        self.missing(Kind::Acl, ("ACL(s)", "--acls"), missing);
        Ok(())
    }

    pub(super) fn quotas(&mut self) -> Outcome {
        let part = (Kind::Quota, "quotas", "DESCRIBE_CONFIGS");
        let theirs = self.read_with(part, ottla_client::quotas::all)?;
        let Some(theirs) = theirs.filter(|all| !all.is_empty()) else {
            return Ok(());
        };
        let ours = self.here.as_deref_mut().map(ottla_client::quotas::all);
        let ours = ours.transpose()?.unwrap_or_default();
        let ours = BTreeMap::from_iter(ours.iter().map(|it| (it.slot(), it.value)));
        let mut missing = Vec::new();
        for quota in &theirs {
            let shown = quota.shown();
            let text = match (ours.get(&quota.slot()), access::refusal(quota)) {
                (Some(here), _) if *here == quota.value => continue,
                (Some(here), _) => format!("the source's quota {shown} is {here} here"),
                (None, Some(why)) => format!("the quota {shown} cannot be copied: {why}"),
                (None, None) => {
                    missing.push(format!("the quota {shown} is only at the source"));
                    continue;
                }
            };
            self.list.add(Verdict::Differs, Kind::Quota, None, &text);
        }
        self.missing(Kind::Quota, ("quota(s)", "--quotas"), missing);
        Ok(())
    }

    pub(super) fn users(&mut self) -> Outcome {
        if !self.source.serves(DescribeUserScramCredentialsRequest::KEY) {
            let text = "the source is too old to list its users";
            self.list.add(Verdict::Unknown, Kind::User, None, text);
            return Ok(());
        }
        // Apache Kafka never answers a request for all users that it denies.
        if self.visibility == Some(Visibility::Unknown) {
            self.unseen((Kind::User, "users", "DESCRIBE"));
            return Ok(());
        }
        let theirs = self.read_with((Kind::User, "users", "DESCRIBE"), read_users)?;
        let Some(theirs) = theirs.filter(|all| !all.is_empty()) else {
            return Ok(());
        };
        let ours = self.here.as_deref_mut().map(read_users).transpose()?;
        let ours = ours.unwrap_or_default();
        let missing = theirs.iter().filter_map(|(name, there)| {
            let Some(here) = ours.get(name) else {
                return Some(format!("user \"{name}\" is only at the source"));
            };
            let mechanism = ScramMechanism::from_code(*there.difference(here).next()?)?.name();
            Some(format!(
                "user \"{name}\" has {mechanism} only at the source"
            ))
        });
        self.missing(Kind::User, ("user(s)", "--users-from"), missing.collect());
        Ok(())
    }
}
