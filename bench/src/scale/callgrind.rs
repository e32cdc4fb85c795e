//! Runs a broker under callgrind and counts what it executes between two points in time.
//!
//! callgrind dumps and resets its counters whenever the broker accepts a connection. A client
//! therefore marks a point in time by connecting, which needs no code in the broker and no clock.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::io::Read as _;
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use tempfile::TempDir;

use super::work::Step;
use super::{start, start_pair};
use crate::http::printed;
use crate::peer::{Peer, Places};

const MARK: &str = "<ottla_broker::connection::Connection>::new";
/// The leading wildcard is needed because callgrind drops one of two names with the same prefix.
const CORE: &str = "*::connection::Connection>::process";

/// The counts per request.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counts {
    /// The executed instructions, excluding shared libraries: `memcpy` varies with the processor,
    /// and `malloc` with its history.
    pub(crate) instructions: f64,
    pub(crate) atomics: f64,
    /// The heap allocations, excluding `realloc`, because some lists grow with elapsed time.
    pub(crate) allocations: f64,
}

pub(crate) struct Counted {
    pub(crate) peer: Peer,
    folder: TempDir,
}

impl Counted {
    pub(crate) fn start(places: &Places, threads: usize) -> Result<Counted> {
        let (folder, counting) = Counted::prepare(places)?;
        let peer = start(&counting, threads)?;
        Ok(Counted { peer, folder })
    }

    /// Starts a cluster of two, and also returns the broker that is not counted.
    pub(crate) fn start_with_other(places: &Places) -> Result<(Counted, Peer)> {
        let (folder, counting) = Counted::prepare(places)?;
        let (peer, other) = start_pair(&counting, places)?;
        Ok((Counted { peer, folder }, other))
    }

    /// Returns the folder for the counts, and places whose broker runs under callgrind.
    fn prepare(places: &Places) -> Result<(TempDir, Places)> {
        printed(Command::new("valgrind").arg("--version")).context("run scripts/setup --all")?;
        fs::create_dir_all(&places.data)?;
        let folder = TempDir::with_prefix_in("callgrind-", &places.data)?;
        // Strip debug info: valgrind would spend seconds reading line tables, and only symbol names
        // are needed.
        let mut strip = Command::new("strip");
        strip
            .args(["--strip-debug", "-o"])
            .arg(folder.path().join("ottla"));
        printed(strip.arg(&places.ottla))?;
        let script = format!(
            "#!/bin/sh\nexec valgrind -q --tool=callgrind --vgdb=no --collect-bus=yes \
             '--toggle-collect={CORE}' \
             --compress-strings=no --dump-instr=yes --dump-line=no '--dump-before={MARK}' \
             --callgrind-out-file=\"${{0%/*}}/counts\" \"${{0%/*}}/ottla\" \"$@\"\n"
        );
        let mut places = places.clone();
        places.ottla = folder.path().join("counted");
        fs::write(&places.ottla, script)?;
        fs::set_permissions(&places.ottla, fs::Permissions::from_mode(0o755))?;
        Ok((folder, places))
    }

    /// Returns the counts of each round, after a warm-up round that creates buffers and files.
    pub(crate) fn rounds(
        &self,
        step: &mut Step,
        rounds: usize,
        steps: usize,
    ) -> Result<Vec<Counts>> {
        let mut round = || {
            let requests = (0..steps).map(|_| step()).sum::<Result<usize>>()?;
            parse(&self.mark()?, requests as f64)
        };
        round()?;
        (0..rounds).map(|_| round()).collect()
    }

    /// Connects to trigger a dump, and returns the counts since the previous connection.
    fn mark(&self) -> Result<String> {
        let mut stream = TcpStream::connect(&self.peer.bootstrap)?;
        stream.shutdown(Shutdown::Write)?;
        // The dump file is complete once the broker has closed its side.
        stream.read_to_end(&mut Vec::new())?;
        let files = (1..).map(|number| self.folder.path().join(format!("counts.{number}")));
        let last = files.take_while(|file| file.exists()).last();
        let last =
            last.with_context(|| format!("no {MARK}: renamed, or a build without symbols"))?;
        Ok(fs::read_to_string(last)?)
    }
}

/// Sums a file in callgrind's format, with one cost line for each instruction.
///
/// The number after `calls=` includes calls from outside the scope, such as those of background
/// threads. The cost of the call instruction, in the line before it, does not.
fn parse(text: &str, requests: f64) -> Result<Counts> {
    let (mut instructions, mut atomics, mut allocations) = (0.0, 0.0, 0.0);
    let (mut is_ours, mut allocates) = (false, false);
    let mut last_cost = 0.0;
    let number = |line: &str, at| line.split(' ').nth(at).map_or(Ok(0.0), str::parse::<f64>);
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        match line.split_once('=') {
            Some(("ob", object)) => is_ours = object.ends_with("/ottla"),
            Some(("fn", _)) => last_cost = 0.0,
            Some(("cfn", callee)) => {
                allocates = matches!(callee, "malloc" | "calloc" | "posix_memalign");
            }
            Some(("calls", _)) => {
                if is_ours && allocates {
                    allocations += last_cost;
                }
                last_cost = 0.0;
                // Skip the call's cost line: the callee is counted in its own lines.
                lines.next();
            }
            None if is_ours && line.starts_with(|c| matches!(c, '0'..='9' | '+' | '-' | '*')) => {
                last_cost = number(line, 1)?;
                instructions += last_cost;
                atomics += number(line, 2)?;
            }
            _ => {}
        }
    }
    ensure!(
        instructions > 0.0,
        "nothing was counted: is {CORE} renamed or inlined?"
    );
    Ok(Counts {
        instructions: instructions / requests,
        atomics: atomics / requests,
        allocations: allocations / requests,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    #[test]
    fn only_what_our_own_functions_execute_is_summed() {
        let mut rng = StdRng::seed_from_u64(1);
        let (mut text, mut expected) = ("events: Ir Ge\n".to_owned(), Counts::default());
        assert!(parse(&text, 1.0).is_err());
        for _ in 0..100 {
            let [own, atomic, calls, other] = rng.random::<[u16; 4]>().map(f64::from);
            text += &format!(
                "ob=/a b/ottla\nfn=f<A = B>\n0x10 {own} {atomic}\n+3 {calls}\ncob=libc.so\n\
                 cfn=malloc\ncalls={other} 7 \n* {other} 1\ncfn=g\ncalls=3 0 \n0 {other}\n\
                 +1 {own}\n\nob=libc.so\nfn=realloc\n7 {other} 1\ncfn=malloc\ncalls=1 0 \n-2 5\n"
            );
            expected.instructions += own + calls / 2.0;
            expected.atomics += atomic / 2.0;
            expected.allocations += calls / 2.0;
            assert_eq!(parse(&text, 2.0).unwrap(), expected);
        }
    }
}
