//! Share groups in backups, restores and links between real brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_archive::backup;
use ottla_client::group::configs;
use ottla_client::group::offsets::OffsetKind;
use ottla_client::share::AcknowledgeType::{self, Accept, Release};
use ottla_client::share::{Acknowledgement, FetchLimits, ShareConsumer};
use ottla_testkit::wait::until;

use crate::restore::{Site, now_ms};

const STATE_TOPIC: &str = "__share_group_state";
const RESET: &str = "share.auto.offset.reset";
const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";

fn start(folder: &tempfile::TempDir, name: &str, more: &[&str]) -> Site {
    let few = ["share.coordinator.state.topic.num.partitions=1"];
    Site::start(folder, name, &[&few, more].concat())
}

/// Creates the topic `jobs` with six records, which the group `w` reads from the start.
fn fill(site: &Site) {
    site.run("topic create jobs -p 1");
    site.run("produce jobs 0 1 2 3 4 5");
    site.run(&format!("group config w --set {RESET}=earliest"));
}

fn join(site: &Site, group: &str, topic: &str) -> ShareConsumer {
    ShareConsumer::join(site.cluster(), group, &[topic.to_owned()]).unwrap()
}

/// Acquires one record for each verdict, acknowledges them and leaves. Returns their offsets.
fn work(site: &Site, group: &str, topic: &str, verdicts: &[AcknowledgeType]) -> Vec<i64> {
    let mut member = join(site, group, topic);
    let mut records = Vec::new();
    until(|| {
        let limits = FetchLimits {
            records: verdicts.len() - records.len(),
            size_bytes: 1 << 20,
            wait: Duration::from_secs(1),
        };
        records.extend(member.fetch(limits).unwrap());
        records.len() == verdicts.len()
    });
    let all = records.iter().zip(verdicts);
    let all = Vec::from_iter(all.map(|(record, verdict)| Acknowledgement::of(record, *verdict)));
    for result in member.acknowledge(&all) {
        result.unwrap();
    }
    member.close().unwrap();
    records.iter().map(|record| record.offset).collect()
}

fn starts(site: &Site, group: &str) -> Vec<i64> {
    let starts = OffsetKind::ShareStart.read(&mut site.cluster(), group);
    starts.unwrap().into_values().collect()
}

fn key(site: &Site, group: &str, key: &str) -> Option<String> {
    let mut keys = configs::read(&mut site.cluster(), group).unwrap();
    keys.remove(key).unwrap()
}

/// Returns a time after everything that has happened and before everything that follows.
fn mark_time() -> i64 {
    let time_ms = now_ms() + 1;
    until(|| now_ms() > time_ms);
    time_ms
}

/// Writes share state for another group until the coordinator deletes its old records.
fn checkpoint(site: &Site) {
    let first_offset = || site.run(&format!("consume {STATE_TOPIC} -n 1 -f %o"));
    site.run("topic create wide -p 50 --if-not-exists");
    let offsets = BTreeMap::from_iter((0..50).map(|index| (("wide".to_owned(), index), 0)));
    let (before, mut cluster) = (first_offset(), site.cluster());
    until(|| {
        for _ in 0..50 {
            assert_eq!(cluster.alter_share_offsets("filler", &offsets).unwrap(), 0);
        }
        first_offset() != before
    });
}

fn backup_after(site: &Site, time_ms: i64) {
    until(|| {
        let newest = site.try_catalog().and_then(|it| it.newest().ok());
        newest.is_some_and(|newest| newest.time_ms > time_ms)
    });
}

#[test]
fn a_share_group_is_restored_to_any_time_and_under_other_names() {
    let folder = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| start(&folder, name, &[]));
    source.run("topic create dlq.jobs -p 1 -c errors.deadletterqueue.group.enable=true");
    // The group and its keys are newer than this backup.
    source.run("backup create");
    fill(&source);
    source.run(&format!("group config w --set {DEAD_LETTERS}=dlq.jobs"));
    source.run("group config unused --set consumer.session.timeout.ms=50000");
    work(&source, "w", "jobs", &[Accept, Accept, Release, Accept]);
    let at = mark_time();
    assert_eq!(work(&source, "w", "jobs", &[Accept; 2]), [2, 4]);
    source.run("backup create");

    let line = format!("backup restore --at {at} --suffix -x --group-suffix -x");
    let plan = target.says(&line, 0, &["group \"w-x\" gets 1 position"]);
    assert!(!plan.contains(STATE_TOPIC), "{plan}");
    assert_eq!(key(&target, "w-x", RESET).unwrap(), "earliest");
    assert_eq!(key(&target, "w-x", DEAD_LETTERS).unwrap(), "dlq.jobs-x");
    assert_eq!(work(&target, "w-x", "jobs-x", &[Accept; 4]), [2, 3, 4, 5]);
    assert_eq!(
        key(&target, "unused-x", "consumer.session.timeout.ms"),
        None
    );

    target.run(&format!("group config w --set {RESET}=by_duration:PT1H"));
    let plan = target.run("backup restore");
    assert!(!plan.contains(STATE_TOPIC), "{plan}");
    assert_eq!(starts(&target, "w"), [5]);
    assert_eq!(key(&target, "w", RESET).unwrap(), "by_duration:PT1H");
    assert_eq!(key(&target, "w", DEAD_LETTERS).unwrap(), "dlq.jobs");
    assert!(key(&target, "unused", "consumer.session.timeout.ms").is_some());
    let line = format!("backup restore --rename {STATE_TOPIC}=state");
    target.says(&line, 3, &["to restore"]);
    target.run("backup restore --rename jobs=bare --no-groups");
    assert_eq!(starts(&target, "w"), [5]);
}

#[test]
fn jobs_in_a_partition_that_no_member_has_seen_count_as_lag_and_survive_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let site = start(&folder, "site", &[]);
    site.run("topic create jobs -p 1");
    site.run("group seek w --share -t jobs --to start");
    site.run("topic alter jobs -p 2");
    site.run("produce jobs -p 1 a b");
    let lag = site.run("group lag w -o csv");
    assert!(lag.contains("w,jobs,1,0,2,2,"), "{lag}");
    site.run("backup create");
    site.run("backup restore --suffix 1 --group-suffix 1");
    assert_eq!(work(&site, "w1", "jobs1", &[Accept; 2]), [0, 1]);

    // A copy of a Kafka group, or of an earlier time, may lack the partition.
    let first_only = [(("jobs".to_owned(), 0), 0)].into();
    let code = site.cluster().alter_share_offsets("partial", &first_only);
    assert_eq!(code.unwrap(), 0);
    assert_eq!(work(&site, "partial", "jobs", &[Accept; 2]), [0, 1]);
}

#[test]
fn a_restore_leaves_groups_with_members_or_of_another_type_alone() {
    let folder = tempfile::tempdir().unwrap();
    let wider = ["group.share.max.delivery.count.limit=20"];
    let (source, target) = (start(&folder, "a", &wider), start(&folder, "b", &[]));
    fill(&source);
    source.run("group config w --set share.delivery.count.limit=20");
    work(&source, "w", "jobs", &[Accept; 3]);
    source.run("consume jobs --group c -n 2");
    // This backup lacks the coordinators' topics, so the positions come from its manifest.
    source.run("backup create --topics jobs");

    target.run("topic create other -p 1");
    target.run("produce other x");
    target.run("consume other --group w -n 1");
    target.run("group seek c --share -t other --to start");
    let conflicts = ["\"w\" has another type", "\"c\" has another type"];
    target.says("backup restore --topics jobs", 4, &conflicts);
    target.says("backup restore --suffix -x", 0, &conflicts);
    assert_eq!(key(&target, "w", RESET), None);
    assert_eq!(target.cluster().committed("c").unwrap(), BTreeMap::new());

    let member = join(&target, "w-y", "other");
    let line = "backup restore --topics jobs --group-suffix -y";
    target.says(line, 4, &["\"w-y\" has members"]);
    member.close().unwrap();
    let refused = "share.delivery.count.limit of group \"w-y\" cannot be set";
    target.says(line, 7, &[refused]);
    assert_eq!(key(&target, "w-y", RESET).unwrap(), "earliest");
    assert_eq!(work(&target, "w-y", "jobs", &[Accept]), [3]);
}

#[test]
fn a_backup_does_not_need_the_records_that_the_share_coordinator_deletes() {
    let folder = tempfile::tempdir().unwrap();
    let site = start(&folder, "data", &[]);
    fill(&site);
    work(&site, "w", "jobs", &[Accept]);
    site.run("backup create");
    work(&site, "w", "jobs", &[Accept]);
    let at = mark_time();
    work(&site, "w", "jobs", &[Accept]);
    checkpoint(&site);
    site.run("backup create");
    let line = format!("backup restore --at {at} --suffix 1 --group-suffix 1");
    site.says(&line, 0, &["start offsets of the last backup"]);
    assert_eq!(starts(&site, "w1"), [1]);

    // The next checkpoint comes after the backup has chosen its time, and before it copies.
    work(&site, "w", "jobs", &[Accept]);
    let mut during = Some(|| checkpoint(&site));
    let mut watcher = |_: &backup::Progress| {
        during.take().into_iter().for_each(|action| action());
        true
    };
    let (cluster, catalog) = (&mut site.cluster(), site.catalog());
    let created = backup::create(cluster, &catalog, &|_| true, true, None, &mut watcher).unwrap();
    assert!(created.errors.is_empty() && created.holes.is_empty());
    assert!(created.manifest.lacks.is_empty());
    assert!(!created.manifest.current().any(|it| it.name == STATE_TOPIC));
    site.run("backup verify");
    site.run("backup restore --topics jobs --suffix 2 --group-suffix 2");
    assert_eq!(starts(&site, "w2"), [4]);
}

#[test]
fn continuous_archiving_of_one_topic_includes_the_state_of_its_share_groups() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.archive.url={}/archive", folder.path().display());
    let archiving = [
        &*url,
        "ottla.archive.topics=jobs",
        "ottla.archive.interval.ms=500",
    ];
    let site = start(&folder, "data", &archiving);
    fill(&site);
    work(&site, "w", "jobs", &[Accept, Release, Accept]);
    let at = mark_time();
    work(&site, "w", "jobs", &[Accept; 3]);
    backup_after(&site, mark_time());
    checkpoint(&site);
    backup_after(&site, mark_time());
    let findings = site.says("backup verify", 0, &[]);
    assert!(!findings.contains(STATE_TOPIC), "{findings}");
    let newest = site.catalog().newest().unwrap();
    assert!(newest.current().any(|topic| topic.name == STATE_TOPIC));
    site.run(&format!(
        "backup restore --at {at} --suffix 1 --group-suffix 1"
    ));
    assert_eq!(work(&site, "w1", "jobs1", &[Accept; 2]), [1, 2]);
}

/// Waits until the notes of a link contain `words`.
fn soon_notes(site: &Site, link: &str, words: &str) {
    until(|| {
        let status = site.run(&format!("link status {link} -o json"));
        status.contains(words)
    });
}

#[test]
fn a_link_follows_share_groups_through_a_promotion_and_a_failback() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| start(&folder, name, &[]));
    fill(&old);
    old.run("group config w --set share.delivery.count.limit=7");
    work(&old, "w", "jobs", &[Accept, Release]);
    old.run("group seek taken --share -t jobs --to 1");
    old.run("consume jobs --group queue -n 1");
    new.run("topic create other -p 1");
    new.run("produce other x");
    new.run("consume other --group taken -n 1");
    new.run("group seek queue --share -t other --to start");
    new.run(&format!(
        "link create out --from {} --topics jobs",
        old.address()
    ));
    until(|| starts(&new, "w") == [1]);
    assert_eq!(key(&new, "w", "share.delivery.count.limit").unwrap(), "7");
    for group in ["taken", "queue"] {
        let note = format!("{group}\\\" is left out: it has another type here");
        soon_notes(&new, "out", &note);
    }

    let beyond = [(("jobs".to_owned(), 0), 100)].into();
    assert_eq!(
        old.cluster().alter_share_offsets("far", &beyond).unwrap(),
        0
    );
    until(|| starts(&new, "far") == [6]);

    // An unchanged start offset is not set again, which would forget that offset 2 is finished.
    assert_eq!(work(&new, "w", "jobs", &[Release, Accept]), [1, 2]);
    for offset in [2, 3] {
        old.run(&format!("group seek z --share -t jobs --to {offset}"));
        until(|| starts(&new, "z") == [offset]);
    }
    assert_eq!(work(&new, "w", "jobs", &[Release; 2]), [1, 3]);

    let member = join(&new, "w", "jobs");
    work(&old, "w", "jobs", &[Accept; 3]);
    old.run("group config w --reset share.delivery.count.limit");
    soon_notes(&new, "out", "w\\\" is left out: it has members here");
    soon_notes(&new, "out", "w\\\" are left out: it has members here");
    assert_eq!(starts(&new, "w"), [1]);
    member.close().unwrap();
    work(&old, "w", "jobs", &[Accept]);
    new.run("link promote out");
    assert_eq!(starts(&new, "w"), [5]);
    assert_eq!(key(&new, "w", "share.delivery.count.limit"), None);

    // The old source finishes records that only it has. They must not hide the new ones.
    old.run("produce jobs late later");
    assert_eq!(work(&old, "w", "jobs", &[Accept; 3]), [5, 6, 7]);
    new.run("produce jobs 6 7");
    assert_eq!(work(&new, "w", "jobs", &[Accept]), [5]);
    let from = new.address();
    old.run(&format!(
        "link create back --from {from} --topics jobs --set-aside"
    ));
    old.run("link promote back");
    assert_eq!(work(&old, "w", "jobs", &[Accept; 2]), [6, 7]);
}
