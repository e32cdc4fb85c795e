//! Checks that a state query's cost depends only on the data that it covers: a diff and a revert
//! with ten times the keys, and single-key lookups alongside unrelated partitions. Whole commands
//! are timed.

use std::fmt::Write as _;
use std::process::Stdio;
use std::time::{Instant, SystemTime};

use anyhow::{Result, ensure};
use ottla_client::values::epoch_ms;
use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;
use serde_json::json;

use crate::http::printed;
use crate::peer::{Kind, Peer, Places};
use crate::runner::Run;
use crate::stored;

const ROUNDS: usize = 3;
const GETS: usize = 21;

struct Commands {
    peer: Peer,
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (few_keys, report) = (run.amount(1e5) as usize, &mut run.report);
    let mut run = Commands::start(run.places)?;
    for round in 0..ROUNDS {
        let [few, many] = [few_keys, 10 * few_keys]
            .map(|keys| run.diff_and_revert(&format!("t{round}-{keys}"), keys));
        for ((what, few), many) in ["diff", "revert"].into_iter().zip(few?).zip(many?) {
            report.add(&format!("{what} of {few_keys} keys, s"), few);
            report.add(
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
    report.add("one key at a time, ms", alone * 1e3);
    report.add("beside 5,000 partitions, times as long", beside / alone);
    run.peer.stop()?;
    Ok(())
}

/// Compares an undo with a diff of the same period. A job has changed one field of every second
/// key, and a good writer then another field of every tenth.
pub(crate) fn undo(run: &mut Run<'_>) -> Result<()> {
    let (commands, keys) = (
        Commands::start(run.places)?,
        run.amount(2e5).next_multiple_of(10),
    );
    let street = "x".repeat(120);
    for round in 0..ROUNDS {
        let topic = format!("t{round}");
        let window = "-c cleanup.policy=compact -c ottla.state.window.ms=1d";
        commands.ottla(&format!("topic create {topic} -p 4 {window}"))?;
        let write = |step: usize, source: &str, limit: u32, spent: u32| {
            let address = json!({"city": "Prague", "street": street});
            let value = json!({"limit": limit, "spent": spent, "address": address});
            let line = |key| format!("account-{key}={value}\n");
            let lines = String::from_iter((0..keys).step_by(step).map(line));
            commands.produce(&format!("{topic} -H source={source}"), &lines)?;
            now_ms()
        };
        let (from, to) = (write(1, "shop", 500, 0)?, write(2, "job", 0, 0)?);
        write(10, "shop", 0, 9)?;
        let period = format!("{topic} --from {from} --to {to} -o ndjson");
        let diff = commands.ottla(&format!("state diff {period}"))?;
        run.add("diff, s", diff);
        for command in ["undo", "undo --yes"] {
            let seconds = commands.ottla(&format!("state {command} {period}"))?;
            run.add(&format!("{command}, times as long"), seconds / diff);
        }
        let written = keys + keys / 2 + keys / 10;
        let corrected = stored::count(&commands.peer.bootstrap, &topic)?.records - written;
        ensure!(corrected == keys / 2, "{corrected} keys were corrected");
    }
    Ok(())
}

/// Returns a time strictly after all earlier writes and before all later ones.
fn now_ms() -> Result<i64> {
    let pause = || crate::nap(std::time::Duration::from_millis(20));
    pause()?;
    let time_ms = epoch_ms(SystemTime::now());
    pause().map(|()| time_ms)
}

impl Commands {
    fn start(places: &Places) -> Result<Commands> {
        let peer = Peer::start_with(Kind::Ottla, places, &["ottla.durability=memory"])?;
        Ok(Commands { peer })
    }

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
        self.produce(topic, &lines)
    }

    /// Writes lines of `KEY=VALUE`. `words` are the topic and further arguments.
    fn produce(&self, words: &str, lines: &str) -> Result<()> {
        let path = self.peer.folder().join("input");
        std::fs::write(&path, lines)?;
        let input = std::fs::File::open(path)?.into();
        self.reading(&format!("produce {words} -K ="), input)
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
