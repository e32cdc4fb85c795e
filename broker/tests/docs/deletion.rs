//! Generates `docs/reference/deletion.md`. Its table of removals has the answers of [`decide`].

use ottla_replica::deletion::{ALL_OFFSETS, Guard, Guards, Reason, Rule, decide};

const BEFORE_REMOVALS: &str = "\
# What is deleted when

This page is generated from `replica/src/deletion.rs`, which decides every removal of records.

A **guard** is something that still needs records. The guards of the archive and of a table are \
the
**holds**. A disk is **low** when its free space is below `ottla.disk.warning.free.bytes`.

## Removals

Each removal ignores the guards that its row does not name.

| Removal | Always waits for | Waits unless the disk is low for | Goes on, but keeps the data of |
|---|---|---|---|
";

const BEFORE_GUARDS: &str = "
- A low disk overrides no hold of a tiered topic, and never purges a tiered topic or `_schemas`.
- A broker logs an error when a low disk overrides a hold. For the archive it also counts that in
  `ottla_archive_overruns_total`.
- On a low disk, retention runs and tiered segments are copied at once, and removed files do not
  wait for `file.delete.delay.ms`.
- Retention waits for tombstones only for a limited time, and not at all for `retention.bytes`.
- Records that a copy has not got by their removal are missing from it for good.

## Guards

| Guard | It protects |
|---|---|
";

const HOLDS: &str = "
## When a hold applies

A hold follows from the cluster's metadata, so it applies on every broker. A broker releases only
the records that it has itself seen in a backup or a commit, and only if its log is known to have
the same ones. A broker without the store's URL therefore releases nothing. As a follower, it \
still
deletes what its leader has deleted.

| Hold | A topic has it | It ends with |
|---|---|---|
| table | if its `ottla.table` is not `none` | `ottla topic config NAME --set ottla.table=none` |
| archive | if any registered broker archives it | the topic's name in \
`ottla.archive.topics.exclude` |
| archive | if no broker has `ottla.archive.url` any more, but `ottla.archive.id` is set | \
`ottla cluster config --reset ottla.archive.id` |

Until [feature level 2](../operate/upgrade.md) is finalised, a broker does not know the files of \
the
others. It then holds the topics that its own patterns select, if it has `ottla.archive.url` or \
the
cluster has `ottla.archive.id`.

The backups of release 0.2.0 have no leader epochs and release nothing. During an upgrade from it,
the upgraded brokers therefore wait until the broker with the lowest id is upgraded too.

If no running broker can release a hold, `ottla cluster health` reports `holds_unserved` and names
the command that ends it. A broker that lacks the URL which others have cannot release its holds.
Health reports `holds_unreleased` once they have delayed its retention or compaction for an hour.
";

fn removal(reason: Reason) -> &'static str {
    match reason {
        Reason::Retention => "Retention on the leader",
        Reason::FollowerRetention => "Retention on a follower",
        Reason::Compaction => "Compaction, also by `ottla topic compact` and `ottla state forget`",
        Reason::ShareState => "The share coordinator drops old records",
        Reason::Link => "A link follows a deletion at its source",
        Reason::LinkGap => "A link skips records that it has missed, and all before them",
        Reason::Restore => "A restore skips the offsets before its first record",
        Reason::TierRetention => "Retention of a tiered topic",
        Reason::TierRelease => "A broker releases local segments to the tier",
        Reason::TierDeletion => "Tiering is turned off with `remote.log.delete.on.disable`",
        Reason::Replication => "A replica follows its leader's deletion, or is moved away",
        Reason::DeleteRecords => "DeleteRecords, as sent by `ottla topic trim`",
        Reason::Purge => "The brokers purge a deleted topic",
        Reason::DeleteTopic => {
            "A topic is deleted without a time for an undelete, or with `--purge`"
        }
    }
}

/// Returns the guard's name and what it protects.
fn describe(guard: Guard) -> [&'static str; 2] {
    match guard {
        Guard::Archive => ["archive", "Records that no continuous backup has"],
        Guard::Table => ["table", "Records that the topic's table lacks"],
        Guard::StateWindow => [
            "state window",
            "Records that states within `ottla.state.window.ms` need",
        ],
        Guard::Tombstones => [
            "tombstones",
            "Tombstones whose keys have a value in another partition",
        ],
        Guard::Tier => ["tier", "Records of a tiered topic that the tier lacks"],
        Guard::LocalRetention => [
            "local retention",
            "Segments within `local.retention.ms` and `local.retention.bytes`",
        ],
        Guard::Restore => ["restore", "A topic that is still being restored"],
        Guard::Follower => [
            "follower",
            "Records that a follower lacks while it catches up",
        ],
        Guard::Undelete => [
            "undelete",
            "A deleted topic, for `ottla.deleted.topics.retention.ms`",
        ],
    }
}

fn row(reason: Reason) -> String {
    let [ample, low] = [false, true].map(|is_low| {
        let guards = Guards {
            is_low,
            ..Guards::default()
        };
        decide(reason, ALL_OFFSETS, guards)
    });
    let mut cells = [Vec::new(), Vec::new(), Vec::new()];
    for guard in Guard::ALL {
        let [name, _] = describe(guard);
        let (column, remark) = match (ample.rule(guard), low.rule(guard)) {
            (Rule::Overrides, Rule::Overrides) => continue,
            (Rule::Waits, Rule::Waits) => (0, ""),
            (Rule::Waits, Rule::Overrides) => (1, ""),
            (Rule::Keeps, Rule::Keeps) => (2, ""),
            (Rule::Keeps, Rule::Overrides) => (2, ", unless the disk is low"),
            other => panic!("the page has no column for {other:?}"),
        };
        cells[column].push(format!("{name}{remark}"));
    }
    let cells = cells.map(|names| match names.is_empty() {
        true => "-".to_owned(),
        false => names.join(", "),
    });
    format!("| {} | {} |\n", removal(reason), cells.join(" | "))
}

pub(super) fn page() -> String {
    let removals = Reason::ALL.map(row).concat();
    let guards = Guard::ALL.map(|guard| format!("| {} |\n", describe(guard).join(" | ")));
    let guards = guards.concat();
    [BEFORE_REMOVALS, &removals, BEFORE_GUARDS, &guards, HOLDS].concat()
}
