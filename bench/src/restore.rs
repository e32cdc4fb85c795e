//! Benchmarks `ottla backup restore --attach` from a slow S3 server: a small archive, one with ten
//! times the tiered history, and one with ten times the backups.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
use tempfile::TempDir;

use crate::http::printed;
use crate::peer::{Kind, Peer, Places};
use crate::runner::Run;
use crate::tier::proxy::Proxy;
use crate::tier::{ANY_DISK, HISTORY, fill, wait_until_released};
use crate::wire::owned;

const SETTINGS: &str = "settings";
const GROUP: &str = "reader";
const TIER_ON: &str = "remote.log.storage.system.enable=true";

/// The archive of a cluster that is gone, in a directory.
struct Archive {
    folder: TempDir,
    history_end: i64,
    backups: i64,
}

struct Store<'a> {
    places: &'a Places,
    s3: S3,
    proxy_port: u16,
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let places = run.places;
    let s3 = S3::begin_in(&places.data).context("scripts/s3-server installs SeaweedFS")?;
    let (bytes, backups) = (run.amount(40.0) * 1_000_000, run.amount(20.0) as i64);
    let archives = [
        (
            "10x the history",
            Archive::write(places, 10 * bytes, backups)?,
        ),
        ("1x", Archive::write(places, bytes, backups)?),
        (
            "10x the backups",
            Archive::write(places, bytes, 10 * backups)?,
        ),
    ];
    s3.wait_until_ready()?;
    let store = Store {
        places,
        proxy_port: Proxy::start(s3.port, Duration::from_millis(run.count(30) as u64))?.port,
        s3,
    };
    for round in 0..run.count(3) {
        let mut seconds = [0.0; 3];
        for at in if round % 2 == 0 { [0, 1, 2] } else { [2, 1, 0] } {
            seconds[at] = store.restore(&archives[at].1, &format!("{round}-{at}"))?;
        }
        run.add("restore of the small archive, s", seconds[1]);
        for at in [0, 2] {
            let figure = format!("{} to 1x", archives[at].0);
            run.add(&figure, seconds[at] / seconds[1]);
        }
    }
    Ok(())
}

fn ottla(peer: &Peer, words: &[&str]) -> Result<String> {
    let mut command = peer.ottla();
    command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY);
    command.env("AWS_SECRET_ACCESS_KEY", SECRET);
    printed(command.args(words)).with_context(|| peer.log_tail())
}

impl Archive {
    /// Each backup follows an update of a key and a commit of a group.
    fn write(places: &Places, history_bytes: u64, backups: i64) -> Result<Archive> {
        let folder = TempDir::with_prefix_in("archive-", &places.data)?;
        let url = std::path::absolute(folder.path())?.display().to_string();
        let settings = [
            &format!("ottla.archive.url={url}"),
            "ottla.tier.object.bytes=1048576",
            "remote.log.manager.task.interval.ms=200",
            "offsets.topic.num.partitions=1",
            TIER_ON,
            ANY_DISK,
        ];
        let mut peer = Peer::start_with(Kind::Ottla, places, &settings)?;
        let mut client = peer.client()?;
        let tiered = owned(&[
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1000"),
        ]);
        client.create_topic(HISTORY, 1, &tiered)?;
        client.create_topic(SETTINGS, 1, &owned(&[("cleanup.policy", "compact")]))?;
        client.find_coordinator(GROUP)?;
        fill(&peer, history_bytes)?;
        wait_until_released(&peer).with_context(|| peer.log_tail())?;
        for number in 1..=backups {
            let value = number.to_string();
            ottla(&peer, &["produce", SETTINGS, "-k", "key", &value])?;
            client.commit(GROUP, SETTINGS, 0, number)?;
            ottla(&peer, &["backup", "create", &url])?;
        }
        let history_end = client.end_offset(HISTORY, 0)?;
        peer.stop()?;
        Ok(Archive {
            folder,
            history_end,
            backups,
        })
    }
}

impl Store<'_> {
    /// Restores a copy of the archive into a new broker, and returns the time of the command.
    fn restore(&self, archive: &Archive, prefix: &str) -> Result<f64> {
        self.upload(archive.folder.path(), prefix)?;
        let port = self.proxy_port;
        let url = format!("s3://{BUCKET}/{prefix}?endpoint=http://127.0.0.1:{port}");
        let settings = [
            &format!("ottla.archive.url={url}"),
            &format!("ottla.archive.access.key.id={ACCESS_KEY}"),
            &format!("ottla.archive.secret.access.key={SECRET}"),
            TIER_ON,
            ANY_DISK,
        ];
        let peer = Peer::start_with(Kind::Ottla, self.places, &settings)?;
        let run = |words: &[&str]| ottla(&peer, words);
        run(&["backup", "take-over"])?;
        let began = Instant::now();
        let plan = run(&["backup", "restore", &url, "--attach"])?;
        let seconds = began.elapsed().as_secs_f64();
        ensure!(plan.contains("attach"), "nothing is attached:\n{plan}");
        let first = run(&["consume", HISTORY, "--offset", "0", "-n", "1", "-f", "%o"])?;
        let mut client = peer.client()?;
        client.find_coordinator(GROUP)?;
        let found = [
            first.trim().parse()?,
            client.end_offset(HISTORY, 0)?,
            client.end_offset(SETTINGS, 0)?,
            client.committed(GROUP, SETTINGS, 0)?,
        ];
        let expected = [0, archive.history_end, archive.backups, archive.backups];
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        Ok(seconds)
    }

    /// Copies a directory to the bucket, without the delay.
    fn upload(&self, folder: &Path, prefix: &str) -> Result<()> {
        let mut transfers = String::new();
        for file in files(folder)? {
            let path = file.strip_prefix(folder)?.display();
            let url = format!("http://127.0.0.1:{}/{BUCKET}/{prefix}/{path}", self.s3.port);
            let file = file.display();
            writeln!(transfers, "upload-file = \"{file}\"\nurl = \"{url}\"")?;
        }
        let list = tempfile::NamedTempFile::new_in(&self.places.data)?;
        std::fs::write(list.path(), transfers)?;
        let mut curl = Command::new("curl");
        curl.args("-sSfg --fail-early --noproxy * --aws-sigv4 aws:amz:us-east-1:s3".split(' '))
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["-u", &format!("{ACCESS_KEY}:{SECRET}")])
            .args(["-Z", "--parallel-max", "8", "--config"])
            .arg(list.path());
        printed(&mut curl).map(drop)
    }
}

fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        match path.is_dir() {
            true => found.extend(files(&path)?),
            false => found.push(path),
        }
    }
    Ok(found)
}
