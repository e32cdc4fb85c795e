//! The problems that a node or a cluster can have, and how a broker reports them to a client.
//!
//! `/health`, the metric `ottla_health_problems`, `ottla cluster health` and the console all show
//! [`Problem`]s of the kinds in this file. Reports travel as JSON in tagged fields. Apache Kafka
//! and earlier releases ignore those fields, so they need no feature level.

pub mod losses;
pub mod unfilled;

use serde::{Deserialize, Serialize};

/// The maximum number of affected items that a problem lists by name.
const NAMES_MAX: usize = 100;

/// How a problem affects the overall health status. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Informational: does not affect the health status.
    Remark,
    /// The state of the cluster cannot be determined.
    Unknown,
    Degraded,
    /// A partition or the metadata has no leader that serves requests.
    Unavailable,
}

/// One kind of problem. Programs and alerts rely on `id`, so it never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub id: &'static str,
    pub severity: Severity,
    /// A sentence that describes the problem, followed by its plural form if it has one. `{count}`
    /// stands for the number of affected items, and `{ids}` for their node ids.
    causes: &'static [&'static str],
    /// What the operator should do.
    pub next: &'static str,
    is_about_copies: bool,
}

macro_rules! kinds {
    ($(#[$doc:meta])* $list:ident, is_about_copies: $is_about_copies:literal;
     $($name:ident $id:literal $severity:ident $($cause:literal)|+ $next:literal;)*) => {
        $(pub const $name: Kind = Kind {
            id: $id,
            severity: Severity::$severity,
            causes: &[$($cause),+],
            next: $next,
            is_about_copies: $is_about_copies,
        };)*
        $(#[$doc])*
        pub const $list: &[Kind] = &[$($name),*];
    };
}

kinds! {
    /// The kinds that a node reports about itself and the cluster.
    NODE_KINDS, is_about_copies: false;
    NO_CONTROLLER "no_controller" Unavailable
        "No active controller is known, so the metadata may be stale"
        "start a majority of the voters, and check that this node reaches their controller \
         listeners";
    NO_LEASE "no_lease" Unknown
        "No controller confirms the broker's heartbeats: acks=1 is refused, metadata may be stale"
        "check that a majority of the voters runs and that this broker reaches them";
    METADATA_STALLED "metadata_stalled" Degraded
        "The metadata log cannot be written, so the metadata is stale"
        "free space on the disk of the metadata log, or repair that disk";
    VOTERS_BEHIND "voters_behind" Degraded
        "Controller {ids} is offline or lags behind the metadata log"
        | "Controllers {ids} are offline or lag behind the metadata log"
        "start these nodes, or check their disks and controller listeners; stop no other voter";
    CONTROLLER_DISK_FAILING "controller_disk_failing" Degraded
        "Controller {ids} has its metadata log on a full, read-only or stalled disk"
        | "Controllers {ids} have their metadata logs on full, read-only or stalled disks"
        "free space on these disks, or repair them; stop no other voter";
    VOTER_IS_OBSERVER "voter_is_observer" Remark
        "This node is configured as a voter, but is only an observer of the quorum"
        "a new or restored node votes once it has caught up; otherwise run `ottla cluster voter \
         add`, or take the node out of controller.quorum.voters";
    VOTERS_DIFFER "voters_differ" Remark
        "controller.quorum.voters disagrees with the quorum about node {ids}"
        | "controller.quorum.voters disagrees with the quorum about nodes {ids}"
        "correct the key before this node's next start, or change the quorum with `ottla cluster \
         voter`";
    LISTENERS_NOT_APPLIED "listeners_not_applied" Remark
        "A listener was changed at run time, but the broker uses the setting in its file"
        "change the file and restart the broker, and remove the named key from its dynamic \
         configuration";
    LOGIN_SETTINGS_IGNORED "login_settings_ignored" Degraded
        "A dynamic setting would change who logs in, but the broker uses its file"
        | "{count} dynamic settings would change who logs in, but the broker uses its file"
        "put the named setting into the file and restart the broker, or delete it from the dynamic \
         configuration";
    UNSIGNED_TOKENS "unsigned_tokens" Remark
        "A listener accepts unsigned tokens, so anybody can log in as any user"
        | "{count} listeners accept unsigned tokens, so anybody can log in as any user"
        "outside tests, remove ottla.sasl.allow.unsigned.tokens, and name an identity provider";
    LISTENERS_CLOSED "listeners_closed" Remark
        "A further controller listener is closed"
        | "{count} further controller listeners are closed"
        "remove the named cause, and restart the node";
    TLS_RELOAD_FAILED "tls_reload_failed" Degraded
        "A listener cannot load its changed key store or trust store, and uses the old one"
        | "{count} listeners cannot load their changed key store or trust store, and use the old \
           one"
        "the broker's log names the error; correct the files or the ssl. keys before a restart";
    BROKERS_DRAINED "brokers_drained" Remark
        "Broker {ids} is drained" | "Brokers {ids} are drained"
        "run `ottla cluster undrain` when the maintenance is over";
    DECOMMISSIONING "decommissioning" Remark
        "Node {ids} is being decommissioned" | "Nodes {ids} are being decommissioned"
        "wait; `ottla cluster moves` shows the progress";
    BALANCER_STALLED "balancer_stalled" Degraded
        "A decommission or the automatic balancing cannot continue"
        "remove the named cause, and it continues by itself";
    MOVES_STARVED "moves_starved" Degraded
        "1 throttled replica is not catching up" | "{count} throttled replicas are not catching up"
        "raise the limit above the rate of the producers, with `ottla cluster moves --rate`, or \
         set leader.replication.throttled.rate and follower.replication.throttled.rate with \
         `ottla cluster config --broker ID`";
    MOVES_STALLED "moves_stalled" Degraded
        "The new replica of 1 move has copied nothing for 30 s"
        | "The new replicas of {count} moves have copied nothing for 30 s"
        "remove the named cause, such as a firewall between the two brokers, or run `ottla \
         cluster moves --cancel`";
    BROKERS_FENCED "brokers_fenced" Degraded
        "Broker {ids} is offline" | "Brokers {ids} are offline"
        "start these fenced brokers (the end of a broker's log says why it stopped), or \
         decommission those that are gone for good";
    LOGS_RECOVERING "logs_recovering" Degraded
        "The broker is still opening its logs"
        "wait; GET /ready on the broker shows the progress";
    PARTITIONS_OFFLINE "partitions_offline" Unavailable
        "1 partition has no leader, so it cannot be read or written"
        | "{count} partitions have no leader, so they cannot be read or written"
        "start the brokers that they wait for, or run `ottla cluster elect --unclean`, which \
         may lose records";
    PARTITIONS_COMPARING_LOGS "partitions_comparing_logs" Unavailable
        "1 partition has no leader until its replicas have compared their logs"
        | "{count} partitions have no leader until their replicas have compared their logs"
        "start the brokers that they wait for now, because the election does not wait for all of \
         them indefinitely; or run `ottla cluster elect --unclean`, which may lose records";
    PARTITIONS_BEHIND_TIER "partitions_behind_tier" Unavailable
        "1 partition refuses writes and reads until its leader has caught up with the tier"
        | "{count} partitions refuse writes and reads until their leader has caught up with the \
           tier"
        "wait; if this lasts, repair the store or this broker's access to it";
    UNDER_MIN_ISR "under_min_isr" Degraded
        "1 partition has too few in-sync replicas, so it refuses acks=all"
        | "{count} partitions have too few in-sync replicas, so they refuse acks=all"
        "start or repair the brokers that are not in sync, and stop no other";
    UNDER_REPLICATED "under_replicated" Degraded
        "1 partition has a replica that is not in sync"
        | "{count} partitions have a replica that is not in sync"
        "replicas catch up by themselves; if they do not, check their brokers' disks and network";
    REASSIGNMENT_WAITING "reassignment_waiting" Remark
        "1 reassignment is waiting for replicas to catch up"
        | "{count} reassignments are waiting for replicas to catch up"
        "wait, start the brokers that they wait for, or run `ottla cluster moves --cancel`";
    REPLICAS_OFFLINE "replicas_offline" Degraded
        "1 replica is offline after a disk error"
        | "{count} replicas are offline after a disk error"
        "the broker's log names the error; repair the disk, then restart the broker";
    LOG_DIR_OFFLINE "log_dir_offline" Degraded
        "A log directory is offline" | "{count} log directories are offline"
        "repair or replace the disk, then restart the broker";
    LOG_DIR_HUNG "log_dir_hung" Degraded
        "The disk of a log directory does not respond"
        | "The disks of {count} log directories do not respond"
        "check the device and the kernel's log; the broker continues when the disk answers";
    LOG_DIR_READ_ONLY "log_dir_read_only" Degraded
        "A log directory is read-only, so it refuses records"
        | "{count} log directories are read-only, so they refuse records"
        "repair the file system and mount it writable";
    LOG_DIR_FULL "log_dir_full" Degraded
        "A log directory has a full disk, so it refuses records and new topics"
        | "{count} log directories have a full disk, so they refuse records and new topics"
        "add space, delete topics, or lower retention.ms or retention.bytes";
    LOG_DIR_LOW "log_dir_low" Degraded
        "A log directory is low on disk space" | "{count} log directories are low on disk space"
        "add space, delete topics, or lower retention.ms or retention.bytes";
    LOG_DIR_SLOW "log_dir_slow" Remark
        "The disk of a log directory is slow, and delays all writes to its partitions"
        | "The disks of {count} log directories are slow, and delay all writes to their partitions"
        "check the device and its limits; if only one broker is affected, stop it or move its \
         replicas";
    SEGMENTS_DAMAGED "segments_damaged" Degraded
        "A log segment is damaged" | "Log segments are damaged in {count} places"
        "stop the broker, then remove the partition's folder if another replica is in sync, and \
         otherwise run `ottla storage repair`";
    RECORDS_QUARANTINED "records_quarantined" Degraded
        "Committed records that the leader lacked were moved to quarantine"
        "produce the records again if they are needed, then move or remove the named folder on \
         that broker";
    POSSIBLE_DATA_LOSS "possible_data_loss" Degraded
        "Records may be lost: the log of the only in-sync replica was missing or older than before"
        "read the note in the named folder on that broker, restore the records if they are needed, \
         then move or remove the folder";
    SCHEMAS_DELETED "schemas_deleted" Degraded
        "The topic of the schema registry was deleted, so the registry accepts no changes"
        "run `ottla topic undelete _schemas`, after `ottla topic delete _schemas --purge` if the \
         name is in use again; or, if the schemas were restored or their ids may be issued again, \
         run `ottla topic deleted --purge ID`";
    DEAD_LETTERS_BLOCKED "dead_letters_blocked" Degraded
        "A share group cannot write the dead letters of 1 partition, so it will stall there"
        | "Share groups cannot write the dead letters of {count} partitions, so they will stall \
           there"
        "create or repair the named dead-letter topic, with errors.deadletterqueue.group.enable=\
         true; or remove the group's errors.deadletterqueue.topic.name, which drops these records";
    STRAY_FOLDERS "stray_folders" Remark
        "A folder takes up space but belongs to no replica of this broker"
        | "{count} folders take up space but belong to no replica of this broker"
        "`ottla cluster logdirs --strays` says why they were kept, and --remove-strays removes \
         them. After a forced election, a repair or a loss of metadata, they may be the last copy \
         of their records";
}

kinds! {
    /// The kinds that a node reports about the copies of its logs: backups, links, tables and the
    /// remote tier. They never decide whether a broker is ready, or whether it can be stopped.
    COPY_KINDS, is_about_copies: true;
    ARCHIVE_FAILING "archive_failing" Degraded
        "Backups to the archive fail"
        "remove the named cause; until then retention and compaction wait for the archive";
    ARCHIVE_OVERDUE "archive_overdue" Degraded
        "A backup to the archive is overdue"
        "check that the archive's store answers and that every partition has a leader; until then \
         retention and compaction wait for the archive";
    ARCHIVE_DAMAGED "archive_damaged" Degraded
        "The newest backup of 1 partition cannot be restored"
        | "The newest backups of {count} partitions cannot be restored"
        "the brokers copy the records again if their logs have them; if this lasts, run `ottla \
         backup verify`, and put the lost objects back";
    ARCHIVE_INCOMPLETE "archive_incomplete" Degraded
        "The backups lack settings that the brokers cannot read, so a restore would lack them too"
        "put the brokers' own user into super.users, or remove the named cause";
    ARCHIVE_OMITS "archive_omits" Remark
        "A restore would not bring back everything that the cluster has"
        "change ottla.archive.topics or ottla.archive.topics.exclude if a named topic is needed, \
         and keep what you need to create the rest again";
    ARCHIVE_MISSED_RECORDS "archive_missed_records" Degraded
        "The archive has missed records of 1 partition"
        | "The archive has missed records of {count} partitions"
        "these records were removed before a backup had them, so no restore returns them; remove \
         the cause, then run `ottla cluster acknowledge-losses`";
    AWAITS_RESTORE "awaits_restore" Degraded
        "The cluster is new and waits for a restore, so clients cannot auto-create topics or use \
         groups"
        "to replace the archive's cluster, run `ottla backup take-over` and `ottla backup restore \
         --attach`; to start empty instead, run `ottla backup release`";
    STORE_NOT_OWNED "store_not_owned" Degraded
        "The archive or the store of the tables belongs to another cluster, so nothing is written"
        "if this cluster replaces the other one for good, run `ottla backup take-over`; otherwise \
         give it a store of its own. Until then retention and compaction wait";
    STORE_CONFLICT "store_conflict" Degraded
        "The cluster has a clone, or its data was put back to an older copy, so deletions from its \
         store and tables have stopped"
        "if there is a clone, stop it; then run `ottla backup take-over` on the cluster that \
         stays, and never on the clone. It shows how to restore the records that this cluster \
         may lack";
    STORE_DELETIONS_WAIT "store_deletions_wait" Remark
        "The cluster has started on other hosts or directories, so for four days it deletes \
         nothing from its store"
        "if it has only moved, `ottla backup take-over` ends the wait; if it is a copy of a \
         cluster that will return, stop it, and never run that command on it";
    STORE_IGNORES_CONDITIONS "store_ignores_conditions" Remark
        "The store does not enforce conditional writes, so a second writer may be noticed late"
        "backups and tiers work, but tables are not safe there; never start a clone of this \
         cluster with the same store";
    LINK_FAILING "link_failing" Degraded
        "A link fails or has stopped" | "Links fail or have stopped in {count} places"
        "remove the named cause; `ottla link status NAME` shows every partition";
    LINK_OVERDUE "link_overdue" Degraded
        "A link does not catch up" | "Links do not catch up in {count} places"
        "check that the source answers this broker and that no quota slows the link, or repeat an \
         interrupted promotion; `ottla link status NAME` shows the state and the lag";
    LINK_MISSED_RECORDS "link_missed_records" Degraded
        "A link has missed records of 1 partition"
        | "Links have missed records of {count} partitions"
        "the source removed these records before they were copied; raise its retention, then run \
         `ottla cluster acknowledge-losses`";
    LINK_PAUSED "link_paused" Remark
        "A link is paused" | "{count} links are paused"
        "run `ottla link resume NAME` before the source's retention removes uncopied records";
    COPIES_UNFILLED "copies_unfilled" Degraded
        "1 topic is a read-only copy that nothing fills"
        | "{count} topics are read-only copies that nothing fills"
        "create a link that matches the topic, so that copying continues; or make it writable with \
         `ottla link promote LINK --now`; or delete it";
    RESTORE_UNFINISHED "restore_unfinished" Degraded
        "The restore of 1 topic has not finished" | "The restore of {count} topics has not finished"
        "wait for `ottla backup restore`, and run the same command again if it was interrupted; or \
         delete the topic";
    TOPICS_READ_ONLY "topics_read_only" Remark
        "1 topic is read-only on purpose" | "{count} topics are read-only on purpose"
        "nothing needs to be done; delete a returned topic once you no longer need it here";
    TABLES_FAILING "tables_failing" Degraded
        "The table of 1 topic makes no progress" | "The tables of {count} topics make no progress"
        "remove the named cause; until then retention and compaction wait for these tables";
    TABLES_OVERDUE "tables_overdue" Degraded
        "A commit to the table of 1 topic is overdue"
        | "Commits to the tables of {count} topics are overdue"
        "check that the tables' store and catalog answer; until then retention and compaction wait \
         for these tables";
    TABLES_MISSED_RECORDS "tables_missed_records" Degraded
        "A table has missed records of 1 partition"
        | "Tables have missed records of {count} partitions"
        "these records were removed before their table had them, or cannot be checked after a \
         change of leader; remove the cause, then run `ottla cluster acknowledge-losses`";
    TABLES_HAVE_ERRORS "tables_have_errors" Remark
        "Records of 1 topic do not fit the columns of its table"
        | "Records of {count} topics do not fit the columns of their tables"
        "the table TOPIC~errors has each record with the reason; remove the cause, then run \
         `ottla table rebuild TOPIC`";
    TABLES_MAY_DIFFER "tables_may_differ" Remark
        "The table of 1 topic may differ from its source"
        | "The tables of {count} topics may differ from their sources"
        "apply the named remedy; `ottla table describe TOPIC` lists all columns";
    TABLES_LOSE_KEYS "tables_lose_keys" Remark
        "Retention deletes rows from the state table of 1 topic"
        | "Retention deletes rows from the state tables of {count} topics"
        "to keep rows that do not change, set cleanup.policy=compact, or set retention.ms and \
         retention.bytes to -1";
    TABLES_WITHOUT_URL "tables_without_url" Remark
        "1 topic has ottla.table, but this broker writes no tables"
        | "{count} topics have ottla.table, but this broker writes no tables"
        "set ottla.table.url on every broker, and restart them; until then this broker's retention \
         and compaction wait for these tables";
    HOLDS_UNRELEASED "holds_unreleased" Degraded
        "The log of 1 topic cannot shrink, because this broker cannot see its archive or table"
        | "The logs of {count} topics cannot shrink, because this broker cannot see their archive \
           or tables"
        "set ottla.archive.url and ottla.table.url on this broker as on the others, and restart it";
    HOLDS_UNSERVED "holds_unserved" Degraded
        "Retention and compaction wait for a copy that no running broker is known to write"
        | "Retention and compaction wait for {count} copies that no running broker is known to \
           write"
        "run the brokers with ottla.archive.url or ottla.table.url, or give the copy up and end \
         the wait";
    TIER_FAILING "tier_failing" Degraded
        "The tier of 1 partition cannot be maintained"
        | "The tiers of {count} partitions cannot be maintained"
        "remove the named cause; until then the records stay on the local disks";
    TIER_STORE_FAILING "tier_store_failing" Degraded
        "Requests of tiered storage to the object store fail"
        "repair the store or this broker's access to it; until then tiered topics fill the local \
         disks, and readers of their old records wait";
    TIER_UPLOAD_STALLED "tier_upload_stalled" Degraded
        "1 tiered partition makes no progress in copying its records to the store"
        | "{count} tiered partitions make no progress in copying their records to the store"
        "check the store and remote.log.manager.copy.max.bytes.per.second; until the records are \
         copied, they stay on the local disks";
    TIER_OBJECTS_DAMAGED "tier_objects_damaged" Degraded
        "An object of a tiered partition is damaged or missing"
        | "{count} objects of tiered partitions are damaged or missing"
        "put the named objects back into the store, or run `ottla backup repair`, which names \
         what it cannot repair";
    TIER_MISSED_RECORDS "tier_missed_records" Degraded
        "The tier has missed records of 1 partition"
        | "The tier has missed records of {count} partitions"
        "the leader lacks these records too: run `ottla backup repair`, which copies them from \
         another replica or archive, or run `ottla cluster acknowledge-losses`";
    COPIES_UNCHECKED "copies_unchecked" Unknown
        "The broker has not checked all its backups, links, tables and tiers since it started"
        "wait; if this lasts, check that the store or the source of the named copy answers";
    STORE_NOT_CONFIGURED "store_not_configured" Remark
        "This broker lacks a store that other brokers have"
        "give this broker the same keys for the archive, tables and tiered storage as the others, \
         and restart it; until then its retention and compaction wait for these copies";
    LOSSES_ACKNOWLEDGED "losses_acknowledged" Remark
        "A copy of 1 partition lacks records, which an operator has acknowledged"
        | "Copies of {count} partitions lack records, which an operator has acknowledged"
        "nothing needs to be done; a further loss is a problem again";
}

kinds! {
    /// The kinds that only a client can detect.
    CLIENT_KINDS, is_about_copies: false;
    BROKERS_UNREACHABLE "brokers_unreachable" Unknown
        "Broker {ids} does not respond" | "Brokers {ids} do not respond"
        "start them, or check their advertised.listeners and the network from here";
    NOT_AUTHORIZED "not_authorized" Unknown
        "This user lacks the rights to check everything"
        "ask as a user who has the named rights";
    UPGRADE_NOT_FINALIZED "upgrade_not_finalized" Remark
        "An upgrade is not finalized"
        "`ottla cluster upgrade` shows what it waits for";
    STOP_LEAVES_NO_LEADER "stop_leaves_no_leader" Unavailable
        "1 partition would have no leader" | "{count} partitions would have no leader"
        "wait until another replica is in sync, or add replicas with `ottla topic alter`";
    STOP_LEAVES_UNDER_MIN_ISR "stop_leaves_under_min_isr" Degraded
        "1 partition would refuse acks=all" | "{count} partitions would refuse acks=all"
        "wait until more replicas are in sync on healthy brokers";
    STOP_LEAVES_NO_QUORUM "stop_leaves_no_quorum" Unavailable
        "The metadata quorum would have no majority"
        "bring the other voters back first";
}

impl Kind {
    /// Returns a problem of this kind without a list of affected items.
    pub fn problem(self) -> Problem {
        Problem {
            id: self.id.to_owned(),
            severity: self.severity,
            node: None,
            cause: self.causes[0].to_owned(),
            next: self.next.to_owned(),
            count: 1,
            of: Vec::new(),
            about_copies: self.is_about_copies,
        }
    }

    /// Returns a problem of this kind that affects `names`, or `None` if `names` is empty.
    pub fn of(self, names: impl IntoIterator<Item = String>) -> Option<Problem> {
        let mut names = names.into_iter().fuse();
        let of: Vec<String> = names.by_ref().take(NAMES_MAX).collect();
        let count = of.len() + names.count();
        let cause = match self.causes {
            [_, plural] if count > 1 => plural,
            causes => causes[0],
        };
        let cause = cause.replace("{count}", &count.to_string());
        (count > 0).then(|| Problem {
            cause: cause.replace("{ids}", &node_ids(&of, count)),
            count,
            of,
            ..self.problem()
        })
    }
}

/// Lists the node ids with which `names` begin, as in "1, 2 and 3". `count` includes the nodes that
/// are not in `names`.
fn node_ids(names: &[String], count: usize) -> String {
    let ids = Vec::from_iter(names.iter().filter_map(|name| name.split(':').next()));
    match &ids[..] {
        _ if count > ids.len() => format!("{} and {} more", ids.join(", "), count - ids.len()),
        [first @ .., last] if count > 1 => format!("{} and {last}", first.join(", ")),
        _ => ids.concat(),
    }
}

/// One reported problem. It carries its own texts, so that a client can display kinds that are
/// newer than the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub id: String,
    pub severity: Severity,
    /// The node that has the problem; `None` if it is a problem of the cluster.
    pub node: Option<i32>,
    /// A sentence such as "Broker 3 is offline". It never names a topic, because it is also shown
    /// to users who may not see topic names.
    pub cause: String,
    pub next: String,
    /// How many partitions, brokers or files it affects.
    pub count: usize,
    /// The names of the first affected items.
    pub of: Vec<String>,
    /// Release 0.3.0 does not send this field, so use [`Problem::is_about_copies`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub about_copies: bool,
}

impl Problem {
    pub fn is(&self, kind: Kind) -> bool {
        self.id == kind.id
    }

    pub fn is_remark(&self) -> bool {
        self.severity == Severity::Remark
    }

    /// Whether the problem is about a backup, a link, a table or the remote tier.
    pub fn is_about_copies(&self) -> bool {
        self.about_copies || COPY_KINDS.iter().any(|kind| self.is(*kind))
    }

    #[must_use]
    pub fn on(self, node: Option<i32>) -> Problem {
        Problem { node, ..self }
    }

    /// Returns the cause, prefixed with the node id if there is one.
    pub fn title(&self) -> String {
        match self.node {
            Some(node) => format!("Node {node}: {}", self.cause),
            None => self.cause.clone(),
        }
    }

    /// Lists at most `most` of the names, followed by the number of the remaining ones.
    pub fn names(&self, most: usize) -> String {
        let mut names: Vec<String> = self.of.iter().take(most).cloned().collect();
        if !names.is_empty() && self.count > names.len() {
            names.push(format!("and {} more", self.count - names.len()));
        }
        names.join(", ")
    }

    /// Returns the title, followed by at most `most` names unless the title already has them all.
    pub fn summary(&self, most: usize) -> String {
        if self.of.iter().all(|name| self.cause.contains(name)) {
            self.title()
        } else {
            format!("{} ({})", self.title(), self.names(most))
        }
    }
}

/// A broker's health report about itself and the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub node_id: i32,
    pub problems: Vec<Problem>,
    /// The number of topics that the requesting user may not describe, including deleted topics
    /// that are still kept. Metadata responses omit them.
    pub hidden_topics: usize,
    /// The losses behind the problems, in full. A client merges those of all brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<losses::MissedRecords>,
    /// The newest time that restores every topic with a backup, as far as this broker has checked.
    /// It is 0 if there is no such time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_ms: Option<i64>,
}

/// A folder with a log that belongs to no replica of its broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayFolder {
    pub log_dir: String,
    pub folder: String,
    pub size_bytes: u64,
    /// Why the broker does not remove the folder automatically.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_counts_everything_and_names_a_bounded_part() {
        assert_eq!(UNDER_MIN_ISR.of([]), None);
        let problem = BROKERS_FENCED.of((0..500).map(|n| n.to_string())).unwrap();
        assert_eq!((problem.count, problem.of.len()), (500, NAMES_MAX));
        assert_eq!(problem.names(2), "0, 1, and 498 more");
    }

    #[test]
    fn problems_about_copies_are_recognised_in_the_reports_of_older_and_newer_brokers() {
        let is_about_copies = |id: &str, about_copies| {
            let problem = Problem {
                id: id.to_owned(),
                about_copies,
                ..NO_LEASE.problem()
            };
            problem.is_about_copies()
        };
        assert!(is_about_copies("tier_store_failing", false));
        assert!(is_about_copies("newer", true));
        assert!(!is_about_copies("newer", false));
        assert!(!is_about_copies("log_dir_full", false));
        assert!(LINK_FAILING.problem().about_copies);
    }

    #[test]
    fn a_problem_is_a_sentence_that_names_its_brokers_and_counts_its_partitions() {
        let summary = |kind: Kind, names: &[&str]| {
            let problem = kind.of(names.iter().map(ToString::to_string));
            problem.unwrap().summary(5)
        };
        assert_eq!(summary(BROKERS_FENCED, &["3"]), "Broker 3 is offline");
        assert_eq!(
            summary(BROKERS_FENCED, &["2", "3"]),
            "Brokers 2 and 3 are offline"
        );
        assert_eq!(
            summary(BROKERS_FENCED, &["1", "2", "3"]),
            "Brokers 1, 2 and 3 are offline"
        );
        assert_eq!(
            summary(BROKERS_UNREACHABLE, &["3: timed out"]),
            "Broker 3 does not respond (3: timed out)"
        );
        assert_eq!(
            summary(STOP_LEAVES_NO_LEADER, &["t-0", "t-1"]),
            "2 partitions would have no leader (t-0, t-1)"
        );
    }
}
