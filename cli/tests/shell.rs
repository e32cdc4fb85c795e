//! Runs shell scripts, each against its own broker.

use std::path::Path;
use std::process::Command;

use ottla_testkit::dev::Broker;
use tempfile::TempDir;

use crate::OTTLA;

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Shell helpers. `open_transaction` produces the lines written to file descriptor 7, and commits
/// when the descriptor is closed.
const VERBS: &str = r#"set -eo pipefail
trap 'kill $(jobs -p) 2>/dev/null || :' EXIT
create() { ottla topic create "$@" >/dev/null; }
put() { ottla produce -K = -Z "$@" >/dev/null; }
pairs() { jq -r '"\(.key)=\(.value)"' | paste -sd' '; }
dump() { ottla state dump -o ndjson "$@" | jq -sc 'sort_by(.key)[]' | pairs; }
digest() { ottla state digest -o ndjson "$@" | jq -r .digest; }
header() { tr -d '\r' <head | sed -n "s/^ottla-$1: //p"; }
now() { sleep 0.01; TZ=UTC-2 date -Ins; sleep 0.01; }
await() { until eval "$1" >/dev/null 2>&1; do sleep 0.05; done; }
ends_at() { await "ottla state window $1 | grep ' $2\$'"; }
open_transaction() { exec 7> >(put "$@" --transactional-id open); }
"#;

pub(crate) struct Shell {
    pub(crate) broker: Broker,
    pub(crate) folder: TempDir,
}

impl Shell {
    pub(crate) fn new() -> Shell {
        Shell::on(
            tempfile::tempdir().unwrap(),
            &["log.cleaner.backoff.ms=100"],
        )
    }

    pub(crate) fn on(folder: TempDir, settings: &[&str]) -> Shell {
        let broker = Broker::start_set(&folder.path().join("data"), settings);
        Shell { broker, folder }
    }

    /// Runs a script that must exit with `code`, and returns its standard output and standard
    /// error.
    #[track_caller]
    pub(crate) fn ends(&self, code: i32, script: &str) -> [String; 2] {
        let bin = Path::new(OTTLA).parent().unwrap().display();
        let output = Command::new("timeout")
            .args(["90", "bash", "-c", &format!("{VERBS}{script}")])
            .env("PATH", format!("{bin}:{}", std::env::var("PATH").unwrap()))
            .env("OTTLA_BOOTSTRAP", &self.broker.address)
            .envs([ottla_testkit::dev::IGNORE_LOW_DISK])
            .envs([("HTTP", self.broker.http.as_str()), ("ROOT", ROOT)])
            .current_dir(self.folder.path())
            .output()
            .unwrap();
        let both = [&output.stdout, &output.stderr];
        let [said, talk] = both.map(|text| String::from_utf8_lossy(text).trim().to_owned());
        assert_eq!(output.status.code(), Some(code), "{script}\n{said}\n{talk}");
        [said, talk]
    }

    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let [said, _] = self.ends(0, script);
        said
    }

    #[track_caller]
    pub(crate) fn prints(&self, script: &str, expected: &str) {
        assert_eq!(self.run(script), expected, "{script}");
    }

    #[track_caller]
    pub(crate) fn tells(&self, code: i32, script: &str, part: &str) {
        let all = self.ends(code, script).join("\n");
        assert!(all.contains(part), "{script}\nwanted: {part}\ngot: {all}");
    }
}
