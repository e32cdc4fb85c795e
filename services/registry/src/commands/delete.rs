//! Deletion takes two steps. After a soft delete, a version is hidden but its id can still be
//! looked up. After a permanent delete it is gone, and its id is never reused.

use std::collections::BTreeSet;

use super::{Command, Decision, not_permitted};
use crate::bodies::{Deleted, Version};
use crate::error::{Code, Error, Result};
use crate::index::VersionRef;
use crate::records::{Change, Entry};
use crate::subject::Subject;
use crate::view::View;

const SOFT_FIRST: &str = "was not deleted first before being permanently deleted";
const SOFT_ALREADY: &str = "was soft deleted. Set permanent=true to delete it permanently";

#[derive(Clone, Debug)]
pub struct DeleteVersion {
    pub subject: String,
    pub version: Version,
    pub permanent: bool,
}

impl Command for DeleteVersion {
    type Reply = i32;

    fn decide(&self, view: &View<'_>) -> Result<Decision<i32>> {
        let subject = view.named(&self.subject);
        let among = match (self.version, self.permanent) {
            (Version::Latest, false) => Deleted::Without,
            _ => Deleted::With,
        };
        let found = view.find(&subject, self.version, among)?;
        let version = found.version;
        let refusal =
            |code, why| Error::new(code, format!("Subject '{subject}' Version {version} {why}"));
        view.writable(&subject)?;
        check_unreferenced(view, &[found], self.permanent)?;
        let changes = match (self.permanent, found.entry.deleted) {
            (true, false) => return Err(refusal(Code::VERSION_NOT_SOFT_DELETED, SOFT_FIRST)),
            (false, true) => return Err(refusal(Code::VERSION_SOFT_DELETED, SOFT_ALREADY)),
            (true, true) => removal(view, &subject, &[found]),
            (false, false) => {
                let entry = Entry {
                    deleted: true,
                    ..found.entry.clone()
                };
                vec![Change::Schema(subject, version, Some(entry))]
            }
        };
        Ok(view.decision(&changes, version))
    }
}

#[derive(Clone, Debug)]
pub struct DeleteSubject {
    pub subject: String,
    pub permanent: bool,
}

impl Command for DeleteSubject {
    type Reply = Vec<i32>;

    fn decide(&self, view: &View<'_>) -> Result<Decision<Vec<i32>>> {
        let subject = view.named(&self.subject);
        let all = view.existing(&subject, Deleted::With)?;
        let live: Vec<_> = view.index.history(&subject, Deleted::Without).collect();
        let gone = if self.permanent { &all } else { &live };
        let refusal = |code, why| Error::new(code, format!("Subject '{subject}' {why}"));
        view.writable(&subject)?;
        check_unreferenced(view, gone, self.permanent)?;
        let changes = match (self.permanent, live.is_empty()) {
            (true, false) => return Err(refusal(Code::SUBJECT_NOT_SOFT_DELETED, SOFT_FIRST)),
            (false, true) => return Err(refusal(Code::SUBJECT_SOFT_DELETED, SOFT_ALREADY)),
            (true, true) => removal(view, &subject, gone),
            // Use the highest version including deleted ones, because compaction drops the earlier
            // record that soft-deleted them.
            (false, false) => vec![Change::DeleteSubject(subject, all[0].version)],
        };
        Ok(view.decision(&changes, gone.iter().rev().map(|one| one.version).collect()))
    }
}

/// Returns the changes that permanently delete these versions. A subject's configuration and mode
/// are deleted with its last version.
fn removal(view: &View<'_>, subject: &Subject, gone: &[VersionRef<'_>]) -> Vec<Change> {
    let mut changes: Vec<_> = gone.iter().map(VersionRef::tombstone).collect();
    if view.index.history(subject, Deleted::With).count() == gone.len() && !subject.is_context() {
        changes.extend(
            view.index
                .configs
                .get(subject)
                .map(|_| Change::Config(subject.clone(), None)),
        );
        changes.extend(
            view.index
                .modes
                .get(subject)
                .map(|_| Change::Mode(subject.clone(), None)),
        );
    }
    changes
}

/// Fails if another schema refers to one of these versions. A soft-deleted schema is still used to
/// decode records, so its references block permanent deletion.
pub(super) fn check_unreferenced(
    view: &View<'_>,
    gone: &[VersionRef<'_>],
    permanent: bool,
) -> Result<()> {
    let gone: BTreeSet<_> = gone.iter().map(VersionRef::place).collect();
    let mut references = view.index.references(if permanent {
        Deleted::With
    } else {
        Deleted::Without
    });
    let held = references.find(|(from, to)| gone.contains(to) && !gone.contains(&from.place()));
    let Some((from, (subject, version))) = held else {
        return Ok(());
    };
    let id = from.entry.id;
    let how = if permanent { " permanently" } else { "" };
    let message = format!(
        "One or more references exist to the schema: the schema with id {id} refers to version \
         {version} of subject '{subject}'; delete that schema{how} first"
    );
    Err(Error::new(Code::REFERENCE_EXISTS, message))
}

#[derive(Clone, Debug)]
pub struct DeleteContext {
    /// `staging`, `.staging` or `:.staging:`.
    pub context: String,
}

impl Command for DeleteContext {
    type Reply = ();

    fn decide(&self, view: &View<'_>) -> Result<Decision<()>> {
        let scope = Subject::of_context(&self.context);
        let name = scope.context.clone();
        if view
            .index
            .all(Deleted::With)
            .any(|one| one.subject.context == name)
        {
            let message = format!("Context '{name}' has subjects; delete them permanently first");
            return Err(Error::new(Code::CONTEXT_NOT_EMPTY, message));
        }
        if scope.is_top() {
            return Err(not_permitted(format!("Context '{name}' cannot be deleted")));
        }
        let change = view.index.contexts.get(&name).map(|_| Change::Context {
            name,
            exists: false,
        });
        Ok(view.decision(change.as_slice(), ()))
    }
}
