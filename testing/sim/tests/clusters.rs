//! Runs the cluster simulation for many seeds, and checks that it detects each injected defect.

use ottla_testkit::tier::quick_or_long;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_sim::cluster::states::{self, Counts};
use ottla_sim::cluster::{self, Defect, Failure, Summary, bank, copies, queue, tier};

/// The number of seeds in the long tier. The coverage thresholds are stated for this number.
const SEEDS: u64 = 145;
const STATE_SEEDS: u64 = 12;
/// A defect must be detected within this many seeds.
const FOUND_WITHIN: u64 = 400;

/// Runs `work` for the numbers below `count` on all cores.
fn in_parallel(count: u64, work: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(0);
    let workers = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    work(number);
                }
            });
        }
    });
}

#[test]
fn whatever_happens_to_a_cluster_it_keeps_every_promise_and_heals() {
    let (met, failures) = (Mutex::new(Summary::default()), Mutex::new(Vec::new()));
    let seeds = quick_or_long(30, SEEDS);
    let simulate = |seed| match cluster::run(seed, None) {
        Ok(ran) => {
            let mut met = met.lock().unwrap();
            met.acked += ran.acked;
            met.observed += ran.observed;
            met.commits += ran.commits;
            met.kills += ran.kills;
            met.stops += ran.stops;
            met.freezes += ran.freezes;
            met.power_cuts += ran.power_cuts;
            met.blackouts += ran.blackouts;
            met.disks_lost += ran.disks_lost;
            met.disk_faults += ran.disk_faults;
            met.cuts += ran.cuts;
            met.logs_lost += ran.logs_lost;
            met.disks_restored += ran.disks_restored;
            met.two_pass_copies += ran.two_pass_copies;
            met.topics_recreated += ran.topics_recreated;
            met.ids_reused += ran.ids_reused;
            met.founders_wiped += ran.founders_wiped;
            met.second_clusters += ran.second_clusters;
            met.reassignments += ran.reassignments;
            met.full_disks += ran.full_disks;
            met.hung_disks += ran.hung_disks;
            met.upgrades += ran.upgrades;
            met.machines_kept_away += ran.machines_kept_away;
            met.failovers_after_deletions += ran.failovers_after_deletions;
            met.narrow_links += ran.narrow_links;
            met.stale_names += ran.stale_names;
            met.mild_faults += ran.mild_faults;
            met.early_shrinks += ran.early_shrinks;
            met.clusters_replaced += ran.clusters_replaced;
            met.leaderships += ran.leaderships;
            met.streams.sent_ahead += ran.streams.sent_ahead;
            met.streams.cut_by_epochs += ran.streams.cut_by_epochs;
            met.streams.divergences += ran.streams.divergences;
            met.streams.plain_fetches += ran.streams.plain_fetches;
        }
        Err(failure) => failures
            .lock()
            .unwrap()
            .push(format!("seed {seed}: {failure}")),
    };
    in_parallel(seeds, simulate);
    let rare = |met: &Summary| {
        [
            met.logs_lost,
            met.disks_restored,
            met.ids_reused,
            met.founders_wiped,
            met.second_clusters,
            met.upgrades,
            met.machines_kept_away,
            met.failovers_after_deletions,
            met.clusters_replaced,
        ]
    };
    // A change of the simulation changes which seeds have these, so more run if one is missing.
    let lacks_one = |_: &u64| rare(&met.lock().unwrap()).contains(&0);
    (seeds..SEEDS).take_while(lacks_one).for_each(simulate);
    let failures = failures.into_inner().unwrap();
    assert!(
        failures.is_empty(),
        "{} seeds failed:\n{}",
        failures.len(),
        failures.join("\n")
    );
    let met = met.into_inner().unwrap();
    println!("{met:#?}");
    let share = |of_all: u64| of_all * seeds / SEEDS;
    let counts = [
        met.kills,
        met.stops,
        met.freezes,
        met.power_cuts,
        met.blackouts,
        met.disks_lost,
        met.disk_faults,
        met.cuts,
        met.two_pass_copies,
        met.topics_recreated,
        met.reassignments,
        met.full_disks,
        met.hung_disks,
        met.narrow_links,
        met.stale_names,
        met.mild_faults,
        met.early_shrinks,
    ];
    assert!(
        counts.iter().all(|count| u64::from(*count) > share(50))
            && rare(&met).iter().all(|count| u64::from(*count) > share(4))
            && met.acked > share(50_000)
            && met.commits > share(5_000)
            && met.streams.sent_ahead > share(500)
            && met.streams.cut_by_epochs > share(4)
            && met.streams.divergences > share(4)
            && met.streams.plain_fetches > 0
            && met.leaderships > share(500),
        "too seldom in {seeds} worlds: {met:#?}"
    );
}

/// Returns a seed known to detect a defect that seed 0 does not. These seeds only save time: if a
/// change to the simulation invalidates one, the search continues from seed 0, and the test prints
/// the seed to put here.
fn first_tried(defect: Defect) -> Option<u64> {
    match defect {
        Defect::TombstonesExpireAlone
        | Defect::FinishedRangesAreNotStored
        | Defect::LocksEndEarly
        | Defect::OneAckIsEnough
        | Defect::SilentBrokersAreNotFenced => Some(1),
        Defect::DeletedRecordsStay
        | Defect::FollowersDeleteCommitted
        | Defect::FollowersJoinEarly
        | Defect::LogsAreNotCompared
        | Defect::OffsetsAreCommittedBeside
        | Defect::SnapshotsMissNewMembers => Some(2),
        Defect::CheckpointsHaveNoTopicIds => Some(4),
        Defect::EmptyDisksVote | Defect::FollowersKeepTheirOwnTimes => Some(6),
        Defect::ProposedFollowersDoNotCount
        | Defect::RestartedReplicasAreNotEligible
        | Defect::RestartsGoUnnoticed
        | Defect::SickDisksKeepLeading => Some(7),
        Defect::BrokerIdsAreTrusted | Defect::LeasesCountFromHearing => Some(8),
        Defect::StaleJournalsAreReplayed => Some(11),
        Defect::AnybodyMayLead => Some(16),
        Defect::CutsGoByMarkers => Some(52),
        _ => None,
    }
}

/// Returns the seeds in which to look for a defect: its known seed, and then those below `end`.
fn seeds_for(defect: Defect, end: u64) -> impl Iterator<Item = u64> {
    first_tried(defect).into_iter().chain(0..end)
}

/// Returns a part of the violation by which the cluster simulation must find a defect.
fn violation_of(defect: Defect) -> &'static str {
    match defect {
        Defect::FollowersDoNotWaitForTheirDisk => "was durable",
        Defect::EmptyDisksVote | Defect::RestoredVotersElect => "lacks metadata that is committed",
        Defect::FoundersDoNotListen => "has formed a second cluster",
        Defect::SecondClustersKeepRunning => "runs a second cluster",
        Defect::RestartsGoUnnoticed
        | Defect::SnapshotsMissNewMembers
        | Defect::EmptyElrsNeverElect => "not whole again",
        Defect::OneAckIsEnough | Defect::ProducerIdsAreIssuedAgain => "forgot a sequence",
        Defect::OneReplicaIsEnough => "only one replica",
        Defect::MarkersHaveNoGeneration => "a torn transaction",
        Defect::OffsetsAreCommittedBeside => ") beside ",
        Defect::LeasesCountFromHearing => "is fenced, and still has its lease",
        Defect::SilentBrokersAreNotFenced => "is not replaced",
        Defect::FollowersDeleteCommitted => "Lost {",
        Defect::StaleJournalsAreReplayed => "on the copy, key",
        Defect::CheckpointsHaveNoTopicIds => "has recreated to its high watermark",
        Defect::SickDisksKeepLeading => "no hand-over",
        Defect::ReassignmentsIgnoreMinIsr => "below min.insync.replicas",
        Defect::RestartedReplicasAreNotEligible => "waits for broker",
        Defect::DeletionsAreNotRecorded => "was deleted before",
        Defect::SlowFollowersLeaveTheIsr => "a narrow link has shrunk an ISR",
        Defect::SilenceFencesEarly | Defect::LeasesHaveNoGrace => "a write with acks=",
        Defect::UnreachableBrokersLead => "although nobody can reach it",
        // The other defects let a replica that lacks committed records into the ISR.
        _ => "is in the ISR of",
    }
}

fn has_violation(failure: &Failure, expected: &str) -> bool {
    failure.violation.to_string().contains(expected)
}

#[test]
fn a_rule_that_is_broken_on_purpose_shows() {
    let missed = Mutex::new(Vec::new());
    in_parallel(Defect::ALL.len() as u64, |number| {
        let defect = Defect::ALL[number as usize];
        let mut seeds = seeds_for(defect, FOUND_WITHIN);
        let found = seeds.find(|seed| {
            let ran = cluster::run(*seed, Some(defect));
            ran.is_err_and(|failure| has_violation(&failure, violation_of(defect)))
        });
        println!("{defect:?}: world {found:?}");
        if found.is_none() {
            missed.lock().unwrap().push(defect);
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not noticed: {missed:?}");
}

#[test]
fn the_exit_of_a_brokers_earlier_process_does_not_fence_its_next_one() {
    let elected = AtomicU64::new(0);
    in_parallel(quick_or_long(4, 20), |seed| {
        let has_won =
            cluster::restarts::run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        elected.fetch_add(has_won.into(), Ordering::Relaxed);
    });
    assert!(
        elected.into_inner() > 0,
        "the voter behind the cut never led"
    );
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in [3, 79] {
        let run = || cluster::run(seed, None).unwrap();
        assert_eq!(run(), run(), "seed {seed}");
    }
}

#[test]
fn a_state_at_any_cut_equals_a_plain_replay_or_is_refused_rightly() {
    let met = Mutex::new(Counts::new());
    let seeds = quick_or_long(3, STATE_SEEDS);
    in_parallel(seeds, |seed| {
        let ran =
            states::run(seed, None).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        for (what, count) in ran {
            *met.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let met = met.into_inner().unwrap();
    let wanted = [
        ("states", 800),
        ("keys compared", 10_000),
        ("refusals", 100),
        ("cuts that tear a transaction", 50),
        ("rounds of compaction", 300),
        ("snapshots", 200),
        ("changes of leaders", 50),
        ("writers on followers", 100_000),
    ];
    assert!(
        wanted
            .iter()
            .all(|(what, least)| met[what] >= least * seeds / STATE_SEEDS),
        "too seldom: {met:#?}"
    );
}

#[test]
fn a_rule_of_states_that_is_broken_on_purpose_shows() {
    in_parallel(Defect::FOR_STATES.len() as u64, |number| {
        let defect = Defect::FOR_STATES[number as usize];
        let expected = match defect {
            Defect::MarkersHaveNoStamp => "does not name",
            Defect::CompactionIgnoresTheWindow => "OutsideWindow",
            Defect::WindowsAreNotTold => "answered, but partition",
            // The state has other records than a replay.
            _ => "lacks [(",
        };
        let found = seeds_for(defect, FOUND_WITHIN).find(|seed| {
            let ran = states::run(*seed, Some(defect));
            ran.is_err_and(|failure| has_violation(&failure, expected))
        });
        println!("{defect:?}: world {found:?}");
        assert!(found.is_some(), "not noticed: {defect:?}");
    });
}

#[test]
fn a_banks_accounts_add_up_at_every_time() {
    let (met, seeds) = (Mutex::new(Counts::new()), quick_or_long(8, 60));
    in_parallel(seeds, |seed| {
        let ran = bank::run(seed, None).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        for (what, count) in ran {
            *met.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let met = met.into_inner().unwrap();
    let wanted = [
        ("sums", 20),
        ("states beyond the skew", 4),
        ("transfers", 100),
        ("added partitions", 1),
    ];
    let is_met = |(what, least): &(&str, u64)| met[what] >= least * seeds;
    assert!(wanted.iter().all(is_met), "too seldom: {met:#?}");
}

#[test]
fn money_appears_when_a_rule_of_states_is_broken_on_purpose() {
    in_parallel(Defect::FOR_BANK.len() as u64, |number| {
        let defect = Defect::FOR_BANK[number as usize];
        let found = seeds_for(defect, FOUND_WITHIN)
            .find_map(|seed| Some((seed, bank::run(seed, Some(defect)).err()?)));
        let (seed, failure) = found.unwrap_or_else(|| panic!("not noticed: {defect:?}"));
        println!("{defect:?}: world {seed}");
        assert!(
            failure.to_string().contains("the sum is"),
            "seed {seed}: {failure}"
        );
    });
}

#[test]
fn operations_under_faults_lose_nothing_and_the_balancer_comes_to_rest() {
    let counts = Mutex::new(Counts::new());
    in_parallel(quick_or_long(10, 100), |seed| {
        let ran = cluster::operations::run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        for (what, count) in ran {
            *counts.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let counts = counts.into_inner().unwrap();
    for what in [
        "decommissions",
        "cancelled decommissions",
        "removed voters",
        "moves between log directories",
    ] {
        assert!(counts.get(what) > Some(&0), "no {what}: {counts:?}");
    }
}

/// Runs the seeds of an undo, and checks that they have met all `wanted` cases.
fn run_undos(seeds: u64, run: fn(u64) -> Result<Counts, Failure>, wanted: &[&str]) {
    let counts = Mutex::new(Counts::new());
    in_parallel(seeds, |seed| {
        let ran = run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        for (what, count) in ran {
            *counts.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let counts = counts.into_inner().unwrap();
    for what in wanted {
        assert!(counts.get(what) > Some(&0), "no {what}: {counts:?}");
    }
}

#[test]
fn an_undo_equals_a_replay_without_the_job_despite_writers_and_killed_leaders() {
    let wanted = [
        "keys corrected",
        "keys with conflicts",
        "leaders killed during an undo",
        "undos that a leader refused",
        "undos that the client aborted",
    ];
    run_undos(quick_or_long(10, 40), copies::undo::run, &wanted);
}

#[test]
fn a_live_undo_overwrites_no_good_write_and_lists_every_key_that_it_leaves() {
    let wanted = [
        "keys that equal the replay",
        "keys that a stale writer wrote",
        "leaders killed during an undo",
        "interrupted undos",
        "in-transaction",
        "busy",
        "returned",
    ];
    run_undos(quick_or_long(12, 60), copies::undo::live::run, &wanted);
}

#[test]
fn a_share_group_finishes_every_record_by_the_rules_under_faults() {
    let (met, seeds) = (Mutex::new(Counts::new()), quick_or_long(8, 100));
    in_parallel(seeds, |seed| {
        let ran = queue::run(seed, None).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        for (what, count) in ran {
            *met.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let met = met.into_inner().unwrap();
    let wanted = [
        ("accepted records", 300),
        ("records archived after a rejection", 1),
        ("records archived at the limit", 1),
        ("records with a copy in a dead letter", 1),
        ("records with a dead letter of headers", 1),
        ("aborted records that were not delivered", 1),
        ("fetches of whole batches", 20),
        ("fetches with an exact limit", 20),
        ("redeliveries after a pause", 10),
        ("redeliveries by a new leader", 1),
        ("releases", 20),
        ("renewals", 1),
        ("gaps", 5),
        ("locks left to expire", 1),
        ("refused acknowledgements", 1),
        ("acknowledgements with an unknown outcome", 1),
        ("worker crashes", 3),
        ("closed workers", 3),
        ("broker crashes", 1),
        ("finished records that a log lost", 5),
        ("leader epochs of the share state", 2),
    ];
    let is_rare = |(what, least): &&(&str, u64)| met.get(what) < Some(&(least * seeds));
    let rare = Vec::from_iter(wanted.iter().filter(is_rare));
    assert!(rare.is_empty(), "too seldom: {rare:?} in {met:#?}");
}

#[test]
fn each_check_of_a_share_group_fails_when_its_rule_is_broken_on_purpose() {
    in_parallel(Defect::FOR_QUEUE.len() as u64, |number| {
        let defect = Defect::FOR_QUEUE[number as usize];
        let expected = match defect {
            Defect::FinishedRangesAreNotStored => "is delivered after it was finished",
            Defect::ReleasesAreNotStored => "has lost a delivery from its count",
            Defect::GroupsStartAtTheEnd => "was skipped",
            Defect::AbortedRecordsAreDelivered => "its transaction is not committed",
            Defect::DeadLettersAreNotWritten => "was archived without its dead letter",
            Defect::DeadLettersAreRefused => "the lag does not reach 0",
            Defect::PausesAreSkipped => "is delivered during its pause",
            Defect::SharesAreNotRewound => "took the place of a lost record",
            _ => "is held twice",
        };
        let found = seeds_for(defect, 40).find(|seed| {
            let ran = queue::run(*seed, Some(defect));
            ran.is_err_and(|failure| has_violation(&failure, expected))
        });
        println!("{defect:?}: world {found:?}");
        assert!(found.is_some(), "not noticed: {defect:?}");
    });
}

#[test]
fn a_seed_of_a_share_group_repeats_exactly() {
    let run = || queue::run(1, None).unwrap();
    assert_eq!(run(), run());
}

#[test]
fn tiered_topics_keep_every_record_and_leak_no_object_under_faults() {
    let (met, seeds) = (Mutex::new(Counts::new()), quick_or_long(8, 100));
    in_parallel(seeds, |number| {
        // The eight seeds from 40 on meet every case below.
        let seed = number + 40;
        let ran = tier::run(seed, None).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        for (what, count) in ran {
            *met.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let met = met.into_inner().unwrap();
    // The least counts for every eight seeds.
    let wanted = [
        ("records read from the tier", 20_000),
        ("aborted batches in the tier", 200),
        ("searches in the tier", 50),
        ("ends of epochs in the tier", 5),
        ("lookups of borders", 200),
        ("deletions of records", 20),
        ("tails lost", 1),
        ("leaders behind the tier", 1),
        ("topics deleted", 4),
        ("tiers turned off", 2),
        ("broker crashes", 8),
        ("disks lost", 1),
        ("reassignments", 2),
        ("requests that fail", 5),
        ("requests that hang", 5),
        ("requests that are answered late", 5),
        ("requests that apply late", 5),
        ("requests that apply twice", 5),
    ];
    let is_rare = |(what, least): &&(&str, u64)| met.get(what) < Some(&(least * seeds / 8));
    let rare = Vec::from_iter(wanted.iter().filter(is_rare));
    assert!(rare.is_empty(), "too seldom: {rare:?} in {met:#?}");
}

#[test]
fn each_check_of_a_tier_fails_when_its_rule_is_broken_on_purpose() {
    in_parallel(Defect::FOR_TIER.len() as u64, |number| {
        let defect = Defect::FOR_TIER[number as usize];
        let expected = match defect {
            Defect::ObjectsAreNotDeleted => "leaks",
            Defect::DeletionsTakeTheNextObject => "the store lacks",
            Defect::TheTierListsNoAborts => "Aborted is served",
            Defect::DeletedRecordsStay => "a deleted record is served",
            Defect::SearchesRunLate => "the search has missed",
            Defect::RetentionEndsEarly => "has deleted too much",
            Defect::SegmentsAreNotReleased => "does not release",
            _ => "exceeds its memory budget",
        };
        let found = seeds_for(defect, 20).find(|seed| {
            let ran = tier::run(*seed, Some(defect));
            ran.is_err_and(|failure| has_violation(&failure, expected))
        });
        println!("{defect:?}: world {found:?}");
        assert!(found.is_some(), "not noticed: {defect:?}");
    });
}

#[test]
fn a_seed_with_a_tier_repeats_exactly() {
    let run = || tier::run(1, None).unwrap();
    assert_eq!(run(), run());
}

#[test]
fn every_copy_has_each_committed_record_or_reports_its_loss() {
    let met = Mutex::new(Counts::new());
    let seeds = quick_or_long(8, 64);
    in_parallel(seeds, |seed| {
        let ran = copies::run(seed, None);
        for (what, count) in ran.unwrap_or_else(|failure| panic!("seed {seed}: {failure}")) {
            *met.lock().unwrap().entry(what).or_default() += count;
        }
    });
    let met = met.into_inner().unwrap();
    // The least counts for every eight seeds.
    let wanted = [
        ("records acknowledged", 2_000),
        ("transactions committed", 20),
        ("transactions aborted", 10),
        ("records read from logs in the east", 1_000),
        ("records read from logs in the west", 300),
        ("records read from restores", 3_000),
        ("rows read from log tables", 500),
        ("rows read from state tables", 10),
        ("indexes of tiers written", 20),
        ("backups restored", 20),
        ("backups by command", 2),
        ("objects pruned", 20),
        ("archives verified", 4),
        ("tables verified", 8),
        ("pauses of the link", 1),
        ("promotions", 2),
        ("failbacks", 2),
        ("trims", 1),
        ("undeletions", 1),
        ("changed settings", 1),
        ("brokers with other settings", 1),
        ("unclean elections", 1),
        ("quorum recoveries", 1),
        ("low disks", 1),
        ("long outages of the stores", 1),
        ("unmounted stores", 1),
        ("broker crashes", 4),
        ("runs with early faults", 1),
        ("records that a copy has missed", 1),
        ("losses acknowledged", 1),
    ];
    let is_rare = |(what, least): &&(&str, u64)| met.get(what) < Some(&(least * seeds / 8));
    let rare = Vec::from_iter(wanted.iter().filter(is_rare));
    assert!(rare.is_empty(), "too seldom: {rare:?} in {met:#?}");
}

#[test]
fn no_record_is_lost_to_lost_disks_a_clone_or_lost_objects() {
    let mishaps = [
        (8, "lost clusters restored"),
        (12, "tiers attached"),
        (20, "records written to a clone"),
        (24, "losses of objects repaired"),
        (28, "tiers restored without backups"),
    ];
    in_parallel(mishaps.len() as u64, |number| {
        let (seed, what) = mishaps[number as usize];
        let ran = copies::run(seed, None);
        let met = ran.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        assert!(met.get(what) > Some(&0), "seed {seed} has no {what}");
    });
}

#[test]
fn each_check_of_copies_fails_when_its_rule_is_broken_on_purpose() {
    in_parallel(Defect::FOR_COPIES.len() as u64, |number| {
        let defect = Defect::FOR_COPIES[number as usize];
        let expected = match defect {
            Defect::HoldsIgnoreTruncations
            | Defect::TableHoldsIgnoreTruncations
            | Defect::LinksDeleteWithoutWaiting => "that its hold did not keep",
            Defect::LinksSkipRecords => "but a link skipped",
            Defect::BackupsAreNotConfirmed | Defect::TruncationsAreForgotten => "the backup at",
            Defect::HealthOmitsLosses => "that health does not report",
            Defect::TablesForgetLosses => "without saying so",
            Defect::VerifyOverlooksLosses => "verify says Sound",
            Defect::CopiesListNoAborts => "shows an aborted record",
            Defect::HoldsAreNeverReleased => "a hold leaks",
            Defect::HealthNeverRecovers | Defect::LinksStopWithoutNeed => "still reports",
            Defect::ThreadsAreNotEnded => "the end of all temporary threads",
            Defect::ObjectsAreNotDeleted => "leaks in east",
            Defect::OwnersAreForgotten => "does not own the archive",
            _ => "does not restore",
        };
        let found = seeds_for(defect, 6).find(|seed| {
            let ran = copies::run(*seed, Some(defect));
            ran.is_err_and(|failure| has_violation(&failure, expected))
        });
        let seed = found.unwrap_or_else(|| panic!("not noticed: {defect:?}"));
        println!("{defect:?}: world {seed}");
        if let Err(failure) = copies::run_without(seed, defect) {
            panic!("seed {seed} also fails without {defect:?}: {failure}");
        }
    });
}

#[test]
fn a_seed_with_copies_repeats_exactly() {
    let run = || copies::run(2, None).unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!(run(), run());
}
