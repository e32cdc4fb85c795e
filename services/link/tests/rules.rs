//! Tests of the decision logic of links, without a cluster.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_link::compare::{batches, divergence};
use ottla_link::definition::{Keys, Link, mark};
use ottla_link::follow::{self, changes, group_changes, is_followed, should_replace_offset};
use ottla_link::gaps::{self, GAPS_MAX, Gap};
use ottla_link::layout::{Layout, LocalTopic, Topic};
use ottla_link::report::{Health, Progress};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use proptest::prelude::*;

/// Returns where two logs diverge. Each log has one letter per offset and two per batch. `_` is a
/// removed record.
fn diverged_at(ours: &str, theirs: &str) -> Option<i64> {
    let log = |letters: &str, epoch| {
        let mut bytes = Vec::new();
        for (base, pair) in (0..).step_by(2).zip(letters.as_bytes().chunks(2)) {
            let mut batch = BatchBuilder::new()
                .base_offset(Offset(base))
                .leader_epoch(LeaderEpoch(epoch))
                .last_offset_delta(pair.len() as i32 - 1);
            for (delta, letter) in (0..).zip(pair).filter(|(_, letter)| **letter != b'_') {
                batch.append_at(delta, 7, None, Some(&[*letter]), &[]);
            }
            if !batch.is_empty() {
                bytes.extend(batch.build().unwrap().bytes());
            }
        }
        batches(bytes.into()).map(Ok::<_, ()>)
    };
    divergence(log(ours, 1), log(theirs, 2)).unwrap()
}

#[test]
fn a_log_is_a_prefix_only_if_its_last_batch_is_in_both() {
    assert_eq!(diverged_at("abcd", "abcdef"), None);
    assert_eq!(diverged_at("abcd", "___def"), None);
    assert_eq!(diverged_at("a__d", "abcd"), None);
    assert_eq!(diverged_at("abcd", "ab"), Some(2));
    assert_eq!(diverged_at("abc", "abcd"), Some(2));
    assert_eq!(diverged_at("abcd", "ab__ef"), Some(2));
    assert_eq!(diverged_at("abcdef", "abcXef"), Some(2));
}

#[test]
fn a_marked_topic_outside_of_the_pattern_is_not_copied() {
    let link = Link::from_keys("east", &[("topics".into(), "public-.*".into())].into());
    let stops = |name: &str| {
        let (id, partitions) = (TopicId::ZERO, BTreeMap::new());
        let source = Layout {
            cluster_id: String::new(),
            addresses: BTreeSet::new(),
            topics: [(name.to_owned(), Topic { id, partitions })].into(),
        };
        let copy = LocalTopic {
            name: name.to_owned(),
            id,
            settings: [("ottla.mirror.of".into(), mark("east", id))].into(),
            leaders: Vec::new(),
        };
        source.stops(&link, &copy)
    };
    assert_eq!(stops("public-news"), None);
    assert!(stops("team-salaries").is_some_and(|why| why.cause.contains("--topics")));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn compaction_hides_no_record_that_only_one_side_has(
        (ours, theirs) in ("[a_]{8}", "[a_]{8}"),
        (our_own, their_own) in ("b[b_]{0,5}", "[c_]{0,8}"),
    ) {
        let from = diverged_at(&(ours + &our_own), &(theirs + &their_own));
        prop_assert!(from.is_some_and(|from| from <= 8));
    }
}

#[test]
fn settings_about_brokers_stay_each_clusters_own() {
    assert!(is_followed("retention.ms", false) && is_followed("segment.ms", true));
    assert!(!is_followed("segment.ms", false) && !is_followed("ottla.mirror.of", true));
    let here = ["min.insync.replicas", "ottla.mirror.of", "segment.ms"];
    let here = Keys::from(here.map(|key| (key.to_owned(), "2".to_owned())));
    assert_eq!(
        changes(&here, &Keys::new(), ""),
        [("segment.ms".to_owned(), None)].into()
    );
}

fn settings(text: &str) -> Keys {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    Keys::from_iter(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())))
}

#[test]
fn a_promoted_copy_follows_again_unless_that_removes_records() {
    let here = settings("cleanup.policy=delete retention.bytes=-1 retention.ms=5 segment.ms=1");
    let own = |source: &str, has_older| {
        let source = settings(&format!("retention.bytes=-1 {source}"));
        follow::own_again("segment.ms", &here, &source, has_older)
    };
    assert_eq!(own("retention.ms=5", false), "segment.ms");
    assert_eq!(own("retention.ms=-1", false), "segment.ms");
    let kept = "retention.bytes,retention.ms,segment.ms";
    assert_eq!(own("retention.ms=5", true), kept);
    assert_eq!(own("retention.ms=4", false), kept);
    assert_eq!(own("retention.ms=5 cleanup.policy=compact", false), kept);
}

#[test]
fn a_copy_follows_nothing_that_removes_the_history_that_it_keeps() {
    let changed = |here: &str, wanted: &str, own: &str| {
        let all = changes(&settings(here), &settings(wanted), own).into_iter();
        Vec::from_iter(all.map(|(key, value)| format!("{key}={}", value.unwrap()))).join(" ")
    };
    let short = "cleanup.policy=compact retention.bytes=9 retention.ms=5 segment.ms=1";
    assert_eq!(changed("", short, ""), short);
    assert_eq!(
        changed("retention.ms=-1", short, "retention.ms"),
        "segment.ms=1"
    );

    let on = "remote.storage.enable=true";
    let tiered = format!("local.retention.ms=7 {on}");
    assert_eq!(changed("", &tiered, ""), tiered);
    assert_eq!(changed("", &tiered, "remote.storage.enable"), "");
    assert_eq!(changed("retention.ms=5", &tiered, "retention.ms"), on);
    let unlimited = "retention.bytes=-1 retention.ms=-1";
    let compacted = "cleanup.policy=compact retention.ms=5";
    assert_eq!(changed(&tiered, compacted, ""), unlimited);
    assert_eq!(changed(&format!("{on} {unlimited}"), compacted, ""), "");
    assert_eq!(changed("", compacted, "cleanup.policy"), unlimited);
    let both = "cleanup.policy=compact,delete retention.ms=5";
    assert_eq!(changed(on, both, ""), "retention.ms=5");
    let fitted = "local.retention.ms=-2 retention.ms=5";
    assert_eq!(changed(&tiered, "retention.ms=5", ""), fitted);
}

#[test]
fn the_end_of_the_source_is_outdated_after_a_failure_or_a_silence() {
    let mut progress = Progress::default();
    progress.advance(10, 10, None, 1_000);
    assert!(!progress.reported(2_000).is_outdated);
    let silent = progress.reported(60_000);
    assert_eq!((silent.is_outdated, silent.lag_ms), (true, 59_000));
    progress.fail(Health::Retrying, "gone", 1_500);
    assert!(progress.reported(2_000).is_outdated);
}

#[test]
fn a_position_goes_back_only_from_where_the_link_has_put_it() {
    assert!(should_replace_offset(None, 5, None) && should_replace_offset(Some(3), 5, None));
    assert!(should_replace_offset(Some(9), 5, Some(9)));
    assert!(
        !should_replace_offset(Some(9), 5, Some(5)) && !should_replace_offset(Some(9), 5, None)
    );
}

#[test]
fn the_lag_is_the_time_since_the_source_had_no_more_than_the_copy_has() {
    let mut progress = Progress::default();
    progress.advance(10, 30, Some(1_000), 9_000);
    assert_eq!(progress.reported(9_000).lag_ms, 8_000);
    progress.advance(30, 40, Some(2_000), 9_500);
    assert_eq!(progress.reported(9_500).lag_ms, 500);
    progress.advance(40, 40, None, 10_000);
    assert_eq!(progress.reported(10_400).lag_ms, 0);
    progress.fail(Health::Retrying, "gone", 11_000);
    assert_eq!(progress.reported(15_000).lag_ms, 5_000);
}

#[test]
fn a_group_keeps_only_the_keys_that_its_source_does_not_know() {
    let keys = |pairs: &[(&str, Option<&str>)]| {
        let all = pairs.iter();
        BTreeMap::from_iter(all.map(|(key, value)| (key.to_string(), value.map(str::to_owned))))
    };
    let (one, two) = (Some("1"), Some("2"));
    let here = keys(&[("same", one), ("other", one), ("reset", one), ("ours", one)]);
    let source = keys(&[
        ("same", one),
        ("other", two),
        ("reset", None),
        ("theirs", None),
    ]);
    let changed = keys(&[("other", two), ("reset", None)]);
    assert_eq!(group_changes(&here, source), changed);
}

fn gap(offsets: Range<i64>, found_ms: i64) -> Loss {
    Loss {
        topic: "orders".to_owned(),
        topic_id: TopicId::ZERO,
        partition: 0,
        cause: LossCause::Removed,
        offsets,
        is_merged: false,
        found_ms,
    }
}

#[test]
fn a_gap_is_stored_as_earlier_releases_store_it() {
    let causes = [
        (LossCause::Removed, "records"),
        (LossCause::Compacted, "tombstones"),
        (LossCause::Truncated, "replacements"),
        (LossCause::Link, "inherited"),
    ];
    for (cause, name) in causes {
        let stored = serde_json::json!({
            "topic": "orders", "topic_id": TopicId::ZERO, "partition": 0, "missed": name,
            "offsets": {"start": 4, "end": 6}, "is_merged": true, "found_ms": 100,
        });
        let loss = Loss {
            cause,
            is_merged: true,
            ..gap(4..6, 100)
        };
        assert_eq!(serde_json::json!(Gap(loss.clone())), stored);
        assert_eq!(serde_json::from_value::<Gap>(stored).unwrap().0, loss);
    }
}

#[test]
fn a_gap_that_is_found_again_is_stored_only_if_it_has_grown() {
    let known = [gap(4..6, 100)];
    assert_eq!(gaps::add(&known, &gap(4..6, 200)), None);
    let grown = gaps::add(&known, &gap(4..9, 200));
    assert_eq!(grown, Some(vec![gap(4..9, 200)]));
    let both = gaps::add(&known, &gap(7..9, 200));
    assert_eq!(both, Some(vec![gap(4..6, 100), gap(7..9, 200)]));
}

#[test]
fn the_oldest_of_too_many_gaps_are_merged_and_no_offset_is_forgotten() {
    let all = Vec::from_iter((0..20).map(|n| gap(n * 10..n * 10 + 2, n)));
    let add = |known: Vec<Loss>, new| gaps::add(&known, new).unwrap();
    let stored = all.iter().fold(Vec::new(), add);
    let merged = &all[all.len() - GAPS_MAX];
    assert_eq!(stored[0].offsets, 0..merged.offsets.end);
    assert_eq!(stored[0].found_ms, merged.found_ms);
    assert!(
        Gap(stored[0].clone())
            .to_string()
            .contains("some of the offsets")
    );
    assert_eq!(stored[1..], all[all.len() - GAPS_MAX + 1..]);
}

#[test]
fn a_gap_lasts_until_the_copy_would_have_removed_its_offsets() {
    let both = [gap(4..6, 100), gap(8..10, 200)];
    let lasting =
        |start, retention_ms, now_ms| gaps::lasting(&both, start, retention_ms, now_ms).count();
    assert_eq!(lasting(10, None, i64::MAX), 2);
    assert_eq!(lasting(11, None, 200), 0);
    assert_eq!(lasting(10, Some(1_000), 1_100), 2);
    assert_eq!(lasting(10, Some(1_000), 1_101), 1);
    assert_eq!(lasting(10, Some(1_000), 1_201), 0);
}

#[test]
fn a_copy_is_due_all_records_that_its_source_had_when_copying_began() {
    assert_eq!(gaps::began([Some(0), None].into_iter()), None);
    let began = gaps::began([Some(0), Some(7)].into_iter()).unwrap();
    let due = [0, 1, 2].map(|partition| gaps::first_due(&began, partition));
    assert_eq!(due, [Some(0), Some(7), Some(0)]);

    let many = gaps::began(std::iter::repeat_n(Some(i64::MAX), 5_000)).unwrap();
    assert!(many.len() < i16::MAX as usize);
    assert_eq!(gaps::first_due(&many, 4_999), None);
}
