//! `sim SEED [COUNT]` runs COUNT seeds starting at SEED, and prints a line for each failing seed
//! and a summary. `sim cluster SEED [COUNT] [DEFECT]` simulates several brokers, optionally with an
//! injected defect. `sim state` and `sim bank` also run state queries against the cluster,
//! `sim queue` runs a share group on it, and `sim tier` gives it tiered topics and an object store.
//! `sim copies` runs two clusters with backups, a tier, a link and tables, and `sim undo` undoes
//! a faulty job.

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::Instant;

use ottla_sim::cluster::states::{self, Counts};
use ottla_sim::cluster::{self, Defect};

const USAGE: &str = "usage: sim [SEED] [COUNT]
       sim cluster|state|bank|queue|tier|copies|operations|undo [SEED] [COUNT] [DEFECT]";

#[allow(clippy::disallowed_methods)] // measures the real duration of the run
fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let (run, defects): (Run, &[Defect]) = match arguments.first().map(String::as_str) {
        Some("cluster") => (of_several, &Defect::ALL),
        Some("state") => (of_states, &Defect::FOR_STATES),
        Some("bank") => (of_banks, &Defect::FOR_BANK),
        Some("queue") => (of_queues, &Defect::FOR_QUEUE),
        Some("tier") => (of_tiers, &Defect::FOR_TIER),
        Some("copies") => (of_copies, &Defect::FOR_COPIES),
        Some("operations") => (of_operations, &[]),
        Some("undo") => (of_undos, &[]),
        _ => (of_one, &[]),
    };
    if !defects.is_empty()
        || matches!(
            arguments.first().map(String::as_str),
            Some("operations" | "undo")
        )
    {
        arguments.remove(0);
    }
    let number = |at: usize, default: u64| match arguments.get(at) {
        Some(text) => text.parse::<u64>().ok(),
        None => Some(default),
    };
    let named = arguments.get(2);
    let defect = named.map(|name| defects.iter().find(|one| format!("{one:?}") == **name));
    let (Some(first), Some(count), None | Some(Some(_))) = (number(0, 0), number(1, 1), defect)
    else {
        eprintln!("{USAGE}\ndefects: {defects:?}");
        return ExitCode::from(2);
    };
    listen();
    let began = Instant::now();
    let mut failed = 0;
    let mut all = Counts::new();
    for seed in first..first.saturating_add(count) {
        let ran = catch_unwind(|| run(seed, defect.flatten().copied()));
        match ran.unwrap_or_else(|_| Err("it panicked".to_owned())) {
            Ok((counts, summary)) => {
                for (what, count) in counts {
                    *all.entry(what).or_default() += count;
                }
                if count == 1 {
                    println!("{summary}");
                }
            }
            Err(violation) => {
                failed += 1;
                println!("seed {seed}: {violation}");
            }
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("{count} seeds, {failed} failed, in {seconds:.1} s: {all:?}");
    ExitCode::from(u8::from(failed > 0))
}

/// Prints the brokers' logs if `RUST_LOG` is set, as in `RUST_LOG=info sim cluster 7`.
fn listen() {
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .without_time()
            .with_writer(std::io::stderr)
            .init();
    }
}

/// The result of one seed: counters to sum over all seeds, and the seed's full summary.
type Ran = Result<(Counts, String), String>;
type Run = fn(u64, Option<Defect>) -> Ran;

fn counts(acked: u64, simulated_ms: u64) -> Counts {
    Counts::from([
        ("records acknowledged", acked),
        ("simulated ms", simulated_ms),
    ])
}

fn of_one(seed: u64, _: Option<Defect>) -> Ran {
    let ran = cluster::single::run(seed).map_err(|violation| violation.to_string())?;
    Ok((counts(ran.acked, ran.simulated_ms), format!("{ran:#?}")))
}

fn of_several(seed: u64, defect: Option<Defect>) -> Ran {
    let ran = cluster::run(seed, defect).map_err(|failure| failure.to_string())?;
    Ok((counts(ran.acked, ran.simulated_ms), format!("{ran:#?}")))
}

fn of_banks(seed: u64, defect: Option<Defect>) -> Ran {
    let ran = cluster::bank::run(seed, defect).map_err(|failure| failure.to_string())?;
    Ok((ran.clone(), format!("{ran:#?}")))
}

fn of_queues(seed: u64, defect: Option<Defect>) -> Ran {
    let ran = cluster::queue::run(seed, defect).map_err(|failure| failure.to_string())?;
    Ok((ran.clone(), format!("{ran:#?}")))
}

fn of_tiers(seed: u64, defect: Option<Defect>) -> Ran {
    let ran = cluster::tier::run(seed, defect).map_err(|failure| failure.to_string())?;
    Ok((ran.clone(), format!("{ran:#?}")))
}

fn of_copies(seed: u64, defect: Option<Defect>) -> Ran {
    let ran = cluster::copies::run(seed, defect).map_err(|failure| failure.to_string())?;
    Ok((ran.clone(), format!("{ran:#?}")))
}

fn of_states(seed: u64, defect: Option<Defect>) -> Ran {
    let ran = states::run(seed, defect).map_err(|failure| failure.to_string())?;
    Ok((ran.clone(), format!("{ran:#?}")))
}

fn of_operations(seed: u64, _: Option<Defect>) -> Ran {
    let counts = cluster::operations::run(seed).map_err(|failure| failure.to_string())?;
    let summary = format!("{counts:#?}");
    Ok((counts, summary))
}

fn of_undos(seed: u64, _: Option<Defect>) -> Ran {
    let mut ran = cluster::copies::undo::run(seed).map_err(|failure| failure.to_string())?;
    ran.extend(cluster::copies::undo::live::run(seed).map_err(|failure| failure.to_string())?);
    Ok((ran.clone(), format!("{ran:#?}")))
}
