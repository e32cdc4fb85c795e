//! Commands that set the configuration and the mode of a subject, of a context (`:.name:`), or,
//! without a subject, of the default context. Aliases are not followed, because these commands are
//! how aliases are set.

use super::delete::check_unreferenced;
use super::{Command, Decision, not_permitted};
use crate::bodies::{Config, ConfigChange, Deleted, Mode, Policy};
use crate::error::{Error, Result};
use crate::index::VersionRef;
use crate::records::{Change, Configured};
use crate::subject::Subject;
use crate::view::View;

#[derive(Clone, Debug)]
pub struct SetConfig {
    pub subject: Option<String>,
    pub change: ConfigChange,
}

impl Command for SetConfig {
    type Reply = ConfigChange;

    fn decide(&self, view: &View<'_>) -> Result<Decision<ConfigChange>> {
        let subject = Subject::or_default_context(self.subject.as_deref());
        subject.check_for_settings()?;
        let level = self
            .change
            .compatibility
            .as_deref()
            .map(str::parse)
            .transpose()?;
        let mut settings = self.change.settings.clone();
        if let Some(policy) = &mut settings.compatibility_policy {
            *policy = policy.parse::<Policy>()?.to_string();
        }
        for rules in settings
            .default_rule_set
            .iter_mut()
            .chain(&mut settings.override_rule_set)
        {
            rules.check()?;
        }
        if let Some(alias) = settings.alias.as_ref().filter(|alias| !alias.is_empty()) {
            subject.in_same_context(alias).check_for_schemas()?;
        }
        view.writable(&subject)?;
        let old = view
            .index
            .configs
            .get(&subject)
            .map(|old| Configured::clone(old))
            .unwrap_or_default();
        let new = Configured {
            level: level.or(old.level),
            settings: old.settings.under(settings.clone()),
            others: old.others,
        };
        let reply = ConfigChange {
            compatibility: level.map(|level| level.to_string()),
            settings,
        };
        Ok(view.decision(&[Change::Config(subject, Some(new.into()))], reply))
    }
}

#[derive(Clone, Debug)]
pub struct DeleteConfig {
    pub subject: Option<String>,
}

impl Command for DeleteConfig {
    /// The previous configuration.
    type Reply = Config;

    fn decide(&self, view: &View<'_>) -> Result<Decision<Config>> {
        let subject = Subject::or_default_context(self.subject.as_deref());
        let old = view
            .config(self.subject.as_deref(), false)
            .map_err(|_| Error::no_subject(&subject))?;
        view.writable(&subject)?;
        let change = view
            .index
            .configs
            .get(&subject)
            .map(|_| Change::Config(subject, None));
        Ok(view.decision(change.as_slice(), old))
    }
}

#[derive(Clone, Debug)]
pub struct SetMode {
    pub subject: Option<String>,
    pub mode: Mode,
    /// Without `force`, IMPORT requires an empty scope: it is rejected if live versions exist, and
    /// removes soft-deleted ones.
    pub force: bool,
}

impl Command for SetMode {
    type Reply = Mode;

    fn decide(&self, view: &View<'_>) -> Result<Decision<Mode>> {
        let scope = Subject::or_default_context(self.subject.as_deref());
        scope.check_for_settings()?;
        let mut changes = Vec::new();
        if self.mode == Mode::Import && !self.force && view.mode_in_force(&scope) != Mode::Import {
            let all: Vec<_> = view
                .index
                .all(Deleted::With)
                .filter(|one| scope.covers(one.subject))
                .collect();
            if all.iter().any(|one| !one.entry.deleted) {
                let message = "Schemas already exist; force=true imports in addition to them";
                return Err(not_permitted(message.to_owned()));
            }
            check_unreferenced(view, &all, true)?;
            changes.extend(all.iter().map(VersionRef::tombstone));
        }
        changes.push(Change::Mode(scope, Some(self.mode)));
        Ok(view.decision(&changes, self.mode))
    }
}

#[derive(Clone, Debug)]
pub struct DeleteMode {
    pub subject: Option<String>,
    /// For a context, also deletes the modes of its subjects.
    pub recursive: bool,
}

impl Command for DeleteMode {
    /// The previous mode.
    type Reply = Mode;

    fn decide(&self, view: &View<'_>) -> Result<Decision<Mode>> {
        let subject = Subject::or_default_context(self.subject.as_deref());
        let mut gone = if self.recursive {
            view.modes_within(&subject)
        } else {
            Vec::new()
        };
        let old = view.mode(self.subject.as_deref(), !gone.is_empty());
        let old = old.map_err(|_| Error::no_subject(&subject))?;
        gone.extend(view.index.modes.contains_key(&subject).then_some(subject));
        let changes = Vec::from_iter(gone.into_iter().map(|one| Change::Mode(one, None)));
        Ok(view.decision(&changes, old))
    }
}
