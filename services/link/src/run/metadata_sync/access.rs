//! Copies the source's ACLs and quotas, if the link was asked to.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::{acls, quotas};
use ottla_protocol::link::{ACLS, QUOTAS};
use ottla_security::acl::{Acl, Permission};

use super::MetadataSync;
use crate::access::{self, Entry, Plan};
use crate::admin::stored;
use crate::definition::MADE_PREFIX;

const ACLS_PER_REQUEST: usize = 500;

impl MetadataSync<'_> {
    /// Plans the changes, and stores which entries are the link's.
    fn plan<T: Entry>(
        &mut self,
        list: &str,
        [theirs, ours]: [&[T]; 2],
        may_create: impl Fn(&T) -> bool,
    ) -> Outcome<Plan<T>> {
        let link = self.link;
        let plan = Plan::new(
            theirs,
            ours,
            &access::read_made(&link.made, list),
            may_create,
        );
        let changes = access::write_made(&link.made, list, &plan.made);
        if !changes.is_empty() {
            let changes = changes.into_iter();
            let changes = changes.map(|(key, value)| (format!("{MADE_PREFIX}{key}"), value));
            (self.run).write(|| stored::change(&mut self.here, &link.name, changes))?;
        }
        Ok(plan)
    }

    pub(super) fn follow_acls(&mut self) -> Outcome {
        // A source without an authorizer may still store ACLs, so their copies stay.
        let Some(theirs) = access::read_acls(&mut self.source)? else {
            return Ok(());
        };
        let ours = acls::describe(&mut self.here)?;
        let may_create = |acl: &Acl| !access::is_fence(acl);
        let plan = self.plan(ACLS, [&theirs, &ours], may_create)?;
        if plan.create.is_empty() && plan.remove.is_empty() {
            return Ok(());
        }
        self.require_super_user()?;
        // In this order, nobody has a right in between that neither state grants.
        let is_denial = |acl: &Acl| acl.permission == Permission::Deny;
        let (deny, allow): (Vec<_>, Vec<_>) = plan.create.into_iter().partition(is_denial);
        let (undeny, disallow): (Vec<_>, Vec<_>) = plan.remove.into_iter().partition(is_denial);
        let (run, here) = (self.run, &mut self.here);
        for some in deny.chunks(ACLS_PER_REQUEST) {
            run.write(|| acls::create(here, some))?;
        }
        run.write(|| acls::delete(here, &disallow))?;
        for some in allow.chunks(ACLS_PER_REQUEST) {
            run.write(|| acls::create(here, some))?;
        }
        run.write(|| acls::delete(here, &undeny))
    }

    /// Fails unless the brokers' user is a super user, whom no ACL of the source can lock out. Only
    /// such a user may set the key [`ACLS`].
    fn require_super_user(&mut self) -> Outcome {
        let change = [(ACLS.to_owned(), Some(true.to_string()))];
        match stored::validate(&mut self.here, &self.link.name, change) {
            Err(error) if error.kind == ErrorKind::AccessDenied => {
                let what = "the ACLs are not copied, because they could lock out the brokers";
                let error = Error::new(Reason::NotAuthorized, ErrorKind::AccessDenied, what);
                Err(error.why("the brokers' own user is not in super.users"))
            }
            outcome => outcome,
        }
    }

    pub(super) fn follow_quotas(&mut self) -> Outcome {
        let theirs = quotas::all(&mut self.source)?;
        let ours = quotas::all(&mut self.here)?;
        let plan = self.plan(QUOTAS, [&theirs, &ours], |it| access::refusal(it).is_none())?;
        for (all, remove) in [(plan.create, false), (plan.remove, true)] {
            for same in all.chunk_by(|one, next| one.entity == next.entity) {
                let alter = || quotas::alter(&mut self.here, &same[0].entity, same, remove);
                self.run.write(alter)?;
            }
        }
        Ok(())
    }
}
