//! Creates the link, promotes it and moves the producers to the west, and fails back with a link in
//! the other direction.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_link::admin::{self, Lacking, Selection};
use ottla_link::definition::Link;
use ottla_platform::sleep;
use ottla_protocol::types::TopicId;

use super::reads::find_topic_id;
use super::restores::topic_names;
use super::{Operator, addresses};
use crate::cluster::copies::oracle::{Finding, Side, Verdict};
use crate::cluster::copies::scenario::Failover;
use crate::cluster::copies::shared::Phase;

/// After this many attempts, a planned failover no longer waits for the link.
const CATCH_UP_ATTEMPTS: u32 = 3;
/// A fenced failover is forced after this many attempts, because a topic may have been stopped.
const FENCED_ATTEMPTS: u32 = 10;
const FENCE_WAIT: Duration = Duration::from_secs(20);
/// The time that a broker needs to get the newest metadata when the faults have ended.
const METADATA_DELAY: Duration = Duration::from_secs(2);

/// Returns the name of the link that runs in a cluster.
pub(super) fn link_name(side: Side) -> String {
    format!("from-{}", side.other())
}

impl Operator {
    /// Creates the link of a cluster. The link of an interrupted attempt is deleted first.
    pub(super) fn create_link(&mut self, side: Side) -> Verdict {
        self.delete_link(side)?;
        self.note(format!("creates the link in {side}"));
        let topics = self.shared.scenario.topics_in(Side::West);
        let link = Link {
            name: link_name(side),
            from: addresses(side.other(), 0).join(","),
            topics: Vec::from_iter(topics.iter().map(|topic| topic.name)).join("|"),
            ..Link::default()
        };
        let mut here = self.connect(side)?;
        let mut source = self.connect(side.other())?;
        admin::create(&mut here, &mut source, link, side == Side::East)?;
        Ok(())
    }

    pub(super) fn delete_link(&mut self, side: Side) -> Verdict {
        let name = link_name(side);
        let mut cluster = self.connect(side)?;
        if admin::names(&mut cluster)?.contains(&name) {
            self.note(format!("deletes the link in {side}"));
            admin::delete(&mut cluster, &name)?;
        }
        Ok(())
    }

    pub(super) fn fail_over(&mut self, failover: Failover) -> Verdict {
        let mut patient_attempts = 0;
        if failover == Failover::Planned {
            patient_attempts = CATCH_UP_ATTEMPTS;
            self.shared.control.lock().holds_producers = true;
            self.until(|it| it.check_producers_have_left(Side::East))?;
        }
        let mut attempts = 0;
        self.until(|it| {
            attempts += 1;
            match failover == Failover::Fenced && attempts <= FENCED_ATTEMPTS {
                true => it.promote_fenced(),
                false => it.promote(attempts > patient_attempts),
            }
        })?;
        self.shared.count("promotions", 1);
        let mut control = self.shared.control.lock();
        control.source = Side::West;
        control.holds_producers = false;
        drop(control);
        if self.shared.scenario.fails_back {
            self.until(|it| it.check_producers_have_left(Side::East))?;
            self.fail_back()?;
        }
        Ok(())
    }

    pub(super) fn check_producers_have_left(&self, side: Side) -> Verdict {
        let is_writing = self.shared.control.lock().is_writing[side as usize];
        match is_writing {
            true => Err(Finding::NotYet(format!("a producer is busy in {side}"))),
            false => Ok(()),
        }
    }

    fn promote(&mut self, at_once: bool) -> Verdict {
        let mut cluster = self.connect(Side::West)?;
        self.note(format!("promotes the link, at once: {at_once}"));
        let lacking = admin::promote(&mut cluster, &link_name(Side::West), at_once)?;
        self.note_promotion(&lacking);
        Ok(())
    }

    fn promote_fenced(&mut self) -> Verdict {
        let (here, source) = (
            &mut self.connect(Side::West)?,
            &mut self.connect(Side::East)?,
        );
        let (name, all) = (link_name(Side::West), Selection::default());
        self.note("promotes the link behind a fence");
        let lacking = admin::promote_fenced(here, source, &name, &all, FENCE_WAIT)?;
        self.shared.count("fenced promotions", 1);
        self.note_promotion(&lacking);
        Ok(())
    }

    fn note_promotion(&self, lacking: &Lacking) {
        for topic in &self.shared.scenario.topics {
            for progress in lacking.partitions.iter().filter(|it| it.at.0 == topic.name) {
                let place = (topic.name, progress.at.1);
                let from = progress.lacks_from().unwrap_or(0);
                let end = progress.end.unwrap_or(0);
                self.note(format!("the west may lack {place:?} from {from} on"));
                let mut oracle = self.shared.oracle.lock();
                oracle.events.left_behind.insert(place, from..end);
            }
        }
        self.note(format!("the link is promoted: {:?}", lacking.notes));
    }

    fn ids_in_east(&mut self) -> Verdict<BTreeMap<&'static str, Option<TopicId>>> {
        let mut cluster = self.connect(Side::East)?;
        let mut ids = BTreeMap::new();
        for topic in &self.shared.scenario.topics {
            ids.insert(topic.name, find_topic_id(&mut cluster, topic.name)?);
        }
        Ok(ids)
    }

    fn fail_back(&mut self) -> Verdict {
        let before = self.until(Operator::ids_in_east)?;
        let began_ms = self.shared.now_ms();
        self.shared.oracle.lock().events.failback_ms = Some(began_ms..i64::MAX);
        self.until(|it| it.create_link(Side::East))?;
        let ended_ms = self.shared.now_ms();
        self.shared.oracle.lock().events.failback_ms = Some(began_ms..ended_ms);
        self.shared.count("failbacks", 1);
        // During the faults, a broker may answer from old metadata.
        self.wait(|shared| shared.phase() == Phase::Healed);
        sleep(METADATA_DELAY);
        let names = self.until(|it| Ok(topic_names(&mut it.connect(Side::East)?)?))?;
        for (name, id) in self.until(Operator::ids_in_east)? {
            if before[name] != id || names.contains(&format!("set-aside-1.{name}")) {
                self.note(format!("the failback has truncated or replaced {name}"));
                self.shared.oracle.lock().events.replaced.insert(name);
                self.shared.count("topics set aside", 1);
            }
        }
        Ok(())
    }
}
