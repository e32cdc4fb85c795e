//! Compares every reason with every guard, on both kinds of disk and at every position of the
//! guard, with a table that is written down here.

use super::*;

const WANTED: Range<Offset> = Offset(10)..Offset(20);

/// The rules of a reason for the guards in the order of [`Guard::ALL`], first on a disk with space
/// and then on one that is low on it. `W` waits, `K` keeps, and a dot overrides.
fn expected_rules(reason: Reason) -> [&'static str; 2] {
    match reason {
        Reason::Retention => ["WWKWW.W..", "....W.W.."],
        Reason::FollowerRetention => ["WWWWW.W..", "....W.W.."],
        Reason::Compaction => ["WWWK..WW.", "..WK..WW."],
        Reason::ShareState => ["WW.......", "........."],
        Reason::Link => ["WWK......", "........."],
        Reason::TierRetention => ["WW..W.W..", "WW..W.W.."],
        Reason::TierRelease => ["KKK.WWK..", "KKK.W.K.."],
        Reason::Replication => ["..K......", "..K......"],
        Reason::Purge => ["........W", "........."],
        Reason::LinkGap
        | Reason::Restore
        | Reason::TierDeletion
        | Reason::DeleteRecords
        | Reason::DeleteTopic => [".........", "........."],
    }
}

fn expected_rule(reason: Reason, guard: Guard, is_low: bool) -> Rule {
    match expected_rules(reason)[usize::from(is_low)].as_bytes()[guard as usize] {
        b'W' => Rule::Waits,
        b'K' => Rule::Keeps,
        _ => Rule::Overrides,
    }
}

fn with(mut guards: Guards, guard: Guard, first: i64) -> Guards {
    let field = match guard {
        Guard::Archive => &mut guards.archive,
        Guard::Table => &mut guards.table,
        Guard::StateWindow => &mut guards.state_window,
        Guard::Tombstones => &mut guards.tombstones,
        Guard::Tier => &mut guards.tier,
        Guard::LocalRetention => &mut guards.local_retention,
        Guard::Restore => &mut guards.restore,
        Guard::Follower => &mut guards.follower,
        Guard::Undelete => &mut guards.undelete,
    };
    *field = Some(Offset(first));
    guards
}

fn disk(is_low: bool) -> Guards {
    Guards {
        is_low,
        ..Guards::default()
    }
}

fn cases() -> impl Iterator<Item = (Reason, Guard, bool)> {
    let of_reason = |reason| Guard::ALL.map(|guard| (reason, guard));
    let pairs = Reason::ALL.into_iter().flat_map(of_reason);
    pairs.flat_map(|(reason, guard)| [false, true].map(|is_low| (reason, guard, is_low)))
}

#[test]
fn the_lists_have_every_reason_and_every_guard_once() {
    let reasons = Vec::from_iter(0..=Reason::DeleteTopic as usize);
    assert_eq!(reasons, Reason::ALL.map(|it| it as usize));
    let guards = Vec::from_iter(0..=Guard::Undelete as usize);
    assert_eq!(guards, Guard::ALL.map(|it| it as usize));
}

#[test]
fn a_removal_stops_at_a_guard_or_names_it_as_the_table_says() {
    for (reason, guard, is_low) in cases() {
        let rule = expected_rule(reason, guard, is_low);
        for (first, stop) in [(0, 10), (10, 10), (11, 11), (19, 19), (20, 20), (21, 20)] {
            let permit = decide(reason, WANTED, with(disk(is_low), guard, first));
            let case = format!("{reason:?}, {guard:?} from {first}, low: {is_low}");
            let end = if rule == Rule::Waits { stop } else { 20 };
            assert_eq!(permit.reason(), reason, "{case}");
            assert_eq!(permit.rule(guard), rule, "{case}");
            assert_eq!(permit.end(), Offset(end), "{case}");
            assert_eq!(permit.is_empty(), end == 10, "{case}");
            assert_eq!(permit.guards().is_low, is_low, "{case}");

            let overrides = rule == Rule::Overrides && first < 20;
            let overridden = Vec::from_iter(overrides.then_some(guard));
            assert_eq!(permit.overridden(), overridden, "{case}");
            let is_for_space = overrides && expected_rule(reason, guard, false) != rule;
            assert_eq!(permit.overrides_for_space(guard), is_for_space, "{case}");
        }
    }
}

#[test]
fn a_removal_without_guards_gets_what_it_wants() {
    for (reason, _, is_low) in cases() {
        let permit = decide(reason, ALL_OFFSETS, disk(is_low));
        assert_eq!(permit.end(), Offset(i64::MAX), "{reason:?}");
        assert_eq!(permit.overridden(), [], "{reason:?}");
    }
}

#[test]
fn the_removal_of_offsets_that_are_gone_overrides_nothing() {
    for (reason, guard, is_low) in cases() {
        for end in [9, 10].map(Offset) {
            let permit = decide(reason, Offset(10)..end, with(disk(is_low), guard, 0));
            assert!(permit.is_empty(), "{reason:?}, {guard:?}");
            assert_eq!(permit.end(), end, "{reason:?}, {guard:?}");
            assert_eq!(permit.overridden(), [], "{reason:?}, {guard:?}");
        }
    }
}

#[test]
fn of_two_guards_the_lower_one_stops_a_removal_and_both_are_named() {
    for (reason, low, _) in cases() {
        for high in Guard::ALL.into_iter().filter(|high| *high != low) {
            let permit = decide(reason, WANTED, with(with(disk(false), low, 12), high, 15));
            let rules = [low, high].map(|guard| expected_rule(reason, guard, false));
            let end = match rules {
                [Rule::Waits, _] => 12,
                [_, Rule::Waits] => 15,
                _ => 20,
            };
            let case = format!("{reason:?}, {low:?}, {high:?}");
            assert_eq!(permit.end(), Offset(end), "{case}");
            let overridden = permit.overridden();
            let named = [low, high].map(|guard| overridden.contains(&guard));
            let expected = [
                rules[0] == Rule::Overrides,
                rules[1] == Rule::Overrides && end > 15,
            ];
            assert_eq!(named, expected, "{case}");
        }
    }
}

#[test]
fn a_low_disk_overrides_no_hold_of_a_tiered_log_and_does_not_purge_it() {
    for (reason, guard, _) in cases() {
        let permit = decide(reason, WANTED, with(disk(true), Guard::Tier, 20));
        let yields = !matches!(guard, Guard::Archive | Guard::Table | Guard::Undelete);
        let expected = expected_rule(reason, guard, yields);
        assert_eq!(permit.rule(guard), expected, "{reason:?}, {guard:?}");
    }
}

#[test]
fn a_low_disk_never_drops_records_that_the_tier_lacks() {
    for (reason, guard, _) in cases() {
        let [ample, low] = [false, true].map(|is_low| {
            let guards = with(with(disk(is_low), guard, 15), Guard::Tier, 15);
            decide(reason, WANTED, guards).end()
        });
        assert_eq!(low, ample, "{reason:?}, {guard:?}");
    }
}

#[test]
fn a_low_disk_does_not_purge_the_topic_of_the_registry() {
    let guards = Guards {
        is_registry: true,
        ..disk(true)
    };
    for (reason, guard, _) in cases() {
        let expected = expected_rule(reason, guard, guard != Guard::Undelete);
        let rule = decide(reason, WANTED, guards).rule(guard);
        assert_eq!(rule, expected, "{reason:?}, {guard:?}");
    }
}

#[test]
fn removed_files_wait_only_on_a_disk_that_has_space() {
    assert!(!skips_file_delay(DiskSpace::Ok));
    for space in [DiskSpace::Low, DiskSpace::Full, DiskSpace::ReadOnly] {
        assert!(skips_file_delay(space), "{space:?}");
    }
}
