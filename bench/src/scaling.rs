//! Checks that a state query's cost depends only on the data that it covers: a diff and a revert
//! with ten times the keys, and single-key lookups alongside unrelated partitions. Whole commands
//! are timed.

use std::fmt::Write as _;
use std::process::Stdio;
use std::time::{Instant, SystemTime};

use anyhow::Result;
use ottla_client::values::epoch_ms;
use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;

use crate::http::printed;
use crate::peer::{Kind, Peer, Places};
use crate::report::Report;

const KEYS: [usize; 2] = [100_000, 1_000_000];
const ROUNDS: usize = 3;
const GETS: usize = 21;

struct Run {
    peer: Peer,
}

pub fn run(places: &Places) -> Result<Report> {
    let peer = Peer::start_with(Kind::Ottla, places, &["ottla.durability=memory"])?;
    let (mut run, mut report) = (Run { peer }, Report::default());
    for round in 0..ROUNDS {
        let [few, many] = KEYS.map(|keys| run.diff_and_revert(&format!("t{round}-{keys}"), keys));
        for ((what, few), many) in ["diff", "revert"].into_iter().zip(few?).zip(many?) {
            report.add(Kind::Ottla, &format!("{what} of {} keys, s", KEYS[0]), few);
            report.add(
                Kind::Ottla,
                &format!("{what} of ten times the keys, times as long"),
                many / few,
            );
        }
    }
    run.ottla("topic create accounts -p 4")?;
    run.ottla("produce accounts -k a 1 --transactional-id teller")?;
    let time_ms = now_ms()?;
    let alone = run.one_key(time_ms)?;
    for n in 0..5 {
        run.ottla(&format!("topic create unrelated-{n} -p 1000"))?;
    }
    let beside = run.one_key(time_ms)?;
    report.add(Kind::Ottla, "one key at a time, ms", alone * 1e3);
    report.add(
        Kind::Ottla,
        "beside 5,000 partitions, times as long",
        beside / alone,
    );
    run.peer.stop()?;
    Ok(report)
}

/// Returns a time strictly after all earlier writes and before all later ones.
fn now_ms() -> Result<i64> {
    let pause = || crate::nap(std::time::Duration::from_millis(20));
    pause()?;
    let time_ms = epoch_ms(SystemTime::now());
    pause().map(|()| time_ms)
}

impl Run {
    /// Runs a CLI command and returns its duration in seconds.
    fn ottla(&self, line: &str) -> Result<f64> {
        self.reading(line, Stdio::null())
    }

    fn reading(&self, line: &str, input: Stdio) -> Result<f64> {
        let (began, mut command) = (Instant::now(), self.peer.ottla());
        command.args(line.split(' '));
        printed(command.stdin(input).stdout(Stdio::null()))?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// Writes a 100-byte value for every key, in an order that depends on `version`.
    fn fill(&self, topic: &str, keys: usize, version: u64) -> Result<()> {
        let (mut order, mut lines) = (Vec::from_iter(0..keys), String::new());
        order.shuffle(&mut rand::rngs::StdRng::seed_from_u64(version));
        for key in order {
            writeln!(lines, "account-{key:08}={version:0100}")?;
        }
        let path = self.peer.folder().join("input");
        std::fs::write(&path, lines)?;
        let input = std::fs::File::open(path)?.into();
        self.reading(&format!("produce {topic} -K ="), input)
            .map(drop)
    }

    fn diff_and_revert(&self, topic: &str, keys: usize) -> Result<[f64; 2]> {
        self.ottla(&format!("topic create {topic} -p 8"))?;
        self.fill(topic, keys, 1)?;
        let time_ms = now_ms()?;
        self.fill(topic, keys, 2)?;
        let diff = self.ottla(&format!("state diff {topic} --from {time_ms} -o ndjson"))?;
        let revert = self.ottla(&format!(
            "state revert {topic} --at {time_ms} --yes -o ndjson"
        ))?;
        self.ottla(&format!("topic delete {topic} --yes"))?;
        Ok([diff, revert])
    }

    /// Returns the median duration of a single-key lookup, in seconds.
    fn one_key(&self, time_ms: i64) -> Result<f64> {
        let get = |_| self.ottla(&format!("state get accounts a --at {time_ms}"));
        let mut all = (0..GETS).map(get).collect::<Result<Vec<_>>>()?;
        all.sort_by(f64::total_cmp);
        Ok(all[GETS / 2])
    }
}
