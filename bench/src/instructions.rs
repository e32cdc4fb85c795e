//! Counts the work of one request on each hot path in a real broker. Unlike timings, counts can be
//! compared with recorded values on a busy machine, which `bench/tests/instructions.rs` does.
//!
//! One network thread gets one request at a time. The remaining timing effects (a timer that fires,
//! a request that arrives in two reads) only add work, so the cheapest of several rounds is used.
//! Responses fit into the socket buffer, or the work would depend on how fast the client reads.

use anyhow::{Context as _, Result, bail};
use rustix::io::{ReadWriteFlags, preadv2};
use std::io::{IoSliceMut, Write as _};
use std::process::Command;

use crate::http::printed;
use crate::peer::Places;
use crate::scale::callgrind::{Counted, Counts};
use crate::scale::work::{KB_16, SMALL, Step, Topic};

const ROUNDS: usize = 5;
const STEPS: usize = 10;

/// The counters for each path.
pub const COLUMNS: [&str; 3] = ["instructions", "atomic instructions", "allocations"];

/// A path's name, its topic's partition count and durability class, and its requests.
type HotPath = (
    &'static str,
    i32,
    &'static str,
    fn(&Topic<'_>) -> Result<Step>,
);

#[rustfmt::skip]
const PATHS: &[HotPath] = &[
    ("produce 100 B", 1, "memory", |topic| topic.produce(0..1, SMALL)),
    ("produce 100 B, synced", 1, "commit", |topic| topic.produce(0..1, SMALL)),
    ("produce 100 B, idempotent", 1, "memory", |topic| topic.produce_idempotent()),
    ("produce 16 KB", 1, "memory", |topic| topic.produce(0..1, KB_16)),
    ("produce to 32 partitions", 32, "memory", |topic| topic.produce_to_all(32)),
    ("fetch 100 B", 1, "memory", |topic| topic.fetch(0..1, SMALL, 1)),
    ("fetch 80 KB", 1, "memory", |topic| topic.fetch(0..1, KB_16, 5)),
    ("a parked fetch and the produce that wakes it", 1, "memory", |topic| topic.tail(1)),
    ("incremental fetch of 100 idle partitions", 100, "memory", |topic| topic.idle_session()),
    ("full fetch of 100 idle partitions", 100, "memory", |topic| topic.idle_without_session()),
    ("metadata of 10 partitions", 10, "memory", |topic| topic.metadata()),
    ("offset commit, synced", 1, "memory", |topic| topic.commit(1)),
    ("heartbeat", 1, "memory", |topic| topic.heartbeat(1)),
];

/// The path that needs a cluster. The counted broker leads all of the topic's partitions.
pub const REPLICATED: &str = "a produce and its follower's fetch beside 199 idle partitions";
const REPLICATED_PARTITIONS: i32 = 200;
const REPLICATED_ATTEMPTS: usize = 3;

const COUNTERS: [fn(&Counts) -> f64; 3] = [|c| c.instructions, |c| c.atomics, |c| c.allocations];

/// Returns the values of [`COLUMNS`] per request, for each hot path of a single broker.
pub fn count(places: &Places) -> Result<Vec<(&'static str, [f64; 3])>> {
    let broker = Counted::start(places, 1)?;
    let mut rows = Vec::new();
    for (index, &(name, partitions, class, work)) in PATHS.iter().enumerate() {
        let topic = Topic::create(&broker.peer, &format!("path-{index:02}"), partitions, class)?;
        let rounds = work(&topic).and_then(|mut step| broker.rounds(&mut step, ROUNDS, STEPS));
        let rounds = rounds.context(name)?;
        let least = |column| rounds.iter().map(column).fold(f64::INFINITY, f64::min);
        rows.push((name, COUNTERS.map(least)));
    }
    Ok(rows)
}

/// Counts a leader whose follower is a real broker. Timing can also save work here, because one
/// fetch may carry both a batch and the previous high watermark, so the median round is used.
pub fn count_replicated(places: &Places) -> Result<[f64; 3]> {
    let rounds = replicated_rounds(places)?;
    Ok(COUNTERS.map(|column| {
        let mut counts: Vec<f64> = rounds.iter().map(column).collect();
        counts.sort_by(f64::total_cmp);
        counts[ROUNDS / 2]
    }))
}

/// A broker hands its partitions over if its controller thread makes no progress for five seconds,
/// which can happen under valgrind on a busy machine. The count then starts again.
fn replicated_rounds(places: &Places) -> Result<Vec<Counts>> {
    for _ in 0..REPLICATED_ATTEMPTS {
        let (leader, follower) = Counted::start_with_other(places)?;
        let step = Topic::produce_replicated(&leader.peer, &follower, REPLICATED_PARTITIONS);
        let rounds = step.and_then(|mut step| leader.rounds(&mut step, ROUNDS, STEPS));
        if !Topic::has_changed_leader(&follower)? {
            return rounds.with_context(|| leader.peer.log_tail());
        }
        eprintln!("the leader has changed; {}", follower.log_tail());
    }
    bail!("the counted broker has lost its leadership in every attempt")
}

/// Describes everything other than the source code that the counts depend on.
pub fn conditions(places: &Places) -> Result<String> {
    let compiler = printed(Command::new("rustc").arg("--version"))?;
    // valgrind presents the same virtual processor on every x86 machine with AVX2.
    let has_avx2 = std::fs::read_to_string("/proc/cpuinfo")?.contains(" avx2");
    let vectors = if has_avx2 { " with AVX2" } else { "" };
    // If the file system does not support `RWF_NOWAIT`, every fetch takes the cold read path.
    let mut file = tempfile::tempfile_in(&places.data)?;
    file.write_all(b"x")?;
    let read = preadv2(
        &file,
        &mut [IoSliceMut::new(&mut [0])],
        0,
        ReadWriteFlags::NOWAIT,
    );
    let reads = if read.is_ok() { "with" } else { "without" };
    // Cargo names the folder of a binary after its profile.
    let profile = places.ottla.parent().and_then(|folder| folder.file_name());
    let profile = profile.unwrap_or_default().to_string_lossy();
    let architecture = std::env::consts::ARCH;
    Ok(format!(
        "{}, profile {profile}, {architecture}{vectors}, {reads} RWF_NOWAIT",
        compiler.trim()
    ))
}
