//! Gives the name of a deleted topic to another one, and then undeletes the first. After each step,
//! a restore must choose the topic that has the name.

use ottla_admin::deleted_topics::undelete;
use ottla_archive::restore::{self, RestoreRequest};
use ottla_client::error::Reason;
use ottla_client::topics;
use ottla_protocol::types::TopicId;

use super::Operator;
use super::reads::find_topic_id;
use crate::cluster::copies::oracle::{Archive, Finding, Side, Verdict};
use crate::cluster::copies::site::RESTORED;

/// No producer uses this topic, because the records of its second incarnation would be purged.
const REUSED: &str = "reused";

impl Operator {
    pub(super) fn check_reused_name(&mut self) -> Verdict {
        let first = self.until(|it| it.create_reused(None))?;
        self.until(|it| it.check_holder(first))?;
        let second = self.until(|it| it.create_reused(Some(first)))?;
        self.until(|it| it.check_holder(second))?;
        self.until(|it| it.undelete_reused(first))?;
        self.until(|it| it.check_holder(first))?;
        self.shared.count("names used again", 1);
        Ok(())
    }

    /// Deletes the topic `old`, and creates another one of its name.
    fn create_reused(&mut self, old: Option<TopicId>) -> Verdict<TopicId> {
        let mut cluster = self.connect(Side::East)?;
        if old.is_some() && find_topic_id(&mut cluster, REUSED)? == old {
            for (_, outcome) in topics::delete_all(&mut cluster, &[REUSED.to_owned()])? {
                outcome?;
            }
        }
        let new = topics::new_topic(REUSED, 1, 3, &[]);
        if let Err(error) = topics::create(&mut cluster, new, false)
            && error.reason != Reason::TopicExists
        {
            return Err(error.into());
        }
        let id = find_topic_id(&mut cluster, REUSED)?.filter(|id| Some(*id) != old);
        id.ok_or_else(|| Finding::NotYet(format!("{REUSED} is not created")))
    }

    fn undelete_reused(&mut self, id: TopicId) -> Verdict {
        if find_topic_id(&mut self.connect(Side::East)?, REUSED)? != Some(id) {
            self.purge(Side::East, |name| name == REUSED)?;
            self.note(format!("undeletes the first {REUSED}"));
            undelete(&mut self.connect(Side::East)?, REUSED, Some(id), false)?;
        }
        Ok(())
    }

    fn check_holder(&mut self, id: TopicId) -> Verdict {
        let catalog = self.catalog(Archive::Of(Side::East))?;
        let newest = catalog.newest()?;
        if !newest.current().any(|topic| topic.id == id) {
            return Err(Finding::NotYet(format!("{REUSED} has no new backup")));
        }
        let request = RestoreRequest {
            time_ms: Some(newest.time_ms),
            renames: [(REUSED.to_owned(), format!("{RESTORED}{REUSED}"))].into(),
            no_groups: true,
            parallel: 1,
            ..RestoreRequest::default()
        };
        let mut cluster = self.connect(Side::East)?;
        let mut plan = restore::prepare(&catalog, &mut cluster, &request, self.shared.now_ms())?;
        if let Some(obstacle) = plan.obstacles.pop() {
            return Err(obstacle.into());
        }
        if plan.topics.iter().map(|topic| topic.source.id).eq([id]) {
            return Ok(());
        }
        let what = format!("a restore omits the topic that is named {REUSED}");
        Err(Finding::Wrong(what))
    }
}
